"""What stands before the routers of a node with several shards: each command goes to the side of its keys' shard.

Theory. Nothing else knows that a client's commands may be of several shards. Those that follow each other and are of
one shard are handed over together; the replies wait in the session's own order, whatever shard each comes from
(`session`). A command without keys is the first side's, and so is what concerns no shard at all.

* The keys of one command lie in one shard, or each shard does its share (`spread`). What cannot be divided is refused
  (CROSSSLOT, as Redis Cluster says), and so is all of it with `redirect moved`, where clients go by slots.
* The keys of a transaction lie in one shard. Where they lie is known at its EXEC, so what stands before that is done
  first.
* So do all keys that a session watches at a time, and those of the transaction that relies on them.
* A guest's commands go to the guest's side: its own node has looked at their keys. If slots move while they wait, they
  follow their keys; but one that concerns all shards is turned away, since only its node can begin that anew. So
  is a write that may wait: its node reads in this shard's log what becomes of it (`blocking`).

What this leaves out: who leads a shard, and whether this node may serve it (`resolver`).

The file is long because where a command goes depends on its keys, on what stands before it, and on slots that move.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from operator import attrgetter

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import (
    AWAITS_LEADER,
    EXECUTES_QUEUE,
    NOT_TWICE,
    PICKS,
    SCANS,
    UNWATCHES,
    WATCHES,
)
from redraft.errors import CommandError
from redraft.ids import NO_NODE
from redraft.node.base.read_permit import Permission
from redraft.node.base.slot_map import SHUT, SlotMap
from redraft.node.base.state import NodeState
from redraft.node.clients.registry import Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.clients.session import NO_REPLY, Blocked, Session
from redraft.node.clients.unknown_outcome import IS_MOVING, NO_LEADER
from redraft.node.dispatch.resolver import Resolved, Where
from redraft.node.routing.local_shards import OwnPart
from redraft.node.routing.pipeline_batcher import Pools
from redraft.node.routing.scan import scan
from redraft.node.routing.scatter_gather import Again, PutTogether, Share, Spreads, by_keys, for_all, is_for_all
from redraft.node.scripts.script_cache import SeenScripts
from redraft.node.shards.context import Side
from redraft.resp.encoder import encode
from redraft.resp.reply import NIL_ARRAY
from redraft.slots import key_slot, slots_of

NOT_LOCAL = "ERR Script attempted to access a non local key in a cluster node"
NOT_AT_ONCE = "ERR '{name}' concerns all shards, which cannot do it at once, nor in a transaction"
NULLS = (encode(None, 2), encode(None, 3))
MOST_AT_ONCE = 1000
"""The most commands of a pipeline that are divided at a time."""
HOLD_MS = 5000
"""How long a client waits for slots that are on their way to another shard."""
LEADERS_MS = 500
"""How long CLUSTER SLOTS and CLUSTER SHARDS wait for shards without a leader. ioredis gives up after a second, and
without an answer a library cannot connect at all, not even for the shards that have leaders."""
SEVERAL = -1
"""The place of what lies in several shards."""
OUTDATED = -3
"""The place of a guest's command for all slots of its shard, if these are not the slots that its node has meant."""
BY_STATE = frozenset({EXECUTES_QUEUE, UNWATCHES, WATCHES})
"""Traits of commands whose shard depends on what stands before them."""
_SERVES = attrgetter("serves")


