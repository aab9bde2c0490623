"""Redis 7's access control lists: immutable users, the rules that change them, and the permission check."""
