"""The traffic of applications, with its data, for perf/deployed, perf/everyday and perf/bound."""

import dataclasses
import json
from collections.abc import Callable, Iterable, Iterator

import contest
from contest import Command
from loads import DRAW, VALUE, Row, key, limit, put

# Like a job queue's script, it makes the name of the job's key itself.
ENQUEUE = """local id = redis.call('incr', KEYS[1]) % 1000 redis.call('hset', ARGV[1] .. id, 'data', ARGV[2])
redis.call('lpush', KEYS[2], id) redis.call('ltrim', KEYS[2], 0, 99) return id"""
TRANSFER = "redis.call('decrby', KEYS[1], ARGV[1]) return redis.call('incrby', KEYS[2], ARGV[1])"


@dataclasses.dataclass(frozen=True)
class Case:
    row: Row
    data: Callable[[], Iterable[Command]] = list
    spans_slots: bool = False
    # The peers lack its commands.
    has_search: bool = False


def strings() -> Iterator[Command]:
    return (("SET", f"key:{number:06}", VALUE) for number in range(200_000))


def full_cache() -> Iterator[Command]:
    yield from strings()
    yield "CONFIG", "SET", "maxmemory", "16mb", "maxmemory-policy", "allkeys-lru"


def queues() -> Iterator[Command]:
    return (("RPUSH", f"queue:{number:06}", *[VALUE] * 200) for number in range(200))


def documents() -> Iterator[Command]:
    yield contest.command("FT.CREATE shop ON JSON SCHEMA $.owner AS owner TAG $.price AS price NUMERIC")
    for number in range(20_000):
        yield "JSON.SET", f"doc:{number:06}", "$", json.dumps({"owner": f"o{number % 5000}", "price": number, "text": VALUE})


def use_popular(value: str = VALUE) -> list[Command]:
    name = f"key:{int(200_000 ** DRAW.random()) - 1:06}"
    return [("SET", name, value, "EX", 900) if DRAW.random() < 0.1 else ("GET", name)]


def move_and_back() -> list[Command]:
    names = [key("queue", 200), key("queue", 200)]
    return [("LMOVE", *names[::step], "LEFT", "RIGHT") for step in (1, -1)]


def enqueue(queue: str) -> list[Command]:
    return [("EVAL", ENQUEUE, 2, f"{queue}:id", f"{queue}:wait", f"{queue}:job:", VALUE)]


def push_and_pop() -> list[Command]:
    job = key("job", 20_000)
    queue = key("queue", 4)
    push: list[Command] = [("SADD", "queues", queue), ("HSET", job, "status", "queued", "data", VALUE), ("RPUSH", queue, job)]
    return [("MULTI",), *push, ("EXEC",), ("LPOP", queue)]


CASES = [
    Case(Row("set", 32, 64, put), strings),
    Case(Row("cache-skewed", 32, 32, use_popular), strings),
    Case(Row("cache-full", 32, 32, lambda: [("SET", key("key", 10**6), VALUE)]), full_cache),
    Case(Row("pages", 32, 4, lambda: [("GET", key("page", 5000))]), lambda: (("SET", f"page:{n:06}", "p" * 16_000) for n in range(5000))),
    Case(Row("mset5", 32, 12, lambda: [("MSET", *(word for _ in range(5) for word in (key("key"), VALUE)))]), strings, True),
    Case(Row("multi3", 32, 16, lambda: [("MULTI",), ("INCR", key("c")), *put(), ("SADD", key("t"), "m"), ("EXEC",)]), strings, True),
    Case(Row("lmove", 32, 16, move_and_back), queues, True),
    Case(Row("limiter", 32, 16, limit)),
    Case(Row("jobs", 32, 8, lambda: enqueue(key("jobs", 16))), spans_slots=True),
    Case(Row("jobs-tagged", 32, 8, lambda: enqueue("{" + key("jobs", 16) + "}"))),
    Case(Row("transfer", 32, 8, lambda: [("EVAL", TRANSFER, 2, key("account", 10_000), key("account", 10_000), 1)]), spans_slots=True),
    Case(Row("push-pop", 32, 8, push_and_pop), spans_slots=True),
    Case(Row("search", 32, 4, lambda: [("FT.SEARCH", "shop", f"@owner:{{o{DRAW.randrange(5000)}}}")]), documents, has_search=True),
]
