"""Consistency checkers for client histories.

`checker` tests each key for linearizability with the Wing and Gong algorithm in Lowe's form, as porcupine does.
`list_append` searches transactions for dependency cycles, as Elle does. PyPI has no maintained library for either.
"""
