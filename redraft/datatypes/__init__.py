"""The data types that Redis provides as modules, with one package for each module. `probabilistic` is the example.

A package holds everything about its types, and registers them when it is imported. Only `PACKAGES` below and the search
feature may import it, which `lint-imports` enforces. Loading has two stages:

* Importing `datatypes` registers the values and their RDB forms. That is enough to decode data.
* Importing `datatypes.all` also declares the commands. Every node does that.

## Adding a type

1. Create a package here, add it to `PACKAGES`, and add a contract like that of `json` to `pyproject.toml`.
2. Add a feature level to `levels.py`, since older nodes can neither execute the commands nor decode the values.
3. Write the value class, with an unused `tag` from 18 to 31. Derive it from `Composite` (`values/composite.py`), which
   stores a header and some sequences of byte strings. Flushing, paging, migration, COPY and rollback then need no more
   code. A type that does not fit this, as a JSON document, implements `Value` (`values/value.py`) and the class method
   `decoded_bytes` itself, and is loaded and flushed whole.
4. Write the RDB form: a `ModuleType` that decodes it (`rdb/module_values.py`), and a subclass of `ModuleContent`
   (`rdb/contents.py`) that encodes and displays it. `rdb/module_items.py` has the primitives.
   DUMP, RESTORE, import, export and `redraft image dump` use this form.
5. Declare the commands in the package's `commands` module or subpackage, at the new level. `commands/__init__.py`
   explains declarations. Keyspace events of module types have the class `d`. Remove the commands and their ACL category
   from the list of unsupported ones, `commands/absent.py`.
6. In the package's `__init__.py`, register one `Module` (`commands/modules.py`) for MODULE LIST and the ACL categories,
   and a `DataType` (`commands/type_registry.py`) for each type. Do not import the commands there.
7. Put the tests in `tests/datatypes/`, and add a sample to `tests/values/test_contract.py`, which fails for a type
   without one. The sample's writes must reach every nested container, since that is where a shallow `freeze` or `copy`
   goes wrong. Give the command group a title in `tools/references`.

A Redis replica can store a module's values only if it has the module. `DataType.follower_needs` names the flag of
`keyspace.replication.Needs` that says so. The flags are part of the wire format, and `features/standby/psync` decides
which replicas meet them. If Redis cannot load a type's payloads at all, `DataType.redis_commands` serves an export.
"""

from __future__ import annotations

from redraft.commands.type_registry import DATA_TYPES
from redraft.datatypes import json, probabilistic, timeseries, vectorset

PACKAGES = (json, probabilistic, timeseries, vectorset)
"""Every package of this directory, in the order in which their commands are declared."""

__all__ = ["DATA_TYPES", "PACKAGES"]
