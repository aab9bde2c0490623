"""Each process that decodes values has the data types, although no lower layer imports them."""

from __future__ import annotations

import subprocess
import sys

import pytest

from redraft.assembly.commands import TABLE
from redraft.commands.command import Kind

DECODE = """
import sys
from redraft.rdb import payload
from redraft.values import codec

document, _ = codec.decode(b"\\x0a[1]")
body = b"\\x07\\x81\\x45\\xe2\\x52\\x38\\xdf\\x91\\x2c\\x03\\x05\\x03[1]\\x00"
assert document.text() == payload.load(payload.seal(body)).text == b"[1]"
print(*sys.modules)
"""


def modules_after_decoding(module: str) -> list[str]:
    """Import a module in a new process, decode a record and a payload there, and list the loaded modules."""
    program = f"import {module}\n{DECODE}"
    return subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True).stdout.split()


def test_values_can_be_decoded_without_the_commands():
    assert "redraft.commands.table" not in modules_after_decoding("redraft.datatypes")


@pytest.mark.slow
@pytest.mark.parametrize(
    "tool", ["image_dump", "import_data", "export_data", "backup", "restore", "repair", "recover", "standby"]
)
def test_a_tool_that_reads_values_has_the_types_and_their_commands(tool):
    assert "redraft.datatypes.json.commands" in modules_after_decoding(f"redraft.cli.commands.{tool}")


@pytest.mark.slow
def test_the_archiver_knows_every_logged_command_without_loading_a_node():
    program = """
import sys
import redraft.cli.commands.archiver
from redraft.commands.table import TABLE
print(*sys.modules, *(each.name for each in TABLE.with_subcommands()))
"""
    names = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True).stdout.split()
    writes = [each for each in TABLE.with_subcommands() if each.kind is Kind.DATA_WRITE]
    logged = {each.name for each in writes if not (each.is_speculative or each.is_coordinated)}
    assert "redraft|drop-index" in logged
    assert logged - {*names} == set()
    assert {"redraft.node.node", "lupa"} & {*names} == set()
