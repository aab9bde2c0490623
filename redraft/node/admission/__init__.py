"""Checks that every client command passes, and the execution of session commands."""
