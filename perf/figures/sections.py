"""The list of the manual's measured sections. A section's name is that of its record, and of its region in a page."""

import dataclasses
import statistics
from collections.abc import Callable

from . import views
from .records import Record
from .table import Table, printed


@dataclasses.dataclass(frozen=True)
class Section:
    name: str
    # A program in perf/ and its arguments. `{name}` stands for a path that the user gives.
    command: str
    # An estimate for one run on two CPUs, until a record has the time.
    minutes: float
    # The columns or rows by whose geometric mean the runs are ranked.
    ranked_by: tuple[str, ...]
    tables: Callable[[Record], list[Table]] = printed
    # Words that `needs.is_met` knows.
    needs: str = "peers"

    @property
    def program(self) -> str:
        return self.command.split()[0]

    def score(self, record: Record) -> float:
        return statistics.geometric_mean(figure for table in self.tables(record) for figure in table.figures(self.ranked_by) if figure)


CORES = ("1 core", "2 cores", "8 cores")
MEAN = ("geometric mean",)
NUMPY = "python:numpy python:redis"
GRAPHS = f"{NUMPY} python:hnswlib python:usearch"
CROWDED = "deployed --seconds 1.5 --rounds 1 --only set,cache,pages,limiter,tagged --with"

SECTIONS = [
    Section("deployed", "deployed --seconds 1.5", 7, ("÷ best peer",), views.deployed, "peers cc"),
    Section("deployed-neighbour", f"{CROWDED} neighbour", 2, ("÷ best peer",), views.crowded, "peers cc"),
    Section("deployed-quota", f"{CROWDED} quota", 2, ("÷ best peer",), views.crowded, "peers cc root"),
    Section("everyday", "everyday", 4, MEAN, needs="peers cc rustc"),
    Section("deployed-bullmq", "deployed --bullmq 3000 --cores 8", 1, CORES, needs="peers target/node/bin/node"),
    Section("scaling", "scaling --cores 2 --seconds 1.2", 4, ("speed-up",), views.scaling, "cc"),
    Section("bound", "bound --seconds 1", 2, ("the slower",), views.bound, "cc"),
    Section("workloads", "workloads", 4, MEAN),
    Section("workloads-durable", "workloads --durable --cores 2", 4, ("÷ better peer",), views.some_workloads),
    Section("workloads-epoll", "workloads --epoll --cores 1", 3, ("÷ better peer",), views.some_workloads),
    Section("situations", "situations", 3, MEAN),
    Section("commands", "commands --cores 1 --rounds 1", 2, MEAN, views.commands),
    Section("memory", "memory", 12, CORES, views.memory, "peers redis-cli"),
    Section("cache", "cache --megabytes 128", 3, ("keys per resident MB",)),
    Section("large", "large", 8, ("kvcore-1",)),
    Section("durability-save-rename", "durability --part save,rename --rounds 1", 1, ("kvcore-1", "kvcore-2")),
    Section("replication-threads", "replication --part threads --rounds 1", 0.2, ("all threads",)),
    Section("search", "search --module {redisearch} --redis {redis-stack} --documents 100000", 6, ("ratio",), needs=""),
    Section("tls", "tls", 2, CORES, needs="peers openssl"),
    Section("connections", "connections --idle 19000", 0.5, ("io_uring", "epoll"), views.connections, "redis-benchmark"),
    Section("container", "container --megabytes 128", 2, ("node",), needs="root"),
    Section("container-tier", "container --part tier --megabytes 64", 2, ("node",), needs="root"),
    Section("failover", "failover --seconds 1", 5, ("seconds",), views.failover, "redis-server"),
    Section("failover-cost", "failover --down-after --seconds 12", 2, ("% of a CPU",), views.sentinel_cost, "redis-server"),
    Section("cluster-failover", "cluster --part failover --rounds 3", 2, ("seconds",), views.cluster_failover, "redis-server"),
    Section("cluster-reshard", "cluster --part reshard --rounds 1 --keys 200000", 1, ("seconds",), views.reshard, "redis-server redis-cli"),
    Section("stall", "stall --part hash,delete", 1, ("longest wait",), views.waits, ""),
    Section("stall-stream", "stall --part stream", 2, ("longest wait",), views.waits, "redis-benchmark"),
    Section("majority", "majority --percent 50", 3, ("leases ÷ async",), needs="redis-benchmark"),
    Section("failover-modes", "failover-modes", 4, ("without service, s",), needs="root peers ip iptables"),
    Section("json", "json --module redis={redisjson} --module valkey={valkey-json}", 4, MEAN),
    Section("filters-cpu", "filters --module {redisbloom} --part cpu", 2, MEAN),
    Section("time-series", "time-series --module {redistimeseries} --series {series}", 2, MEAN, views.time_series),
    Section("vector-sets-q8", "vector-sets {embeddings} --redis {redis}", 3, ("ratio",), views.vector_sets, NUMPY),
    Section(
        "vectors",
        "vectors {embeddings} --part peers,growth --only kvcore,hnswlib,usearch-bf16,usearch-i8",
        4,
        ("kvcore",),
        views.vectors,
        GRAPHS,
    ),
    Section("vectors-cores", "vectors {embeddings} --part cores,restart", 3, ("by the clock",), views.vectors_on_cores, GRAPHS),
    Section("tiering-memory-skewed", "tiering --part memory,skewed", 7, ("hits a second",), needs="root cc kvrocks memcached"),
    Section("tiering-uniform-latency", "tiering --part uniform,latency", 3, ("a second",), needs="cc fio"),
    Section("tiering-space", "tiering --part space --megabytes 32", 2, ("kvcore",), needs=""),
    Section("soak", "soak --with majority tiering compression archive", 61, ("last third",), views.soak, "openssl"),
]
