"""The subcommands of tools/bench. Each is a module with a `main(argv)` function, listed in `cli.SUBCOMMANDS`."""

import sys

from in_venv import ROOT

# Import redraft from this checkout, even if another copy is installed, and reuse the test suite's cluster fixtures.
sys.path[:0] = [str(ROOT), str(ROOT / "tests")]

__all__ = ["ROOT"]
