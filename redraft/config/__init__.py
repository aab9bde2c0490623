"""A node's options: their declarations, their types, the configuration file and their current values.

Start with `options`, which declares each option's name, type, default and help text. CONFIG GET and SET,
`redraft server --help` and `conf/redraft.conf` all derive from that table. Then read `settings`, whose `Settings` has
one attribute per option and notifies listeners of changes.

A value from a file (`file`), the command line or CONFIG SET is parsed by its option's type (`scalar_types`,
`list_types`). The command line overrides the file, which overrides the cluster's values (`sharing`) and the defaults.
CONFIG SET changes all its options or none.

`ignored_options` lists the Redis options that are accepted without effect, and `unknown_options` explains the rejected
ones. `access_rules` reads `user` lines. `redaction` keeps passwords out of error messages. The manual page is
docs/reference/configuration.md.
"""
