"""The key browser of the web page. It only executes commands, as the request's user.

| Module | Job |
|---|---|
| `key_list` | Searches a database, and lists keys with their types, sizes and TTLs |
| `key_page` | Shows one key, and a page of its contents |
| `edits` | Changes and deletes values, items and TTLs |
| `value_types` | The commands by which each type is read and changed |
| `location` | The database and the key that a URL names |
"""
