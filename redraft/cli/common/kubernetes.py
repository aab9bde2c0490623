"""Asks the Kubernetes API for a starting pod's zone, and whether a scale-down is removing a terminating pod.

Requests use the pod's service account, which must be allowed to `get` the node or the StatefulSet.
"""

from __future__ import annotations

import os
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

import msgspec

from redraft.cli.common.client import context_for
from redraft.errors import UserError, reason_of

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""Where Kubernetes mounts a pod's namespace, its token, and the certificate of the API server's CA."""
TIMEOUT_SECONDS = 10.0
ZONE_LABEL = "topology.kubernetes.io/zone"


class _Metadata(msgspec.Struct):
    deletion: str = msgspec.field(default="", name="deletionTimestamp")
    labels: dict[str, str] = {}


class _Node(msgspec.Struct):
    metadata: _Metadata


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
    >>> is_scaled_down(three, "db-3"), is_scaled_down(three, "db-2")
    (True, False)
    >>> is_scaled_down(StatefulSet(_Spec(replicas=0)), "db-2")
    False
    """
    number = pod.rpartition("-")[2]
    if not number.isdecimal():
        raise UserError(f"{pod} is not a StatefulSet pod")
    spec = stateful_set.spec
    return not stateful_set.metadata.deletion and 0 < spec.replicas <= int(number) - spec.ordinals.start


def ask(name: str) -> StatefulSet:
    """Fetch the desired state of the StatefulSet `name`. Raises UserError."""
    return _get("apis/apps/v1/namespaces/{namespace}/statefulsets", "StatefulSet", name, StatefulSet)


def node_labels(name: str) -> dict[str, str]:
    """Fetch the labels of a Kubernetes node. Raises UserError."""
    return _get("api/v1/nodes", "node", name, _Node).metadata.labels


def _get[T](collection: str, kind: str, name: str, shape: type[T]) -> T:
    host, port = (os.environ.get(f"KUBERNETES_SERVICE_{part}", "") for part in ("HOST", "PORT"))
    if not host:
        raise UserError("not running in a Kubernetes pod")
    try:
        namespace, token = ((ACCOUNT / each).read_text().strip() for each in ("namespace", "token"))
        address = f"https://{f'[{host}]' if ':' in host else host}:{port}"
        request = Request(
            f"{address}/{collection.format(namespace=namespace)}/{quote(name, safe='')}",
            headers={"Authorization": f"Bearer {token}", "Accept": "application/json"},
        )
        context = context_for(ACCOUNT / "ca.crt")
        with urlopen(request, timeout=TIMEOUT_SECONDS, context=context) as reply:
            return msgspec.json.decode(reply.read(), type=shape)
    except HTTPError as error:
        raise UserError(f"Kubernetes rejected the request for {kind} {name}: {error}") from error
    except (OSError, msgspec.MsgspecError) as error:
        raise UserError(f"cannot fetch {kind} {name} from Kubernetes: {reason_of(error)}") from error
