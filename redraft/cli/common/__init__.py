"""Argument parsing, connections and output shared by the subcommands."""
