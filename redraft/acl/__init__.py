"""Redis 7's access control lists: immutable users, the rules that change them, and the permission check.

Start with `user`. A `User` has password hashes and *selectors* (`selector`), each a set of allowed commands, keys and
channels. `rules.apply_rules` applies the rules of ACL SETUSER, and returns a new user. `files` builds users from a
configuration or an ACL file.

`permissions.Permissions.check` allows a call if one selector allows its command and all the keys and channels that it
needs (`requirements`). Otherwise it returns a `Violation`, from which `messages` builds the error text.

The package has no list of current users: `cluster.users` replicates that, and `features.users` changes it.
The manual page is docs/reference/users.md.
"""
