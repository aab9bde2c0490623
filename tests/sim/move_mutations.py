"""Seeded bugs in slot migration and shard splitting."""

from __future__ import annotations

from sim.mutation import Mutation

OF_MOVES = (
    Mutation("late-owner", "a shard becomes the owner of slots that it has declined, since a late word says so", (
        ("keyspace/ownership.py", "if coming is None or (coming.attempt, coming.next) != (attempt, number):",
         "if coming is None:"),
    ), shards=3, only="move"),
    Mutation("changes-not-brought", "what is changed while keys are copied stays behind", (
        ("node/migration/task.py", "        if key_slot(key) in self._slots:\n            self._track_change(b",
         "        if False:\n            self._track_change(b"),
    ), shards=3, only="move"),
    Mutation("open-while-sealed", "commands are taken for slots whose seal is on its way", (
        ("node/migration/task.py", "self._side.shard.closed |= self._slots", "pass"),
    ), shards=3, only="move"),
    Mutation("guests-not-looked-at", "a leader executes what others pass on, whosever the slots are", (
        ("node/forwarding/request_handler.py", "not (request.is_internal or self._has_slots(request))", "False"),
    ), shards=3, only="move"),
    Mutation("taken-back-though-given", "the source takes slots back that the other shard owns", (
        ("node/migration/task.py", "        if answer == encode(OWNED, 2):\n            yield from self._give()",
         "        if False:\n            yield from self._give()"),
        ("node/migration/task.py", "        expect(answer, DECLINED)\n        answer = yield self._for_source(b\"UNSEAL\")",
         "        answer = yield self._for_source(b\"UNSEAL\")"),
    ), shards=3, only="move"),
    Mutation("table-before-log", "a node goes by its config table, and not by what the shards' logs say of a move", (
        ("node/base/slot_map.py", "            elif given is not None:\n", "            elif False:\n"),
        ("node/base/slot_map.py", "            if shard_ctx.shard.closed:\n", "            if False:\n"),
    ), shards=3, only="move"),
    Mutation("keys-left-behind", "the keys of a move that is over are not deleted", (
        ("commands/slot_moves.py", "context.keyspace.delete_slots(slots, CLEARED_KEYS)",
         "context.keyspace.delete_slots((), CLEARED_KEYS)"),
    ), shards=3, only="move"),
    Mutation("waits-left-behind", "who waits for a key of slots that are taken away goes on waiting there", (
        ("commands/slot_moves.py", "if any(key_slot(key) in gone for key in waiter.keys):", "if False:"),
    ), shards=3, only="move"),
    Mutation("trial-keeps-slots", "what a trial makes of a shard's slots stays", (
        ("keyspace/undo_log.py", "        keyspace.ownership = self._ownership\n", ""),
    ), shards=3, only="move"),
    Mutation("watched-elsewhere", "a transaction relies on keys that were watched where they are no more", (
        ("node/routing/shard_router.py", "if session.map_version != self._node.slot_map.version:", "if False:"),
    ), shards=3, only="move"),
    Mutation("receipts-left-behind", "what writes with names were answered does not go with their keys", (
        ("keyspace/keyspace.py", " | {IDEMPOTENCY_DB: self.idempotency_records}", ""),
    ), shards=3, only="move"),
    Mutation("half-a-value-left", "a large value that goes while its slots are sealed stays half at the other shard", (
        ("node/migration/task.py", "        for chunk in self._chunks(self._take_changes()):\n            last +=",
         "        for chunk in ():\n            last +="),
    ), shards=3, only="move"),
    Mutation("wait-outlives-destination", "a BLMOVE goes on waiting when the slot of its destination has left", (
        ("node/migration/task.py", "        self._side.blocking.end_straddling(self._slots)\n", ""),
    ), shards=3, only="move"),
    Mutation("watch-renews-guests-map", "behind a WATCH that has waited, a guest's writes do not follow their keys", (
        ("node/routing/shard_router.py", "if is_bound or session.watched", "if session.watched"),
    ), shards=3, only="move"),
    Mutation("guests-pop-follows-key", "a guest's pop waits in another shard than the one whose log its node reads", (
        ("node/routing/shard_router.py", "if session.wait_token and self._node", "if False and self._node"),
    ), shards=3, only="move"),
    Mutation("map-before-membership", "a node that has become a member of a shard routes as if it were none", (
        ("node/shards/ready_loop.py", " or shard.applied.conf is not self._conf:", ":"),
    ), shards=3, copies=3, only="move change_members flush lagging_replica"),
    Mutation("own-keys-are-trusted", "a node makes the keys of a move itself, and does not compare the digest", (
        ("node/migration/payload_elision.py", ".digest() != origin.sha256:", " is None:"),
    ), shards=3, only="move"),
    Mutation("missed-keys-stay-behind", "keys that the destination's leader could not make itself are not sent", (
        ("node/migration/task.py", "self._changed.update({(recipe.database, key): None for key in keys})", "pass"),
    ), shards=3, only="move"),
    Mutation("behind-counts-as-ahead", "a change of a key that was copied already is left to the copy", (
        ("node/migration/chunks.py", "cursor < POSITIONS and shard_index_of(key) >= cursor", "cursor < POSITIONS"),
    ), shards=3, only="move"),
    Mutation("brought-keys-are-clean", "no flush writes the strings that a move has brought", (
        ("keyspace/database.py", "        self._dirty_between(min(counts), max(counts))\n", ""),
    ), shards=3, only="move"),
    Mutation("walk-of-now", "a flush writes keys that a move has brought as they are, not as they were at its index", (
        ("keyspace/flush.py", "elif self._slots and key not in self.saved and", "elif False and"),
    ), shards=3, only="move"),
    Mutation("checkpoint-of-changes", "the image that begins as a checkpoint is given the changed keys only", (
        ("node/replica/flusher.py", "        self._shard.keyspace.dirty_all()\n", ""),
    ), shards=2, only="move new_shard flush"),
    Mutation("any-epoch-will-do", "a leader trusts a node that routes by an old epoch of the shard", (
        ("node/forwarding/request_handler.py", " and not closed and request.epoch >= ownership.epoch:", " and not closed:"),
    ), shards=3, only="move"),
    Mutation("epoch-stays", "a shard's epoch does not rise when it gives slots away", (
        ("keyspace/ownership.py", "epoch=self.epoch + 1, leaving=given", "leaving=given"),
    ), shards=3, only="move"),
    Mutation("new-log-is-trusted", "who has lost the log of a shard that was added votes with an empty one", (
        ("node/lifecycle.py", "    node.state_loss.begin_group(shard_ctx.shard.group, raft)\n", ""),
    ), shards=2, only="new_shard"),
)  # fmt: skip
