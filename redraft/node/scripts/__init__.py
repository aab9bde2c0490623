"""Execution of Lua scripts and functions."""
