"""LMOVEM, which moves a block of elements between lists, and the parts that BLMOVEM shares with it.

The block is taken off the source as a whole, and then put on the destination, which may be the same list. It keeps its
order unless it moves one by one (OBO) between two left ends or two right ends.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from redraft.commands import errors, lists
from redraft.commands.command import PageGrowth, Reply
from redraft.commands.context import Context
from redraft.commands.grammar import bounded, choice
from redraft.commands.growth import RELOCATES
from redraft.commands.page_growth import removed_bytes
from redraft.commands.table import command
from redraft.commands.timeouts import timeout_ms
from redraft.errors import CommandError
from redraft.levels import REDIS_8_10
from redraft.resp.reply import NIL_ARRAY
from redraft.values.list import List
from redraft.values.paged.list import PagedList

TIMEOUT_AT = 5
"""The position of BLMOVEM's timeout."""
COMPLEXITY = "O(N) where N is the number of elements moved."
ENDS_SYNTAX = "source destination wherefrom=(LEFT|RIGHT) whereto=(LEFT|RIGHT)"
AMOUNT_SYNTAX = "how-many=[selector=(COUNT count|EXACTLY exactly:integer) ordering=(OBO|BULK)]"

_selector = choice(b"count", b"exactly")
_count = bounded(1, lists.COUNT_NOT_POSITIVE)
_ordering = choice(b"obo", b"bulk")


class BulkMove(NamedTuple):
    """A parsed LMOVEM or BLMOVEM."""

    source: bytes
    target: bytes
    from_left: bool
    to_left: bool
    timeout_ms: int
    min_count: int = 1
    """Nothing moves if the source has fewer elements."""
    max_count: int = 1
    reverses: bool = False

    @property
    def pop_name(self) -> bytes:
        """The command that takes the block off the source."""
        return b"LPOP" if self.from_left else b"RPOP"

    def arranged(self, popped: list[bytes]) -> list[bytes]:
        """Put popped elements, outermost first, into the order that they get in the destination."""
        return popped if self.from_left != self.reverses else popped[::-1]

    def push_call(self, block: list[bytes]) -> list[bytes]:
        """The command that puts `arranged` elements on the destination."""
        return [b"LPUSH", self.target, *block[::-1]] if self.to_left else [b"RPUSH", self.target, *block]


def parse_move(argv: list[bytes], context: Context | None = None) -> BulkMove:
    """Parse either command. With a `context`, the timeout is also checked against the time. Raises CommandError."""
    from_left, to_left = lists.move_ends(argv)
    blocks = argv[0].lower() == b"blmovem"
    move = BulkMove(argv[1], argv[2], from_left, to_left, timeout_ms(argv[TIMEOUT_AT], context) if blocks else 0)
    amount = argv[TIMEOUT_AT + blocks :]
    if not amount:
        return move
    if len(amount) != 3:
        raise CommandError(errors.SYNTAX)
    is_exact = _selector(amount[0]) == b"exactly"
    count = _count(amount[1])
    reverses = _ordering(amount[2]) == b"obo" and from_left == to_left
    return move._replace(min_count=count if is_exact else 1, max_count=count, reverses=reverses)


def execute(context: Context, move: BulkMove) -> list[bytes]:
    """Move the block and return it; it is empty if the source has too few elements. Raises WRONGTYPE."""
    source = context.collection(move.source, List)
    if source is None or source.size < move.min_count:
        return []
    target = context.collection(move.target, List)
    count = min(move.max_count, source.size)
    if move.source == move.target and count == source.size:  # popping would delete the key and its TTL
        block = source.slice(0, count)
        context.db.begin_change(move.source, source)
        if move.reverses:
            source.push(block, left=True)
            source.keep(0, count)
        return block[::-1] if move.reverses else block
    if isinstance(target, PagedList):  # an unreadable page must fail the command before the pop
        depth = count if move.source == move.target and move.from_left == move.to_left else 0
        target.get(depth if move.to_left else target.size - 1 - depth)
    block = move.arranged(lists.take(context, move.source, count, left=move.from_left))
    lists.push(context, move.target, block[::-1] if move.to_left else block, left=move.to_left)
    return block


def record(context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record a move as a push and a pop, in an order that never empties a list which is moved onto itself."""
    move = parse_move(argv)
    pop = move.pop_name, move.source, b"%d" % len(reply)
    if move.source == move.target and move.from_left == move.to_left:
        held = context.db.peek(move.source)
        assert isinstance(held, List)
        if len(reply) < held.size:
            context.add_effect(*pop)
            context.add_effect(*move.push_call(reply))
            return
        move = move._replace(to_left=not move.to_left)  # the block is the whole list, so either end will do
    context.add_effect(*move.push_call(reply))
    context.add_effect(*pop)


def _estimate_pages(context: Context, argv: list[bytes]) -> int:
    """The block is held twice: in the reply, and in the destination's new pages."""
    return 2 * removed_bytes(context, argv[1], parse_move(argv).max_count)


PAGE_GROWTH = PageGrowth(_estimate_pages)


@command(
    "LMOVEM", -5, "write denyoom", group="list", acl="list", since="8.10.0", keys=(1, 2, 1),
    access="RW access delete; RW insert", summary="Move several elements from an end of one list to an end of another",
    complexity=COMPLEXITY, syntax=f"{ENDS_SYNTAX} {AMOUNT_SYNTAX}", level=REDIS_8_10, events=lists.move_events,
    effect=record, growth=RELOCATES, page_growth=PAGE_GROWTH, traits="moves_elements",
)  # fmt: skip
def lmovem(context: Context, argv: list[bytes]) -> Any:
    return execute(context, parse_move(argv)) or NIL_ARRAY
