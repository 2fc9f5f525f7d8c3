"""The loads with which the programs in perf/ saturate a server."""

import dataclasses
import pathlib
import random
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator

import contest
import measure
from contest import Command

LIMITER = "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('expire',KEYS[1],60) end return n"
# About 80 µs of work.
THINK = "local t = 0 for i = 1, 5000 do t = t + i end return redis.call('incr', KEYS[1])"
VALUE = "v" * 100
DRAW = random.Random(1)


@dataclasses.dataclass(frozen=True)
class Row:
    name: str
    connections: int
    # Requests in a batch, which ends with a PING. None: one request without a PING, whose reply arrives in one piece.
    pipeline: int | None
    # Draws the commands of one request.
    request: Callable[[], list[Command]]


def key(prefix: str, among: int = 200_000) -> str:
    return f"{prefix}:{DRAW.randrange(among):06}"


def get() -> list[Command]:
    return [("GET", key("key"))]


def put() -> list[Command]:
    return [("SET", key("key"), VALUE)]


def mget() -> list[Command]:
    return [("MGET", *(key("key") for _ in range(10)))]


def limit() -> list[Command]:
    return [("EVAL", LIMITER, 1, key("rate"))]


def sort() -> list[Command]:
    return [("SORT_RO", key("list", 500), "LIMIT", 0, 1)]


ROWS = [
    Row("get", 32, 64, get),
    Row("set", 32, 64, put),
    Row("mget10", 32, 8, mget),
    Row("multi3", 32, 16, lambda: [("MULTI",), ("INCR", key("c")), *put(), ("SADD", key("t"), "m"), ("EXEC",)]),
    Row("zincrby", 32, 32, lambda: [("ZINCRBY", key("board", 500), 1, key("player", 1000))]),
    Row("limiter", 32, 16, limit),
    Row("sort", 32, 1, sort),
    Row("sort-pool-of-8", 8, 1, sort),
    Row("sort-one-pipeline", 1, 32, sort),
    Row("script-1-key", 32, 1, lambda: [("EVAL", THINK, 1, key("n"))]),
    Row("script-2-keys", 32, 1, lambda: [("EVAL", THINK, 2, key("n"), key("m"))]),
    Row("intersect", 32, 1, lambda: [("SINTERCARD", 2, key("set", 500), key("set", 500))]),
    Row("get-p1", 64, None, get),
    Row("set-p1", 64, None, put),
    Row("mget10-p1", 64, None, mget),
    Row("limiter-p1", 64, None, limit),
]


def values() -> Iterator[Command]:
    for i in range(200_000):
        yield "SET", f"key:{i:06}", VALUE
    for i in range(500):
        yield "RPUSH", f"list:{i:06}", *(DRAW.randrange(10**6) for _ in range(1000))
        yield "SADD", f"set:{i:06}", *(f"m{member}" for member in DRAW.sample(range(2000), 1000))


def build_client(folder: pathlib.Path) -> pathlib.Path:
    client = folder / "client"
    subprocess.run([shutil.which("cc") or sys.exit("no C compiler"), "-O2", "-o", client, measure.ROOT / "perf/load.c"], check=True)
    return client


def build_open_loop(folder: pathlib.Path) -> pathlib.Path:
    program = folder / "open_loop"
    subprocess.run(["rustc", "--edition", "2024", "-O", "-o", program, measure.ROOT / "perf/open_loop.rs"], check=True)
    return program


class Load:
    """A row's requests, in the file that the clients read."""

    def __init__(self, row: Row, client: pathlib.Path, batches_max: int | None = None) -> None:
        self.row, self.client, self.path = row, client, client.with_name(row.name)
        requests, last, self.end = (row.pipeline, b"PING\r\n", "+PONG\r\n") if row.pipeline else (1, b"", "\r\n")
        self.batches = min(batches_max or 20_000, 200_000 // requests)
        batches = [contest.encode(words for _ in range(requests) for words in row.request()) + last for _ in range(self.batches)]
        self.path.write_bytes(b"".join(len(batch).to_bytes(4, "little") + batch for batch in batches))
        self.bytes_per_request = sum(map(len, batches)) / self.batches / requests

    def argvs(self, port: int, connections: int, processes: int) -> Iterator[list[str]]:
        """The command lines of clients that divide these connections among them."""
        processes = min(processes, connections)
        for index in range(processes):
            own, first = len(range(index, connections, processes)), self.batches * index // processes
            yield [str(self.client), str(port), str(own), str(self.path), str(first), self.end]
