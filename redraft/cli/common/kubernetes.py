"""Asks the Kubernetes API whether a terminating pod is being removed by a scale-down of its StatefulSet.

The request uses the pod's service account, which must be allowed to `get` the StatefulSet.
"""

from __future__ import annotations

import os
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import msgspec

from redraft.cli.common.client import context_for
from redraft.errors import UserError, reason_of

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""Where Kubernetes mounts a pod's namespace, its token, and the certificate of the API server's CA."""
RETRY_TIMEOUT_SECONDS = 10.0


class _Metadata(msgspec.Struct):
    deletion: str = msgspec.field(default="", name="deletionTimestamp")


class _Ordinals(msgspec.Struct):
    start: int = 0


class _Spec(msgspec.Struct):
    replicas: int = 1
    ordinals: _Ordinals = msgspec.field(default_factory=_Ordinals)


class StatefulSet(msgspec.Struct):
    """The fields of a Kubernetes StatefulSet that this module reads."""

    spec: _Spec
    metadata: _Metadata = msgspec.field(default_factory=_Metadata)


def is_scaled_down(stateful_set: StatefulSet, pod: str) -> bool:
    """Whether a scale-down removes this pod permanently while other pods remain. Raises UserError.

    >>> three = StatefulSet(_Spec(replicas=3))
    >>> is_for_good(three, "db-3"), is_for_good(three, "db-2")
    (True, False)
    >>> is_for_good(StatefulSet(_Spec(replicas=0)), "db-2")
    False
    """
    number = pod.rpartition("-")[2]
    if not number.isdecimal():
        raise UserError(f"{pod} is not a StatefulSet pod")
    spec = stateful_set.spec
    return not stateful_set.metadata.deletion and 0 < spec.replicas <= int(number) - spec.ordinals.start


def ask(name: str) -> StatefulSet:
    """Fetch the desired state of the StatefulSet `name`. Raises UserError."""
    host, port = (os.environ.get(f"KUBERNETES_SERVICE_{part}", "") for part in ("HOST", "PORT"))
    if not host:
        raise UserError("not running in a Kubernetes pod")
    try:
        namespace, token = ((ACCOUNT / each).read_text().strip() for each in ("namespace", "token"))
        address = f"https://{f'[{host}]' if ':' in host else host}:{port}"
        request = Request(
            f"{address}/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}",
            headers={"Authorization": f"Bearer {token}", "Accept": "application/json"},
        )
        context = context_for(ACCOUNT / "ca.crt")
        with urlopen(request, timeout=RETRY_TIMEOUT_SECONDS, context=context) as reply:
            return msgspec.json.decode(reply.read(), type=StatefulSet)
    except HTTPError as error:
        raise UserError(f"Kubernetes rejected the request for StatefulSet {name}: {error}") from error
    except (OSError, msgspec.MsgspecError) as error:
        raise UserError(f"cannot fetch StatefulSet {name} from Kubernetes: {reason_of(error)}") from error
