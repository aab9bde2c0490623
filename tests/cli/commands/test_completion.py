"""Shells complete the commands of `redraft`, and the server's options."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from support.command_line import redraft


def completed(*words: str) -> list[str]:
    """What bash makes of a command line."""
    script = redraft("completion", "bash")[1]
    line = " ".join(f"'{word}'" for word in ("redraft", *words))
    ask = f"{script}\nCOMP_WORDS=({line}); COMP_CWORD={len(words)}; _redraft; printf '%s\\n' \"${{COMPREPLY[@]}}\""
    return subprocess.run(["bash", "-c", ask], capture_output=True, text=True, check=True).stdout.split()


@pytest.mark.skipif(shutil.which("bash") is None, reason="bash is not installed")
def test_bash_completes_commands_and_options() -> None:
    assert {"rebalance", "recover", "restore"} <= {*completed("re")}
    assert completed("server", "--maxmemory-p") == ["--maxmemory-policy"]
    assert completed("status", "--js") == ["--json"]


@pytest.mark.parametrize("shell", ["zsh", "fish"])
def test_others_have_a_script_with_the_same_words(shell: str) -> None:
    status, script = redraft("completion", shell)
    assert (status, "rebalance" in script, "maxmemory-policy" in script, "@" in script.replace("[@]", "")) == (
        0,
        True,
        True,
        False,
    )
