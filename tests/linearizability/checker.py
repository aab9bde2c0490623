"""The Wing and Gong linearizability search, as refined by Lowe and porcupine.

A history is linearizable if each operation can be placed at one instant between its call and return so that the results
match a sequential run. The search applies to the model any operation called before the earliest remaining return, and
backtracks if none fits. Each (operation set, state) pair is visited once (Lowe, "Testing for linearizability", section
4). Keys are checked separately, since linearizability is local (Herlihy and Wing, theorem 1).

An operation with unknown outcome returns at infinity with any result, so placing it last equals omitting it. The search
uses one only if nothing else fits, and ends once all others are placed. Operations known to have failed are not in the
history.

Optimizations:

* An operation that changes nothing (a read, a failed SET NX) is placed as soon as it fits and is not a backtracking
  point: any valid order stays valid with it first.
* The set of placed operations is a prefix length plus a bit set bounded by the number of clients, so its size does not
  grow with the history.
* Identical operations with unknown outcome are placed in call order. A state reached with some of them is not revisited
  with a superset, which would leave fewer choices. One that does not affect the next operation is postponed.

Calls and returns form a doubly linked list, so removal and reinsertion are O(1).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, NamedTuple, Protocol

from linearizability.history import NEVER_NS, Operation

MAX_STEPS = 5_000_000
"""Search limit, beyond which a history is undecided."""
SHOWN = 20
"""Number of operations reported from the longest linearizable prefix."""


class Model(Protocol):
    """The sequential specification of one key."""

    def initial(self) -> Hashable:
        """The initial state."""

    def step(self, state: Hashable, operation: Operation) -> tuple[bool, Hashable]:
        """Return whether the operation's result is valid in `state`, and the next state."""

    def changes(self, operation: Operation) -> bool:
        """Whether the operation, given its result, may have changed the state."""


class Violation(NamedTuple):
    """A key whose history is not linearizable."""

    key: str
    longest: list[Operation]
    """The tail of the longest linearizable prefix."""
    stuck: list[Operation]
    """The candidates for the next operation, none of which is valid."""

    def show(self, context: int = 12) -> str:
        """Return a human-readable description."""
        lines = [f"{self.key}: no order of the operations explains their results; the last that go together:"]
        lines += [f"  {operation.show()}" for operation in self.longest[-context:]]
        lines += ["then none of these can be next, and the first to return must:"]
        lines += [f"  {operation.show()}" for operation in self.stuck[:context]]
        return "\n".join(lines)


class UndecidedError(Exception):
    """The search took too long."""


class _Node:
    """A call or a return of an operation whose outcome is known."""

    __slots__ = ("match", "next", "number", "operation", "previous")

    def __init__(self, number: int, operation: Operation | None) -> None:
        self.number = number
        self.operation = operation
        self.match: _Node | None = None
        """The matching return of a call; None for a return."""
        self.previous: _Node = self
        self.next: _Node | None = None


def _linked(operations: list[Operation]) -> _Node:
    """Link calls and returns in time order, calls first on ties, and return the head."""
    events = [(each.call_ns, 0, number) for number, each in enumerate(operations)]
    events += [(each.return_ns, 1, number) for number, each in enumerate(operations)]
    head = last = _Node(-1, None)
    calls: dict[int, _Node] = {}
    for _, is_return, number in sorted(events):
        node = _Node(number, operations[number])
        node.previous, last.next = last, node
        last = node
        if is_return:
            calls[number].match = node
        else:
            calls[number] = node
    return head


def _lift(call: _Node) -> None:
    for node in (call, call.match):
        assert node is not None
        node.previous.next = node.next
        if node.next is not None:
            node.next.previous = node.previous


def _put_back(call: _Node) -> None:
    for node in (call.match, call):
        assert node is not None
        node.previous.next = node
        if node.next is not None:
            node.next.previous = node


class _Taken(NamedTuple):
    """A search step, with the state needed to undo it."""

    node: _Node | None
    """None for an operation of unknown outcome."""
    unknown: int
    operation: Operation
    forced: bool
    """Whether the step is forced, and so not a backtracking point."""
    state: Hashable
    base: int
    beyond: int
    chosen: int


