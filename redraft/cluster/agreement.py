"""Compares what must agree among nodes and gateways: the shared settings and the secrets."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from redraft.cluster.reports import NodeReport
from redraft.config.options import BY_NAME
from redraft.config.sharing import MEMBERS_ONLY, encode
from redraft.ids import is_gateway


def gateway_reports(reports: Iterable[NodeReport]) -> list[NodeReport]:
    """One report of each gateway, ordered by address. A member's copy is preferred, since it has the real host."""
    found = [each for report in reports for each in (report, *report.gateways) if is_gateway(each.id)]
    by_id = {each.id: each for each in sorted(found, key=lambda each: (each.usage is not None, not each.members))}
    return sorted(by_id.values(), key=lambda each: (each.address, each.id))


def name_reporters(reports: Sequence[NodeReport]) -> str:
    """Name nodes by id, and gateways, whose ids are random, by address."""
    nodes = ",".join(str(each.id) for each in reports if not is_gateway(each.id))
    gateways = ",".join(each.address or str(each.id) for each in reports if is_gateway(each.id))
    return " and ".join(f"{kind} {names}" for kind, names in (("node", nodes), ("gateway", gateways)) if names)


def not_for_gateways(reports: Iterable[NodeReport]) -> set[str]:
    """The shared options in which gateways are expected to differ. Members that redirect must advertise the cluster."""
    redirects = any((each.settings or {}).get("redirect") == "moved" for each in reports)
    return {*MEMBERS_ONLY, *(["advertise-cluster"] if redirects else [])}


def setting_differences(reports: Sequence[NodeReport]) -> Iterator[str]:
    """Describe each shared option that has several values."""
    exempt = not_for_gateways(reports)
    for name in sorted({name for each in reports for name in each.settings or ()}):
        by_value: dict[str, list[NodeReport]] = {}
        for each in reports:
            if each.settings is not None and not (is_gateway(each.id) and name in exempt):
                by_value.setdefault(each.settings.get(name, _built_in_default(name)), []).append(each)
        if len(by_value) > 1:
            yield f"{name} differs: " + ", ".join(f"{value} at {name_reporters(at)}" for value, at in by_value.items())


def _built_in_default(name: str) -> str:
    """The value that a report leaves out. The cluster's default may be another, and a later version's is unknown."""
    option = BY_NAME.get(name)
    return (encode({option: option.default_value}).get(name) if option else None) or "the built-in default"


def accept_each_other(key_ids: Sequence[str], other_ids: Sequence[str]) -> bool:
    """Whether two nodes with these `NodeReport.key_ids` can complete a handshake."""
    return key_ids[0] in other_ids and other_ids[0] in key_ids


def secret_warnings(reports: Sequence[NodeReport]) -> Iterator[str]:
    """Name those that would fail a new handshake with a member, and those in the middle of a rotation."""
    groups: dict[tuple[str, ...], list[NodeReport]] = {}
    for each in reports:
        if each.key_ids:
            groups.setdefault(each.key_ids, []).append(each)
    members = {keys: [each for each in group if not is_gateway(each.id)] for keys, group in groups.items()}
    ranked = sorted(groups, key=lambda keys: -len(members[keys]))
    for position, keys in enumerate(ranked):
        refusing = [other for other in ranked[:position] if not accept_each_other(keys, other)]
        if peers := [each for other in refusing for each in members[other]]:
            who = name_reporters(groups[keys])
            yield f"{who} could not reconnect to {name_reporters(peers)}: cluster-secret differs"
    if rotating := [each for each in reports if len(each.key_ids) > 1]:
        yield f"a second secret is valid at {name_reporters(rotating)}: clear cluster-secret-accepted after rotating"


def own_warnings(reports: Sequence[NodeReport]) -> Iterator[str]:
    """Each reported warning once, with those that report it."""
    for text in dict.fromkeys(text for each in reports for text in each.warnings):
        yield f"{name_reporters([each for each in reports if text in each.warnings])}: {text}"
