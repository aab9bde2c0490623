"""Measure the write outage after a leader is killed, on three nodes with default settings.

The method is that of tools/failover, whose own nodes have the settings of the fault tests.
"""

from __future__ import annotations

import io
import re
import sys
from contextlib import closing, redirect_stdout
from pathlib import Path

from chaos.network import Network
from chaos.nodes import Nodes

from benchmarks.common import add_json_option, exit_on_signals, make_parser, positive, temporary_directory, write_json
from redraft.config.options import BY_NAME
from support.tools import load

CLIENTS = 20
FAULT_TEST_OPTIONS = ("loglevel", "flush-dirty-keys", "log-retain-entries", "peer-relay", "node-stall-timeout")
"""The options that `Nodes` changes."""


def main(argv: list[str]) -> None:
    parser = make_parser("failover", __doc__)
    parser.add_argument("--shards", type=positive(int), default=1, help="number of shards (default: %(default)s)")
    parser.add_argument("--kills", type=positive(int), default=10, help="leaders to kill (default: %(default)s)")
    add_json_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    defaults = [word for name in FAULT_TEST_OPTIONS for word in (f"--{name}", *BY_NAME[name].default)]
    with (
        temporary_directory() as base,
        closing(Nodes(3, Path(base), Network(), *defaults, shards=options.shards)) as nodes,
    ):
        nodes.start_all()
        with redirect_stdout(io.StringIO()) as output:
            load("failover").kill_leaders(nodes, options.kills, CLIENTS)
        print(output.getvalue(), end="")
        if differences := nodes.wait_for_agreement():
            sys.exit("\n".join(differences))
    outages = [float(each) for each in re.findall(r"writes resumed after (\S+) s", output.getvalue())]
    write_json(options.json, {"shards": options.shards, "outage_seconds": outages})
