"""Malformed input with the header counts of a valid pipeline must be neither executed nor logged."""

from __future__ import annotations

import pytest

from redraft.resp.parser import Limits, RequestParser, pack_large
from redraft.resp.strict import ProtocolError, StrictParser
from support.fleet import RAFT_TICK_MS, Fleet, say

PING = pack_large([b"PING"])
SET_WITH_JUNK = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n+v\r\n?\r\n$1\r\nv\r\n*"
CHUNKS = {
    "a map as a command": PING + b"%1\r\n$1\r\na\r\n*0\r\n" + PING,
    "a header in the format of a verbatim string": b"*1\r\n=5\r\n$xx:a\r\n" + PING,
    "a header in place of a terminator": b"*1\r\n$0\r\n*x$0\r\n\r\n" + PING,
    "junk after a simple string": SET_WITH_JUNK,
    "junk after a wrong terminator": b"*2\r\n$1\r\naxx$1\r\nb\r\n?\r\n$1\r\nb\r\n*",
    "type bytes in valid arguments": 100 * pack_large([b"ECHO", b"+=(~>%|"]) + b"*",
}


@pytest.mark.parametrize("data", CHUNKS.values(), ids=CHUNKS)
def test_the_result_is_that_of_the_strict_parser(data: bytes) -> None:
    strict, wanted, error = StrictParser(1 << 20), [], None
    strict.feed(data)
    try:
        while (command := strict.next(True)) is not None:
            wanted.append(command)
    except ProtocolError as raised:
        error = raised
    parser = RequestParser(Limits())
    assert (parser.feed(data), str(parser.error)) == (wanted, str(error))
    assert parser.packed in (None, b"".join(map(pack_large, wanted)))


def test_junk_does_not_reach_the_log() -> None:
    fleet = Fleet()
    fleet.elect()
    (client := fleet[1].connect()).send(SET_WITH_JUNK)
    fleet[1].connect().ask("INCR counter")
    fleet.pass_time(3 * RAFT_TICK_MS)
    assert client.raw == b"-ERR Protocol error: expected '$', got '+'\r\n"
    assert say(fleet, fleet[2].connect(), "MGET k counter") == [[None, b"1"]]
