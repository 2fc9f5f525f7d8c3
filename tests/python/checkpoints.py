"""A LangGraph graph with the Redis checkpointer: it is interrupted, resumed by another saver, forked from its history, and deleted."""

import operator
import sys
from typing import Annotated, TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt

URL = f"redis://127.0.0.1:{sys.argv[1]}"


class State(TypedDict):
    steps: Annotated[list[str], operator.add]


builder = StateGraph(State)
builder.add_sequence([("draft", lambda _: {"steps": ["draft"]}), ("review", lambda _: {"steps": [interrupt("Send it?")]})])
builder.add_edge(START, "draft")
first, second = ({"configurable": {"thread_id": name}} for name in ("user-1", "user-2"))

with RedisSaver.from_conn_string(URL) as saver:
    saver.setup()
    for thread in (first, second):
        assert builder.compile(checkpointer=saver).invoke({"steps": ["ask"]}, thread)["__interrupt__"][0].value == "Send it?"

with RedisSaver.from_conn_string(URL) as saver:
    saver.setup()
    graph = builder.compile(checkpointer=saver)
    assert graph.invoke(Command(resume="sent"), first) == {"steps": ["ask", "draft", "sent"]}
    history = list(graph.get_state_history(first))
    assert [state.next for state in history] == [(), ("review",), ("draft",), (START,)]
    assert len(list(saver.list(None, filter={"source": "input"}))) == 2
    fork = graph.update_state(history[2].config, {"steps": ["again"]})
    assert graph.invoke(None, fork)["steps"] == ["ask", "again", "draft"]
    saver.delete_thread("user-1")
    assert not list(saver.list(first)) and graph.get_state(second).next == ("review",)

with RedisStore.from_conn_string(URL) as store:
    store.setup()
    for user, drink in [("ann", "tea"), ("bob", "tea"), ("ann", "coffee")]:
        store.put(("users", user), "likes", {"drink": drink})
    assert store.get(("users", "ann"), "likes").value == {"drink": "coffee"}
    assert [item.namespace for item in store.search(("users",), filter={"drink": "tea"})] == [("users", "bob")]
