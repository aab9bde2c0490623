"""`tools/bench report`. To add a table, declare it in `sections`, format it in `tables`, and mark its block."""

from benchmarks.report.command import main

__all__ = ["main"]
