"""The faults, listed in `DESCRIPTIONS`. Each is injected, held and undone, and leaves a majority able to continue.

Faults that the machine cannot support are skipped (see `missing`). Partitions and small disks need root, fsync and
clock faults need a C compiler, and packet loss and delay need a TUN device.
"""

from __future__ import annotations

import random
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from chaos import settings
from chaos.directories import Directories
from chaos.disks import SmallDisk, can_mount, damage
from chaos.heavy import Heavy
from chaos.members import Members
from chaos.nodes import Nodes
from chaos.replicas import shuffle
from redraft.cluster.descriptions import format_slots
from redraft.cluster.even_slots import plan
from redraft.ids import SLOT_COUNT
from support.processes import ReplyError

SLOW_FSYNC_US = 50_000
STOP_SECONDS = 10.0
"""How long a node may take to find that its disk is full, or its files damaged."""
MAX_SHARDS = 12
"""No shard is divided any more when there are so many."""
FEWEST_SHARDS = 2
"""No shards are merged any more when only so many have slots."""
REMOVALS = 5
"""How often a node is asked again to remove another."""
CLOCK_JUMPS_SECONDS = (-3600.0, -5.0, 5.0, 3600.0)
WRONG_CLOCK_SECONDS = 30.0
MANY = 5
"""Of so many nodes most clocks are right while two are wrong."""

DESCRIPTIONS = {
    "kill-leader": "leader killed",
    "kill-follower": "a follower killed",
    "kill-minority": "all but a majority killed",
    "kill-all": "all killed",
    "pause-leader": "leader paused (SIGSTOP)",
    "pause-follower": "a follower paused",
    "transfer": "leadership handed over",
    "restart": "one node asked to stop, and started again",
    "isolate-leader": "leader cut off from its peers, not from its clients",
    "isolate-follower": "a follower cut off from its peers",
    "halves": "halves",
    "bridge": "bridge (one node hears both sides)",
    "ring": "ring (each hears its two neighbours)",
    "deaf": "one node hears nobody",
    "mute": "one node reaches nobody",
    "flaky": "packets between nodes lost (1 to 20 %), late (to 50 ms) and out of order",
    "slow-disk": "fsyncs of one node take 50 ms longer",
    "broken-disk": "fsyncs of one node fail: it stops",
    "full-disk": "the disk of one node is full: it stops",
    "damage": "bits of a stopped node's files turned over: it is refused, and replaced",
    "damage-log": "bits of a running node's log turned over: it repairs the log, and goes on",
    "wipe": "a node's directory lost, and it is started by its old command: it is told to stop, and replaced",
    "restore": "a node's directory goes back to a copy of a moment ago",
    "copy": "a copy of a node's directory is started beside it: it is told to stop",
    "large": "a value of 64 MB written, read and deleted",
    "slow-command": "commands that keep a node's main thread for a second",
    "flood": "100,000 PINGs of one client, half a megabyte of no commands of another",
    "clock": "the wall clock of one node jumps by seconds or an hour",
    "wrong-clock": "the wall clock of one node is wrong for half a minute, while other faults go on",
    "settings": "settings of one node changed by CONFIG SET",
    "island": "leader cut off, then asked to remove everyone",
    "remove": "a node removed, another joins",
    "remove-dead": "a node killed, removed while it is down, another joins",
    "remove-cut": "a node removed while it is cut off and runs on, another joins",
    "join-cut": "a node joins while the cluster is in halves",
    "replace": "a node takes the place of another",
    "roll": "all nodes replaced, one after the other",
    "move": "slots moved to another shard",
    "move-kill": "slots moved to another shard, and a node killed meanwhile",
    "move-cancel": "slots moved to another shard, and the move cancelled at once or a moment later",
    "split": "a shard divided",
    "merge": "two shards merged",
    "rebalance": "slots spread evenly over the shards, and a node killed meanwhile",
    "shuffle": "shards given to other nodes again and again, and nodes killed meanwhile",
}
"""Each kind of fault, for people."""


