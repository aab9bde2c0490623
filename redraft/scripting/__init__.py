"""Lua scripts and functions as Redis 7.0 runs them, on lupa's build of Lua 5.1.

`interpreter.Interpreter` compiles and runs. Whoever runs a script gives it a `host.Host`, through which alone it
calls commands, writes to the server's log, and learns that it is to be killed. Here may not live: nodes, shards,
keyspaces, sockets, clocks.

Nothing of Python can be reached from a script, and none of Lua's objects leaves this package: strings, numbers and
truth values cross the border, nothing else.
"""