class Switch:
    """The entrance of one node with several sides."""

    def __init__(
        self,
        node: NodeState[Side],
        desk: Desk,
        pools: Pools,
        seen_scripts: SeenScripts,
        slot_map: SlotMap,
        spreads: Spreads,
        turns: Turns,
    ) -> None:
        self._node = node
        self._desk = desk
        self._pools = pools
        self._seen_scripts = seen_scripts
        self._slot_map = slot_map
        self._spreads = spreads
        self._turns = turns
        self._own_part = OwnPart(node, slot_map)
        self._held_until_ms: dict[Session, int] = {}
        """Sessions whose next command is for a slot that is shut, or asks for the leaders of all shards, and when each
        is told at last that this takes too long, on the monotonic clock (ms)."""
        self._by_one_key: dict[bytes, int] = {}
        """The position of a command's only key, by the command's name, for those that were seen before."""

    def route(
        self, session: Session, commands: list[list[bytes]], packed: bytes | None, permission: Permission | None
    ) -> None:
        """Look at commands that the session sent, in order. `permission` is the first side's, the others have their
        own."""
        if session.backlog or session.blocked is not None:
            session.backlog.extend(commands)
            return
        slot_map = self._slot_map
        if session.is_guest:
            if session.map_version == slot_map.version:
                self._hand(session.side, session, commands, packed, permission)
                return
            if session.wait_token and self._node.sides[session.side].proxies.refuse(session):
                return
        if len(commands) == 1:
            alone = commands[0]
            key_at = self._by_one_key.get(alone[0], len(alone))
            if key_at < len(alone) and (place := slot_map.places[key_slot(alone[key_at])]) != SHUT:
                if self._node.sides[place].serves or not self._pools_reads(session, commands, place):
                    self._hand(place, session, commands, packed, permission)
                return
        run, known = self._known_places(commands[:MOST_AT_ONCE]) if len(commands) > 1 else (None, [])
        if known and known.count(place := known[0]) == len(commands):
            if self._node.sides[place].serves or not self._pools_reads(session, commands, place):
                self._hand(place, session, commands, packed, permission)
            return
        if known and self._batch_pipeline(session, run, commands, known, len(packed or b"")):
            return
        begin = place = 0
        places, by_one_key = slot_map.places, self._by_one_key
        for position, argv in enumerate(commands):
            at = by_one_key.get(argv[0])
            if position < len(known):
                found = known[position]
            elif at is not None and at < len(argv):
                found = places[key_slot(argv[at])]
            else:
                command = self._node.table.maybe_called(argv)
                if command is None and session.is_guest:  # names and levels are looked at where the client is
                    command = self._node.table.find(argv[0])
                if command is not None and not BY_STATE.isdisjoint(command.traits) and position > begin:
                    self._hand(place, session, commands[begin:position], None, permission)
                    begin = position
                    if session.is_blocked():
                        break
                if command is not None and command.group == "scripting":
                    self._seen_scripts.look_at(command, argv)
                found = 0 if command is None else self._place(session, command, argv)
            if position == begin:
                place = found
            elif found != place:
                self._hand(place, session, commands[begin:position], None, permission)
                begin, place = position, found
                if session.is_blocked():
                    break
            if found == SHUT:
                session.backlog.extend(commands[position:])
                self._await_owner(session, argv)
                return
            if found == OUTDATED:
                if self._turn_away(session, argv):
                    return
                begin = position + 1
            elif found == SEVERAL:
                if not self._spread(session, argv):
                    session.backlog.extend(commands[position:])
                    return
                begin = position + 1
                if session.is_blocked():
                    break
        if session.is_blocked():
            session.backlog.extend(commands[begin:])
        elif begin < len(commands):
            self._hand(place, session, commands[begin:], None if begin else packed, permission)

    def _turn_away(self, guest: Session, argv: list[bytes]) -> bool:
        """Refuse a guest's whole request, so that its node sends it again, and return True. If some of it was executed
        already, only this command fails."""
        side = self._node.sides[guest.side]
        if not guest.out and not guest.segments:
            return side.proxies.refuse(guest)
        guest.reply(side.router.refuse(guest, argv, CommandError(IS_MOVING)))
        return False

    def _known_places(self, commands: list[list[bytes]]) -> tuple[Command | None, list[int]]:
        """The command that all these calls name, if there is one; and their places, up to the first call that does not
        name one key, or whose slot is shut."""
        at = self._by_one_key.get(commands[0][0])
        run = None if at is None else self._node.table.lookup_run(commands)
        keys = self._first_keys(commands) if at is None or run is None else [argv[at] for argv in commands]
        places = list(map(self._slot_map.places.__getitem__, slots_of(keys)))
        return run, places[: places.index(SHUT)] if SHUT in places else places

    def _first_keys(self, commands: list[list[bytes]]) -> list[bytes]:
        """The keys of commands, up to the first that does not name one."""
        keys: list[bytes] = []
        for argv in commands:
            at = self._by_one_key.get(argv[0], len(argv))
            if at < len(argv):
                keys.append(argv[at])
            elif keys and (argv[0] in self._by_one_key or self._node.sides[0].resolver.is_unknown(argv[0])):
                keys.append(keys[-1])  # any side refuses a mistake, so it goes with the command before it
            else:
                break
        return keys

    def _batch_pipeline(
        self, session: Session, run: Command | None, commands: list[list[bytes]], places: list[int], size: int
    ) -> bool:
        """Divide a pipeline among its shards, as far as `places` are known, if it is a `run` of one command or other
        nodes lead some of them. Returns whether it did. Later commands wait for their turn. For `size` see
        `Pools.take`."""
        node, wanted = self._node, {*places}
        if len(wanted) < 2 or session.is_guest or not (session.plain and node.plain):
            return False
        if run is not None and run.goes_alone:
            run = None
        is_here = all(map(_SERVES, map(node.sides.__getitem__, wanted)))
        if run is None if is_here else self._goes_by_slots(session):
            return False
        count = len(places) if run is None else min(len(places), self._turns.most(run))
        if session.segments:
            count = 0  # the shards must see what it has written before
        else:
            self._pools.take(session, run, commands[:count], places[:count], size)
        if count < len(commands):
            session.backlog.extend(commands[count:])
        return True

    def _pools_reads(self, session: Session, commands: list[list[bytes]], place: int) -> bool:
        """Have a run of reads go with those of other clients, if other nodes hold its shard. Returns whether it did."""
        node = self._node
        if node.sides[place].shard.is_held or session.is_guest or session.segments or self._goes_by_slots(session):
            return False
        run = node.table.lookup_run(commands) if session.plain and node.plain else None
        if run is None or run.kind is not Kind.DATA_READ or not self._pools.may_share(session, run, commands[0]):
            return False
        self._pools.take(session, run, commands, [place] * len(commands))
        return True

    def _await_owner(self, session: Session, argv: list[bytes]) -> None:
        """Look at nothing more of a session until the slot that its next command wants is somebody's, or each shard has
        a leader. If that command may block, CLIENT UNBLOCK ends it meanwhile: a seal brings blocked clients here."""
        self._held_until_ms[session] = self._node.steady_ms + (LEADERS_MS if self._asks_for_leaders(argv) else HOLD_MS)
        blocked = Blocked("leader", on_cancel=lambda: self._forget(session))
        command = self._maybe_command(session, argv)
        if command is not None and session.multi is None and command.blocks(argv):
            blocked.on_timeout = partial(self._end_wait, session, NIL_ARRAY)
            blocked.on_error = partial(self._end_wait, session, CommandError(errors.UNBLOCKED))
        self._desk.block(session, blocked)

    def _maybe_command(self, session: Session, argv: list[bytes]) -> Command | None:
        command = self._node.table.maybe_called(argv)
        if command is None and session.is_guest:  # names and levels are looked at where the client is
            return self._node.table.find(argv[0])
        return command

    def _end_wait(self, session: Session, reply: object) -> None:
        """Answer a blocking command that waits for its slot, in place of executing it."""
        if session.killed:
            return  # it is about to be closed, and its backlog may be gone
        self._forget(session)
        session.backlog.popleft()
        session.wait_began_ms = 0
        self._desk.unblock(session, reply)

    def _forget(self, session: Session) -> None:
        self._held_until_ms.pop(session, None)

    def look_again(self) -> None:
        """Slots have moved: route the sessions again that wait for a slot or for its former shard."""
        self._own_part.on_slots_moved()
        waiting, self._held_until_ms = self._held_until_ms, {}
        for session in waiting:
            self._desk.unblock(session, NO_REPLY)
        for place, side in enumerate(self._node.sides):
            if not side.rests:  # else each move would wake all shards; what waits at one wakes it as it goes on
                side.stir()
            side.reads.begin_again()
            side.forwarding.begin_again()
            side.blocking.begin_reads_again(partial(self._is_elsewhere, place))

    def _is_elsewhere(self, place: int, keys: Sequence[bytes]) -> bool:
        """Whether some keys are not all of a side's shard."""
        places = self._slot_map.places
        return any(places[key_slot(key)] != place for key in keys)

    def tick(self) -> None:
        """A Raft tick: answer the clients that ask for the leaders once each shard has one or their time is up, and
        refuse those that have waited too long for slots."""
        router, desk = self._node.sides[0].router, self._desk
        for session, until_ms in list(self._held_until_ms.items()):
            if session.killed:
                continue  # it is about to be closed, and its backlog may be gone
            asks, is_late = self._asks_for_leaders(session.backlog[0]), until_ms <= self._node.steady_ms
            if asks and (session.multi is not None or self._are_all_led()):  # MULTI may have come right before it
                del self._held_until_ms[session]
                desk.unblock(session, NO_REPLY)
            elif is_late:
                del self._held_until_ms[session]
                argv = session.backlog.popleft()
                found = self._node.sides[0].resolver.resolve(session, argv, may_serve=True)
                if found.error is not None:
                    desk.unblock(session, NO_REPLY)
                    router.act(session, found, argv, None)
                elif asks is not None:
                    desk.unblock(session, self._node.sides[0].session_commands.execute(session, asks, argv, None))
                else:
                    text = IS_MOVING if self._node.config.raft.leader_id != NO_NODE else NO_LEADER
                    desk.unblock(session, router.refuse(session, argv, CommandError(text)))

    def _asks_for_leaders(self, argv: list[bytes]) -> Command | None:
        """The command, if it asks who leads the shards."""
        command = self._node.table.maybe_called(argv)
        return command if command is not None and AWAITS_LEADER in command.traits else None

    def _are_all_led(self) -> bool:
        """Whether this node knows who leads each shard, and reaches them."""
        return all(side.redirect.leader() != NO_NODE for side in self._node.sides)

    def _hand(
        self,
        place: int,
        session: Session,
        commands: list[list[bytes]],
        packed: bytes | None,
        permission: Permission | None,
    ) -> None:
        """Have a side look at commands."""
        side = self._node.sides[place]
        if not side.is_visited:
            side.look_at_clock()
        if place:
            permission = side.leadership.standing or side.leadership.permission()
        side.router.route(session, commands, packed, permission)

    def _place(self, session: Session, command: Command, argv: list[bytes]) -> int:
        """The place of a command's shard, or SEVERAL, SHUT or OUTDATED."""
        if session.is_guest and not command.has_keys and EXECUTES_QUEUE not in command.traits:
            is_outdated = is_for_all(command) and self._node.sides[session.side].guests.is_outdated(session)
            return OUTDATED if is_outdated else session.side
        if EXECUTES_QUEUE in command.traits:
            places = set().union(*(self.places(each, words, session) for each, words in session.multi or ()))
            if any(self._is_for_several(each) for each, _ in session.multi or ()):  # queued while there was one shard
                places |= {0, SEVERAL}
        elif command.has_keys:
            places = self.places(command, argv, session)
            if self._names_one_key(command) and argv[0] in self._node.table.by_name:
                self._by_one_key[argv[0]] = command.first_key
        elif UNWATCHES in command.traits:
            return session.side
        elif AWAITS_LEADER in command.traits:
            return 0 if session.multi is not None or self._are_all_led() else SHUT
        else:
            return SEVERAL if self._is_for_several(command) else 0
        if EXECUTES_QUEUE in command.traits or WATCHES in command.traits:
            is_bound = session.is_guest and WATCHES in command.traits  # a guest watches at its own side only
            if is_bound or session.watched or session.watches_remotely or session.watch_dirty:
                if session.map_version != self._slot_map.version:
                    session.watch_dirty = True  # what it watches may be another shard's by now
                    return session.side
                if not self._goes_by_slots(session) or all(self._is_led_here(place) for place in places):
                    places.add(session.side)  # else the client is sent to the other shard's leader
            elif WATCHES in command.traits and len(places) == 1 and SHUT not in places:
                (session.side,) = places
                session.map_version = self._slot_map.version
        if SHUT in places:
            return SHUT
        return places.pop() if len(places) == 1 else SEVERAL if places else 0

    def _is_for_several(self, command: Command) -> bool:
        """Whether a command concerns all shards, and there is more than one. A recovery may have left only one."""
        return is_for_all(command) and (len(self._node.sides) > 1 or self._slot_map.is_any_shut())

    @staticmethod
    def _names_one_key(command: Command) -> bool:
        """Whether each call of a command names one key, at the same place, and that is all there is to know."""
        is_one = command.find_keys is None and command.first_key == command.last_key < abs(command.arity)
        return is_one and WATCHES not in command.traits and "|" not in command.name

    def _goes_by_slots(self, session: Session) -> bool:
        """Whether a session is a cluster-aware client. Guests are not: their own nodes have checked their commands."""
        return self._node.sides[0].redirect.applies_to(session) and not session.is_guest

    def _is_led_here(self, place: int) -> bool:
        return place >= 0 and self._node.sides[place].shard.raft.leader is not None

    def places(self, command: Command, argv: list[bytes], session: Session | None = None) -> set[int]:
        """The places of the shards that a command's keys lie in; SHUT among them where that is not decided, and SEVERAL
        where nobody can say, or this session may not name keys of several slots."""
        try:
            positions = command.key_positions(argv) if command.accepts(len(argv)) else ()
            if positions and command.strays is not None and command.strays(argv):
                return {0, SEVERAL}
        except CommandError:
            return set()  # whoever looks at it closely refuses it
        if (
            len(positions) > 1
            and session is not None
            and self._goes_by_slots(session)
            and len({key_slot(argv[each]) for each in positions}) > 1
        ):
            return {0, SEVERAL}
        places = self._slot_map.places
        return {places[key_slot(argv[position])] for position in positions}

    def check_keys(self, place: int, command: Command, argv: list[bytes]) -> None:
        """Refuse a script's call that names another shard's keys or concerns all shards, since a script is tried and
        logged in its own shard only. Where the map says otherwise, the shard's log decides: the script may come before
        the seal of slots that are shut, and a leader's config table may not know yet of slots that have come."""
        if self._is_for_several(command) and PICKS not in command.traits:
            raise CommandError(NOT_AT_ONCE.format(name=command.name))
        places = self.places(command, argv)
        if places <= {place}:
            return
        slots = self._slot_map.slots_by_log(self._node.sides[place].shard)
        if SEVERAL in places or not all(key_slot(argv[each]) in slots for each in command.key_positions(argv)):
            raise CommandError(NOT_LOCAL)

    def _spread(self, session: Session, argv: list[bytes]) -> bool:
        """Have several shards execute a command, or refuse it, if it may run at all; False when it must wait."""
        side = self._node.sides[0]
        found = side.resolver.resolve(session, argv, may_serve=True)  # each shard asks for its own permission
        if found.where is Where.HERE:
            assert found.command is not None
            if session.multi is None and not found.command.has_keys and self._slot_map.is_any_shut():
                self._await_owner(session, argv)  # all shards together would not have all keys
                return False
            try:
                divided = None if session.multi is not None else self._divided(session, found.command, argv)
            except CommandError as error:
                return side.router.act(session, Resolved(Where.REFUSED, found.command, error), argv, None)
            if divided is not None:
                if session.segments:
                    return False  # the shares must see what it has written before
                if self._own_part.is_asked_by_old_map(session, found.command):
                    self._desk.hang_up(session)
                    return True
                is_once = NOT_TWICE in found.command.traits
                places = partial(self._own_part.places, found.command) if is_once else None
                again = None if found.command.has_keys else Again(argv, places)
                self._spreads.begin(session, found.command, *divided, again=again)
                return True
            text = (
                errors.CROSS_SLOT if found.command.has_keys or EXECUTES_QUEUE in found.command.traits else NOT_AT_ONCE
            )
            found = Resolved(Where.REFUSED, found.command, CommandError(text.format(name=found.command.name)))
        return side.router.act(session, found, argv, None)

    def _divided(self, session: Session, command: Command, argv: list[bytes]) -> tuple[list[Share], PutTogether] | None:
        """The shares of a command, and how one reply is made of theirs; None where it cannot be divided. Raises
        CommandError."""
        if command.has_keys:
            if self._goes_by_slots(session):
                return None
            places = self._slot_map.places
            return by_keys(command, argv, lambda key: places[key_slot(key)])
        if SCANS in command.traits:
            return scan(self._slot_map, len(self._node.sides), set(self._own_part.places(command, session)), argv)
        put_together = self._pick if PICKS in command.traits else for_all(command)
        if put_together is None:
            return None
        return [Share(place, argv) for place in self._own_part.places(command, session)], put_together

    def _pick(self, replies: list[bytes]) -> bytes:
        """One of several replies, for a command that any shard may answer."""
        there = [reply for reply in replies if reply not in NULLS]
        return self._node.random.choice(there) if there else replies[0]
