"""`redraft zone`: in a Kubernetes pod, print a machine's zone for `redraft server --zone`."""

from __future__ import annotations

from redraft.cli.common.kubernetes import ZONE_LABEL, node_labels
from redraft.cli.common.parser import Parser
from redraft.errors import UserError


def build_parser() -> Parser:
    """The argument parser of `redraft zone`."""
    parser = Parser(
        prog="redraft zone",
        description="Print the zone of a Kubernetes node. Run it in a pod whose service account may get nodes.",
        examples=("redraft zone worker-3",),
    )
    parser.add_argument("node", help="the name of the Kubernetes node, as in the pod's spec.nodeName")
    parser.add_argument("--label", default=ZONE_LABEL, help=f"the label that names the zone (default: {ZONE_LABEL})")
    return parser


def run(words: list[str]) -> int:
    """Run `redraft zone` and return the exit status. Raises UserError."""
    parser = build_parser()
    options = parser.parse_args(words)
    if not options.node:
        parser.error("the node's name is empty")
    if not (zone := node_labels(options.node).get(options.label)):
        raise UserError(f"Kubernetes node {options.node} has no label {options.label}")
    print(zone)
    return 0
