"""The command table and the data commands, with one module per command group.

Each command is declared once, beside its handler, a function `(context, argv) -> reply`. The declaration drives
COMMAND, arity errors, ACL checks, routing, locks, WATCH, keyspace events, replication and memory limits. A data command
sees only its `Context`: the keyspace, time, randomness and settings, all identical on every replica. Networking, reply
encoding and routing do not belong here.

Start with `counters.py`, a short module of commands. `table.command` is the decorator, `command.Command` explains its
arguments, and `context.Context` is what a handler can do. Some types have helpers beside their commands, such as
`hash_access.py`.

## Adding a command

1. Write the handler in its group's module, and declare it:

       @command(
           "HINCR", 3, "write denyoom fast", group="hash", since="7.0.0", summary="Add one to a field of a hash",
           keys=(1, 1, 1), access="RW access update", acl="hash", syntax="key field", level=NEW_LEVEL,
           events="h hincrby", effect=_record_hincr, page_growth=pages_per_argument(0.5), traits="not_in_redis",
       )
       def hincr(context: Context, argv: list[bytes]) -> Reply: ...

   A handler raises `CommandError` for an error reply, and does so before it changes anything. A new module must be
   imported in `all.py`. A command that acts on the connection or the node receives a `SessionContext`, and belongs in
   `node/commands/` or in its feature's package.
2. Test it in `tests/commands/`, and its events in `tests/features/pubsub/test_notifications.py`. Add a row to
   `tests/support/complexity_rows.py`, from which `tests/node/test_complexity.py` checks how its cost grows.
3. Add it to the random commands, which the simulator sends too:

   * If Redis or Valkey has it, extend its group's generator, such as `tests/oracle/list_commands.py`. `tools/fuzz` then
     compares its replies with theirs.
   * Otherwise give it the trait `not_in_redis`, and add it to `others` in `tests/sim/workloads/any_commands.py`.
     Draw its arguments from its group's generator, such as `list_commands.key`, so that it finds values of its type.
   * If it changes a collection, add it to `tests/support/large_commands.py`, for values that are stored in pages.
4. Run `tools/references`, which rewrites `docs/reference/commands.md` from the declarations.
5. Run `tools/test`. For a write, also run `tests/features/standby/test_every_write.py -k NAME` and
   `tests/oracle/test_lagging_replicas.py -k GROUP`, which generate calls from its `syntax` and check its `effect`.

## What a write declares

* `level`: a command that is logged or forwarded needs a feature level that no release has yet, since older nodes
  cannot execute it. `levels.py` says how to choose the level.
* `effect`: how the write is recorded for standbys and Redis replicas (`effect_rules.py`). `Effect.FINAL_STATE` is
  always correct. The cheaper rules must produce commands that Redis 7.0 has, or say with `needs` what else a follower
  must support (`Context.add_effect`).
* `events`: its keyspace events (`events.py`).
* `growth`: only if it can allocate far more memory than its request has bytes, as by copying a collection
  (`growth.py`).
* `page_growth`: only if it can hold many pages of a large value in memory (`page_growth.py`). The example
  changes a page for every two arguments.

## Special cases

* Declare options as a `Grammar` (`grammar.py`). Only the most frequent commands keep cheaper loops of their own.
* A new option or a changed result of an existing write must check `Context.level`, so that old log entries replay with
  their old results (`shard/entry.py`). Mark the option with its Redis version in `syntax` (`newer_options.py`).
* Where Redis 8 differs from 7.0, ask `Context.follows_redis_8()`. For a write, that depends only on its log entry.
* Only the implementations of commands may branch on a command's name. Declare special behavior as a trait
  (`traits.py`). A write that pushes, pops or moves the elements of a list or sorted set has a trait that says so, from
  which `lock_keys.py` tells which blocked clients it may serve.
* If a command accesses keys that it does not name, or another database, declare `footprint` (`footprint.py`). WATCH,
  locks, tracking and prefetch rely on it, and the simulator checks it.
* If a value decides which other keys a command uses, as a compaction rule does, declare `links` (`links.py`).
* A read that can take long may return the steps that compute its reply (`unfinished.py`) from a snapshot
  (`snapshots.py`).
* A command whose keys are in several shards runs on copies of their values. `sharding/transactions/multikey/` has
  cheaper strategies for some commands.
* An `admin` command is refused to anonymous clients at an isolated node (docs/reference/users.md), unless it has the
  trait `while_unconfirmed` or `shows_credentials`.
* A command that inspects or controls the server must cover all processes at a shared port. Declare one node's share as
  a `node_operation`, and pass it to `context.gather` with a merge function (`node/sessions/gather.py`).

A new data type has a package of its own: see `datatypes/__init__.py`.
"""