class _Search:
    """The search state for one key."""

    def __init__(self, model: Model, operations: list[Operation]) -> None:
        self._model = model
        self._operations = operations
        ordered = sorted(operations, key=lambda each: each.call_ns)
        self._head = _linked([each for each in ordered if each.return_ns != NEVER_NS])
        self._unknown = [each for each in ordered if each.return_ns == NEVER_NS and model.changes(each)]
        self._earlier_alike = _earlier_alike(self._unknown)
        self._state = model.initial()
        self._base = 0
        """All completed operations with lower numbers are linearized."""
        self._beyond = 0
        """Bit set of the linearized operations beyond that prefix."""
        self._chosen = 0
        """Bit set of the linearized operations with unknown outcome."""
        self._taken: list[_Taken] = []
        self._seen: dict[tuple[int, int, Hashable], list[int]] = {}
        """The visited states, each with the sets of unknown-outcome operations used to reach it."""
        self._steps = 0

    def run(self) -> Violation | None:
        """Run the search. Raises UndecidedError."""
        head = self._head
        longest, length, stuck = [], -1, []
        node, unknown = head.next, 0
        self._take_reads()
        node = head.next
        while head.next is not None:
            if self._advance(node, unknown):
                self._take_reads()
                node, unknown = head.next, 0
                continue
            if len(self._taken) > length:
                length = len(self._taken)
                longest = [each.operation for each in self._taken[-SHOWN:]]
                stuck = [each.operation for each in self._open() if each.operation is not None]
            back = self._take_back()
            if back is None:
                return Violation(self._operations[0].key, longest, stuck)
            node, unknown = (back.node.next, 0) if back.node is not None else (None, back.unknown + 1)
        return None

    def _open(self) -> Iterator[_Node]:
        """The calls that precede the earliest remaining return."""
        node = self._head.next
        while node is not None and node.match is not None:
            yield node
            node = node.next

    def _take_reads(self) -> None:
        """Linearize all read-only operations that are valid now."""
        node = self._head.next
        while node is not None and node.match is not None:
            assert node.operation is not None
            if not self._model.changes(node.operation) and self._fits(node.operation)[0]:
                self._take(node, -1, node.operation, self._state, forced=True)
                node = node.previous.next
            else:
                node = node.next

    def _fits(self, operation: Operation) -> tuple[bool, Hashable]:
        self._steps += 1
        if self._steps > MAX_STEPS:
            raise UndecidedError(f"{operation.key}: {len(self._operations)} operations, undecided")
        return self._model.step(self._state, operation)

    def _advance(self, node: _Node | None, unknown: int) -> bool:
        """Linearize the next valid operation from the given positions, preferring those with known outcome."""
        while node is not None and node.match is not None:
            operation = node.operation
            assert operation is not None
            if self._model.changes(operation):
                fits, after = self._fits(operation)
                if fits and not self._came_too_early(operation, -1, after) and self._take(node, -1, operation, after):
                    return True
            node = node.next
        first_return = next((each for each in self._returns()), None)
        for number in range(unknown, len(self._unknown)):
            operation = self._unknown[number]
            if first_return is None or operation.call_ns > first_return.return_ns:
                break
            earlier = self._earlier_alike[number]
            if self._chosen >> number & 1 or (earlier >= 0 and not self._chosen >> earlier & 1):
                continue
            _, after = self._fits(operation)
            if after == self._state or self._came_too_early(operation, number, after):
                continue
            if self._take(None, number, operation, after):
                return True
        return False

    def _came_too_early(self, operation: Operation, unknown: int, after: Hashable) -> bool:
        """Whether the last unknown-outcome step could equally follow this operation or be omitted."""
        last = self._taken[-1] if self._taken else None
        if last is None or last.node is not None:
            return False
        fits, without = self._model.step(last.state, operation)
        if not fits:
            return False
        return after == without or (unknown < last.unknown and after == self._model.step(without, last.operation)[1])

    def _returns(self) -> Iterator[Operation]:
        node = self._head.next
        while node is not None:
            if node.match is None:
                assert node.operation is not None
                yield node.operation
            node = node.next

    def _take(
        self, node: _Node | None, unknown: int, operation: Operation, after: Any, *, forced: bool = False
    ) -> bool:
        """Linearize an operation if that reaches an unvisited state."""
        base, beyond, chosen = self._base, self._beyond, self._chosen
        if node is None:
            chosen |= 1 << unknown
        else:
            beyond |= 1 << (node.number - base)
            while beyond & 1:
                base += 1
                beyond >>= 1
        if not forced:
            been = self._seen.setdefault((base, beyond, after), [])
            if any(earlier & chosen == earlier for earlier in been):
                return False
            been.append(chosen)
        self._taken.append(
            _Taken(node, unknown, operation, forced, self._state, self._base, self._beyond, self._chosen)
        )
        self._base, self._beyond, self._chosen, self._state = base, beyond, chosen, after
        if node is not None:
            _lift(node)
        return True

    def _take_back(self) -> _Taken | None:
        """Backtrack to the last choice."""
        while self._taken:
            last = self._taken.pop()
            self._state, self._base, self._beyond, self._chosen = last.state, last.base, last.beyond, last.chosen
            if last.node is not None:
                _put_back(last.node)
            if not last.forced:
                return last
        return None


def _earlier_alike(operations: list[Operation]) -> list[int]:
    """Return the index of each operation's closest predecessor with the same action, or -1."""
    last: dict[Any, int] = {}
    found = []
    for number, operation in enumerate(operations):
        found.append(last.get(operation.action, -1))
        last[operation.action] = number
    return found


def check_key(model: Model, operations: list[Operation]) -> Violation | None:
    """Check one key's history. Raises UndecidedError."""
    return _Search(model, operations).run()


def check(model_of: Callable[[str], Model], history: Iterable[Operation]) -> list[Violation]:
    """Check each key separately and return the violations. Raises UndecidedError."""
    by_key: dict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    found = [check_key(model_of(key), operations) for key, operations in sorted(by_key.items())]
    return [violation for violation in found if violation is not None]
