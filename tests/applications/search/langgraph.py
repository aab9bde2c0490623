"""A LangGraph run is stopped again and again, and resumes from its last checkpoint in a new connection."""

import sys
from contextlib import suppress
from typing import TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import END, START, StateGraph
from langgraph.store.redis import RedisStore

from applications import work

STEPS, STEPS_PER_RUN = 300 * work.SCALE, 10
CONFIG = {"configurable": {"thread_id": "order-7"}, "recursion_limit": 2 * STEPS}


class State(TypedDict):
    count: int


class StoppedError(Exception):
    """Stands for a crash of the application."""


def resume(done: list[int]) -> bool:
    """Run some further steps. Returns whether the graph has ended."""
    limit = len(done) + STEPS_PER_RUN

    def step(state: State) -> State:
        if len(done) == limit:
            raise StoppedError
        done.append(state["count"])
        store.put(("order",), "progress", {"count": state["count"]})
        return {"count": state["count"] + 1}

    builder = StateGraph(State).add_node(step).add_edge(START, "step")
    builder.add_conditional_edges("step", lambda state: END if state["count"] == STEPS else "step")
    with RedisSaver.from_conn_string(work.URL) as saver, RedisStore.from_conn_string(work.URL) as store:
        saver.setup()
        store.setup()
        with suppress(StoppedError):
            builder.compile(checkpointer=saver).invoke(None if done else {"count": 0}, CONFIG, durability="sync")
        if (items := [each.value for each in store.search(("order",))]) != [{"count": done[-1]}]:
            sys.exit(f"the store has {items} after step {done[-1]}")
    return len(done) < limit or done[-1] == STEPS - 1


def main() -> None:
    done: list[int] = []
    while not resume(done):
        if len(done) == 3 * STEPS_PER_RUN:
            work.announce()
    if done != list(range(STEPS)):
        sys.exit(f"steps were lost or repeated: {done}")
    print(f"{STEPS} steps ran once each, with {STEPS // STEPS_PER_RUN - 1} resumptions")
