"""`redraft server`: run a node, or check or print its configuration."""

from __future__ import annotations

from redraft.cli.commands import check_config
from redraft.cli.commands.processes import run as run_processes
from redraft.cli.common import redis_cli_flags
from redraft.cli.common.parser import Parser
from redraft.config.options import BY_NAME, OPTIONS
from redraft.config.scalar_types import Bool, Enum, Secret
from redraft.config.settings import Settings, help_text
from redraft.errors import EXIT_USAGE, UserError
from redraft.server.app import App
from redraft.server.gateway_app import GatewayApp
from redraft.server.processes.parent_pipe import stop_with_parent
from redraft.server.system.allocator import use_one_arena
from redraft.server.system.logs import start_logging

_HEAD = """\
usage: redraft server [CONFIG-FILE | -] [--OPTION VALUE ...] [--check-config | --print-config]

Runs a node: by default a durable one on 127.0.0.1:6379. For a cluster, start each node with
--await-cluster and the same --cluster-secret, then run redraft cluster create. Add nodes later
with --join.

The options are those of the configuration file and take precedence over it. Each is shown with its
default; conf/redraft.conf explains them all.

  --check-config                      Validate the configuration and exit
  --print-config                      Print all options as a configuration file, including passwords
"""
COMMON_OPTIONS = (
    "port", "bind", "dir", "requirepass", "recommended", "http-port", "logfile", "cluster-secret", "await-cluster",
    "join", "announce-address", "gateway",
)  # fmt: skip
"""The options that the help lists first."""
_EXAMPLES = """
examples:
  redraft server --port 7001 --dir data --requirepass secret
  redraft server /etc/redraft.conf --join db1:6379
  redraft server --gateway db1:6379,db2:6379 --cluster-secret secret
  redraft server /etc/redraft.conf --check-config
"""
CHECK, PRINT = "--check-config", "--print-config"


def build_parser() -> Parser:
    """The server's options, for shell completion only. `Settings` parses them, with redis-server's syntax."""
    parser = Parser(prog="redraft server", description="Run a node.", examples=())
    parser.add_argument("config", nargs="?", metavar="FILE", help="the configuration file")
    parser.add_argument(CHECK, action="store_true", help="validate the configuration")
    parser.add_argument(PRINT, action="store_true", help="print the configuration")
    for option in OPTIONS:
        kind = option.kind
        choices = kind.words if isinstance(kind, Enum) else ("yes", "no") if isinstance(kind, Bool) else None
        summary = option.help.split(". ")[0].rstrip(".").replace("%", "%%")
        parser.add_argument(f"--{option.name}", choices=choices, help=summary)
    return parser


def run(words: list[str]) -> int:
    """Run a node until it is stopped, and return the exit status."""
    if _wants_help(words):
        print(_HEAD + help_text(COMMON_OPTIONS) + _EXAMPLES, end="")
        return 0
    stop_with_parent()  # first, since a parent that dies may leave an incomplete configuration
    settings = Settings.from_command_line([word for word in words if word not in (CHECK, PRINT)])
    if PRINT in words:
        print(settings.text(), end="")
    if CHECK in words:
        check_config.report(settings)
    if PRINT in words or CHECK in words:
        return 0
    check_config.validate(settings)
    if settings.processes != 1:
        return run_processes(settings)
    use_one_arena()
    with start_logging(settings):
        return (GatewayApp if settings.gateway else App)(settings).run()


def _wants_help(words: list[str]) -> bool:
    """Whether there is a help flag that is not the value of a password option. Raises UserError for `-h HOST`."""
    if "--help" in words:
        return True
    secrets = {f"--{name}" for name, option in BY_NAME.items() if isinstance(option.kind, Secret)}
    if not any(word == "-h" and previous not in secrets for previous, word in zip(["", *words], words, strict=False)):
        return False
    try:
        redis_cli_flags.refuse(words)
    except ValueError as error:
        raise UserError(str(error), EXIT_USAGE) from None
    return True
