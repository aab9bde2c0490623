"""Shell completion is generated from the argument parsers."""

from __future__ import annotations

import shlex
import shutil
import subprocess
from functools import cache
from pathlib import Path

import pytest

from support.command_line import redraft


@cache
def script_for(shell: str) -> str:
    status, script = redraft("completion", shell)
    assert status == 0
    return script


def run_with_script(shell: str, before: str, after: str, directory: Path) -> list[str]:
    """Run commands around the completion script, and return the first column of their output."""
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")
    path = directory / "script"
    path.write_text("\n".join((before, script_for(shell), after)))
    result = subprocess.run([shell, path], cwd=directory, capture_output=True, text=True, check=True)
    assert result.stderr == ""
    return [line.split("\t")[0] for line in result.stdout.splitlines() if line]


@pytest.mark.parametrize("shell", ["bash", "fish"])
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("rep", "repair replace replicas"),
        ("status --js", "--json"),
        ("repair --js", ""),
        ("rebalance --by lo", "load"),
        ("backup ver", "verify"),
        ("backup --fol", "--follow"),
        ("backup list --js", "--json"),
        ("log dump --kind rea", "reap"),
        ("import du", "dump.rdb"),
        ("export --rdb du", "dump.rdb"),
        ("server --maxmemory-pol", "--maxmemory-policy"),
        ("server --appendfsync ev", "everysec"),
        ("server --logfile du", "dump.rdb"),
    ],
)
def test_subcommands_flags_choices_and_paths_complete(shell: str, line: str, expected: str, tmp_path: Path) -> None:
    (tmp_path / "dump.rdb").touch()
    query = {
        "bash": f"COMP_WORDS=(redraft {line}); COMP_CWORD={len(line.split())}; _shtab_redraft;"
        ' printf "%s\\n" "${COMPREPLY[@]}"',
        "fish": "complete -C " + shlex.quote(f"redraft {line}"),
    }
    assert sorted(run_with_script(shell, "", query[shell], tmp_path)) == expected.split()


def test_zsh_registers_the_completion(tmp_path: Path) -> None:
    before = "autoload -U compinit; compinit -uD; read -rd '' text <<'END'"
    after = "END\neval $text; $precmd_functions[-1]; echo $_comps[redraft]"  # it registers at the next prompt
    assert run_with_script("zsh", before, after, tmp_path) == ["_shtab_redraft"]


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_every_script_includes_subcommands_and_their_flags(shell: str) -> None:
    assert [word for word in ("rebalance", "cut-over", "maxmemory-policy") if word not in script_for(shell)] == []
