"""Scripts of actions and expectations (see `sim.inspection.shell`), with and without pre-vote, on 3 and 5 nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from sim.inspection.shell import ScriptError, interact, run_script

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.txt"))


@pytest.mark.slow
@pytest.mark.parametrize(("size", "pre_vote"), [(3, True), (5, False)], ids=["3-nodes", "5-nodes-no-pre-vote"])
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
def test_script(script: Path, pre_vote: bool, size: int) -> None:
    run_script(script.read_text(), size=size, pre_vote=pre_vote)


def test_an_expectation_that_is_not_met_fails_with_its_line() -> None:
    with pytest.raises(ScriptError, match=r"line 3, 'expect no-leader'"):
        run_script("until leader\nbind\nexpect no-leader\n")


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("power all\nuntil leader 100ms", "line 2, 'until leader 100ms': after 0.1 s"),
        ("expect role 1", "line 1, 'expect role 1': "),
        ("crash", "line 1, 'crash': "),
        ("fly 1", "there is no action 'fly'"),
    ],
)
def test_a_script_error_reports_its_line(lines: str, message: str) -> None:
    with pytest.raises(ScriptError) as raised:
        run_script(lines)
    assert message in str(raised.value)


@pytest.mark.slow
def test_an_interactive_session_continues_after_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    lines = iter(["help", "power all", "until leader 100ms", "expect role 1", "start all", "until leader", "status"])

    def read(prompt: str) -> str:
        try:
            return next(lines)
        except StopIteration:
            raise EOFError from None

    interact(1, 3, read)
    printed = capsys.readouterr().out
    assert "InvariantError: after 0.1 s" in printed
    assert "ScriptError: expect role 1" in printed
    assert printed.count("    help  ") == 2
    assert "leader t" in "".join(printed.splitlines()[-3:])