class Event(NamedTuple):
    """A fault that was injected; monotonic seconds."""

    name: str
    what: str
    began: float
    ended: float


class Faults:
    """Injects one fault after the other."""

    def __init__(self, nodes: Nodes, random_: random.Random) -> None:
        self._nodes = nodes
        self._random = random_
        self._wait: Callable[[float], None] = time.sleep
        self._small: dict[int, SmallDisk] = {}
        self._wrong_clock = (0, 0.0, 0.0)
        """A node, how wrong its wall clock is, and until when, monotonic seconds."""
        self.members = Members(nodes, random_)
        self.events: list[Event] = []
        self.missing: list[str] = []
        directories = Directories(nodes, self.members, random_)
        heavy = Heavy(nodes, random_, self.members.findings)
        self.kinds: dict[str, Callable[[], str]] = {
            "kill-leader": lambda: self._kill([self._leader()]),
            "kill-follower": lambda: self._kill([self._follower()]),
            "kill-minority": lambda: self._kill(self._minority()),
            "kill-all": lambda: self._kill(nodes.ids),
            "pause-leader": lambda: self._pause(self._leader()),
            "pause-follower": lambda: self._pause(self._follower()),
            "restart": self._restart,
            "transfer": self._transfer,
            "damage": self._damage,
            "damage-log": lambda: directories.damage_log(random_.choice(nodes.ids)),
            "wipe": lambda: directories.wipe(self._follower()),
            "restore": lambda: directories.restore(self._follower()),
            "copy": lambda: directories.copy(self._follower()),
            "large": lambda: heavy.large(random_.choice(nodes.ids)),
            "slow-command": lambda: heavy.slow(random_.choice(nodes.ids)),
            "flood": lambda: heavy.flood(random_.choice(nodes.ids)),
            "settings": self._settings,
            "remove": self._remove,
            "remove-dead": self._remove_dead,
            "replace": self._replace,
            "roll": self._roll,
        }
        if nodes.shards.count > 1:
            del self.kinds["transfer"]  # leaders are spread by themselves
            self.kinds |= {"move": self._move, "move-kill": self._move_and_kill, "split": self._split}
            self.kinds |= {"move-cancel": self._move_and_cancel, "merge": self._merge, "rebalance": self._rebalance}
            self.kinds["shuffle"] = lambda: shuffle(nodes, random_, self._wait)
        if nodes.network.can_cut:
            self.kinds |= {
                "isolate-leader": lambda: self._part({self._leader()}),
                "isolate-follower": lambda: self._part({self._follower()}),
                "halves": lambda: self._part(set(self._minority())),
                "bridge": self._bridge,
                "ring": self._ring,
                "deaf": lambda: self._one_way(deaf=True),
                "mute": lambda: self._one_way(deaf=False),
                "island": self._island,
                "remove-cut": self._remove_cut,
                "join-cut": self._join_cut,
            }
        else:
            self.missing.append("cuts (root and iproute2)")
        if nodes.network.can_trouble:
            self.kinds["flaky"] = self._flaky
        else:
            self.missing.append("loss and delay (root and a TUN device)")
        if nodes.has_shims:
            self.kinds |= {
                "slow-disk": self._slow_disk,
                "broken-disk": self._broken_disk,
                "clock": self._clock,
                "wrong-clock": self._wrong_clock_for_long,
            }
        else:
            self.missing.append("slow and broken disks and clocks that jump (a C compiler)")
        if can_mount(nodes.directory):
            self.kinds["full-disk"] = self._full_disk
        else:
            self.missing.append("full disks (root)")

    def one(self, wait: Callable[[float], None], name: str, pace: float = 1.0) -> Event:
        """Inject a fault once all nodes are there, wait for some time, times `pace`, and undo it.

        Raises TimeoutError."""
        self._wait = wait
        self._nodes.start_all()
        for node in self._nodes.ids:
            self._nodes.wait_until_it_follows(node)
        if any(map(self._nodes.was_removed, self._nodes.ids)):  # a request was still on its way at the last look
            self.members.changed = True
            self.members.reconcile()
        self._nodes.shards.wait_until_whole()
        began = time.monotonic()
        self._nodes.look_for_surprises()
        what = self.kinds[name]()
        wait(self._random.choice([0.3, 1.0, 2.5]) * pace)
        self.undo()
        event = Event(name, what, began, time.monotonic())
        self.events.append(event)
        return event

    def undo(self) -> None:
        """Restore the cluster to health. Raises TimeoutError."""
        self._nodes.network.heal()
        for node, disk in sorted(self._small.items()):
            if self._nodes.runs(node):
                self._nodes.kill(node)
            disk.give_back()
        self._small.clear()
        if self._nodes.has_shims:
            for node in self._nodes.ids:
                self._nodes.set_fsync(node, "0")
                self._nodes.set_clock(node, self._wrong_by(node))
        self._nodes.start_all()
        self.members.reconcile()

    def close(self) -> None:
        """Take away what would outlive the processes, which have ended."""
        for disk in self._small.values():
            disk.unmount()
        self._small.clear()

    # Target selection.

    def _leader(self) -> int:
        return self._nodes.leader() or self._random.choice(self._nodes.ids)

    def _follower(self) -> int:
        leader = self._leader()
        return self._random.choice([node for node in self._nodes.ids if node != leader])

    def _minority(self) -> list[int]:
        return self._random.sample(self._nodes.ids, (len(self._nodes.ids) - 1) // 2)

    def _another(self, *nodes: int) -> int:
        return self._random.choice([node for node in self._nodes.ids if node not in nodes])

    # Processes.

    def _kill(self, nodes: list[int]) -> str:
        for node in nodes:
            self._nodes.kill(node)
        return f"nodes {nodes}"

    def _pause(self, node: int) -> str:
        self._nodes.pause(node)
        return f"node {node}"

    def _restart(self) -> str:
        node = self._random.choice(self._nodes.ids)
        self._nodes.stop(node)
        return f"node {node}"

    def _transfer(self) -> str:
        follower = self._follower()
        number = self._nodes.id_of(follower)
        reply = self._nodes.ask(self._leader(), "REDRAFT", "TRANSFER", str(number))
        return f"to node {follower}: {reply!r}"

    # Slots.

    def _move(self) -> str:
        return self._ask_to_move()[0]

    def _ask_to_move(self) -> tuple[str, list[int]]:
        """What was asked for and answered, and the numbers of the moves."""
        first = self._random.randrange(SLOT_COUNT)
        last = min(SLOT_COUNT - 1, first + self._random.choice([0, 1000, 6000]))
        words = f"{first}-{last}", str(self._random.randint(1, self._nodes.shards.there()))
        reply = self._nodes.ask(self._random.choice(self._nodes.ids), "REDRAFT", "MOVE", *words)
        return f"{words[0]} to shard {words[1]}: {reply!r}", reply if isinstance(reply, list) else []

    def _move_and_cancel(self) -> str:
        what, numbers = self._ask_to_move()
        self._wait(self._random.choice([0.0, 0.02, 0.1]))
        node = self._random.choice(self._nodes.ids)
        return f"{what}; cancelled: {[self._nodes.ask(node, 'REDRAFT', 'CANCEL', str(each)) for each in numbers]}"

    def _merge(self) -> str:
        node = self._random.choice(self._nodes.ids)
        owned = self._nodes.shards.owned(node)
        if len(owned) <= FEWEST_SHARDS:
            return self._split()
        shards = [str(each) for each in self._random.sample(sorted(owned), 2)]
        return f"shard {shards[1]} into {shards[0]}: {self._nodes.ask(node, 'REDRAFT', 'MERGE', *shards)!r}"

    def _rebalance(self) -> str:
        """Ask for the moves that `redraft rebalance` would, and wait for none."""
        node = self._random.choice(self._nodes.ids)
        steps = plan(self._nodes.shards.owned(node), {})
        said = [self._nodes.ask(node, "REDRAFT", "MOVE", format_slots(each.slots), str(each.to)) for each in steps]
        self._wait(self._random.choice([0.0, 0.02, 0.1]))
        return f"{said}; {self._kill([self._random.choice(self._nodes.ids)])}"

    def _move_and_kill(self) -> str:
        what = self._move()
        self._wait(self._random.choice([0.0, 0.02, 0.1]))
        return f"{what}; {self._kill([self._random.choice(self._nodes.ids)])}"

    def _split(self) -> str:
        there = self._nodes.shards.there()
        if there >= MAX_SHARDS:
            return self._move()
        shard = str(self._random.randint(1, there))
        reply = self._nodes.ask(self._random.choice(self._nodes.ids), "REDRAFT", "SPLIT", shard, "AGAIN")
        return f"shard {shard}: {reply!r}"

    # The network.

    def _part(self, part: set[int]) -> str:
        rest = set(self._nodes.ids) - part
        for one in sorted(part):
            for other in sorted(rest):
                self._cut_both(one, other)
        return f"{sorted(part)} | {sorted(rest)}"

    def _cut_both(self, one: int, other: int) -> None:
        self._nodes.network.cut(one, other)
        self._nodes.network.cut(other, one)

    def _bridge(self) -> str:
        middle, *rest = self._random.sample(self._nodes.ids, len(self._nodes.ids))
        half = len(rest) // 2
        for one in rest[:half]:
            for other in rest[half:]:
                self._cut_both(one, other)
        return f"{rest[:half]} - {middle} - {rest[half:]}"

    def _ring(self) -> str:
        order = self._random.sample(self._nodes.ids, len(self._nodes.ids))
        count = len(order)
        for position, node in enumerate(order):
            for distance in range(2, count - 1):
                self._nodes.network.cut(node, order[(position + distance) % count])
        return " - ".join(map(str, order))

    def _one_way(self, *, deaf: bool) -> str:
        node = self._random.choice([self._leader(), self._follower()])
        for other in self._nodes.ids:
            if other != node:
                self._nodes.network.cut(*((other, node) if deaf else (node, other)))
        return f"node {node} {'hears' if deaf else 'reaches'} nobody"

    def _flaky(self) -> str:
        loss, max_ms = self._random.choice([0.01, 0.05, 0.2]), self._random.choice([2, 20, 50])
        self._nodes.network.trouble(self._nodes.ids, loss, 0.0, max_ms)
        return f"{loss:.0%} lost, up to {max_ms} ms late"

    # Disks and clocks.

    def _slow_disk(self) -> str:
        node = self._random.choice(self._nodes.ids)
        self._nodes.set_fsync(node, str(SLOW_FSYNC_US))
        return f"node {node}"

    def _broken_disk(self) -> str:
        node = self._random.choice(self._nodes.ids)
        self._nodes.set_fsync(node, "EIO")
        return f"node {node} {self._end(node)}"

    def _full_disk(self) -> str:
        node = self._random.choice(self._nodes.ids)
        self._nodes.stop(node)
        try:
            disk = SmallDisk(self._nodes.data(node))
        except subprocess.CalledProcessError as error:
            raise RuntimeError(f"no small disk: {error.stderr!r}") from error
        self._small[node] = disk
        self._nodes.start(node)
        self._nodes.wait_until_it_follows(node)
        disk.fill()
        return f"node {node} {self._end(node)}"

    def _end(self, node: int) -> str:
        """How a node ends whose disk takes nothing any more."""
        status = self._nodes.wait_until_it_ends(node, STOP_SECONDS)
        return "goes on" if status is None else f"status {status}: {self._nodes.last_line(node)}"

    def _damage(self) -> str:
        """It is refused, and replaced; or it has not read the bits yet, and is killed and replaced."""
        node = self._follower()
        self._nodes.kill(node)
        where = damage(self._nodes.data(node), self._random)
        self._nodes.start(node)
        status = self._nodes.wait_until_it_ends_or_follows(node)
        line = self._nodes.last_line(node) if status is not None else "not read yet"
        if status not in (None, 1) or not line:
            self.members.findings.append(f"node {node} with damage at {where} ended with {status}: {line}")
        if status is None:
            self._nodes.kill(node)
        said = self.members.remove(node, ask=self._another(node))
        for _ in range(REMOVALS):
            if said == "OK":
                break
            self._wait(1.0)  # others have just come back, and are not linked yet
            said = self.members.remove(node, ask=self._another(node))
        self._nodes.retire(node)
        return f"node {node}, {where}: {line}; removed: {said}"

    def _wrong_by(self, node: int) -> float:
        wrong, seconds, until = self._wrong_clock
        return seconds if node == wrong and time.monotonic() < until else 0.0

    def _clock(self) -> str:
        """Most clocks are right at any time."""
        node = self._random.choice([self._leader(), self._follower()])
        if len(self._nodes.ids) < MANY and self._wrong_by(self._wrong_clock[0]):
            node = self._wrong_clock[0]
        jump = self._random.choice(CLOCK_JUMPS_SECONDS)
        self._nodes.set_clock(node, jump)
        return f"node {node} by {jump:+.0f} s"

    def _wrong_clock_for_long(self) -> str:
        before = self._wrong_clock[0]
        node = self._random.choice([self._leader(), self._follower()])
        seconds = self._random.choice(CLOCK_JUMPS_SECONDS)
        self._wrong_clock = (node, seconds, time.monotonic() + WRONG_CLOCK_SECONDS)
        for each in {before, node}.intersection(self._nodes.ids):
            self._nodes.set_clock(each, self._wrong_by(each))
        return f"node {node} by {seconds:+.0f} s"

    def _settings(self) -> str:
        node = self._random.choice(self._nodes.ids)
        words = settings.change(self._random)
        said = self._nodes.ask(node, "CONFIG", "SET", *words)
        if isinstance(said, ReplyError):
            self.members.findings.append(f"node {node} answers CONFIG SET {' '.join(words)} with {said}")
        return f"node {node}: {' '.join(words)}"

    # Members.

    def _island(self) -> str:
        """From Jepsen: an isolated node must not be able to shrink the cluster to itself."""
        leader = self._leader()
        others = [node for node in self._nodes.ids if node != leader]
        self._part({leader})
        with ThreadPoolExecutor() as pool:
            said = list(pool.map(lambda node: self.members.remove(node, ask=leader), others))
        for node, answer in zip(others, said, strict=True):
            if answer == "OK":
                self.members.findings.append(f"node {leader} was alone, and removed node {node}")
        return f"node {leader}: {', '.join(sorted({answer.split(' ', 1)[0] for answer in said}))}"

    def _remove(self) -> str:
        node = self._random.choice(self._nodes.ids)
        return f"node {node}: {self.members.remove(node, ask=self._random.choice(self._nodes.ids))}"

    def _remove_dead(self) -> str:
        node = self._random.choice(self._nodes.ids)
        self._nodes.kill(node)
        said = self.members.remove(node, ask=self._another(node))
        if said == "OK":
            self._nodes.retire(node)
        return f"node {node}: {said}"

    def _remove_cut(self) -> str:
        """It runs on with all its clients, and does not hear that it is a member no more before the cut is healed."""
        part = self._minority()
        node = part[0]
        shown = self._part(set(part))
        self._wait(1.0)
        said = self.members.remove(node, ask=self._another(*part))
        return f"{shown}: node {node}: {said}"

    def _join_cut(self) -> str:
        part = self._minority()
        shown = self._part(set(part))
        self._wait(1.0)
        rest = [node for node in self._nodes.ids if node not in part]
        node = self.members.join(to=self._random.choice(rest), wait=False)
        return f"{shown}: node {node}"

    def _replace(self) -> str:
        old = self._random.choice(self._nodes.ids)
        return self._replace_one(old)

    def _replace_one(self, old: int) -> str:
        new = self.members.join()
        said = self.members.replace(old, new, ask=self._another(old))
        self.members.reconcile()
        return f"node {old} by node {new}: {said}"

    def _roll(self) -> str:
        return "; ".join(self._replace_one(node) for node in list(self._nodes.ids))
