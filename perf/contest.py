"""What the programs share that compare kvcore with today's servers: their options, the contestants, the load, and the table of ratios.

The peers are Redis 8.8 and Valkey 9.1 from target/later (tests/tools/later/prepare installs them), unless --peer names others.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import random
import shutil
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import measure

CPUS = sorted(os.sched_getaffinity(0))
SERVER_CPU, CLIENT_CPU = str(CPUS[0]), str(CPUS[-1])
LATER = measure.ROOT / "target" / "later"
PEERS = [f"redis={LATER}/redis-8.8/bin/redis-server", f"valkey={LATER}/valkey-9.1/bin/redis-server"]
# Options of a server with an append-only file, and of one with a replica.
APPENDING = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]
REPLICATING = ["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0"]
# valkey-benchmark puts a random number of 12 digits in its place.
RANDOM = "__rand_int__"
WORDS = """account basket blue city customer delivery discount green invoice large medium order paid pending product red
    returned review shipped small store street total warehouse""".split()

Command = tuple[object, ...]
# The figures of all rounds, by the contestant's label.
Samples = dict[str, list[float]]


@dataclasses.dataclass(frozen=True)
class Workload:
    name: str
    requests: int
    # A command, or options of the load generator.
    words: tuple[str, ...]
    pipeline: int = 1
    connections: int = 50
    is_memtier: bool = False

    def argv(self, benchmark: str, port: int) -> list[str]:
        if self.is_memtier:
            each = self.requests // self.connections
            shape = f"-p {port} -t 1 -c {self.connections} -n {each} --pipeline {self.pipeline} --hide-histogram"
            return ["memtier_benchmark", "-s", "127.0.0.1", *shape.split()]
        shape = f"-p {port} -q -r 100000 -c {self.connections} -P {self.pipeline} -n {self.requests}"
        return [benchmark, *shape.split(), *self.words]


def command(line: str) -> tuple[str, ...]:
    """The words of a line in which # is a random number."""
    return tuple(line.replace("#", RANDOM).split())


def order(draw: random.Random, number: int) -> str:
    """An order as a web application caches it: about 700 bytes of JSON."""
    uuid, status = f"{draw.getrandbits(128):032x}", draw.choice(WORDS)
    created = f"2026-{draw.randint(1, 12):02}-{draw.randint(1, 28):02}T{draw.randint(0, 23):02}:{draw.randint(0, 59):02}:00Z"
    customer = dict(id=draw.randrange(10**7), email=f"user{draw.randrange(10**7)}@example.com", locale="en_GB", verified=draw.random() < 0.8)
    items = [
        dict(
            sku=f"SKU-{draw.randrange(10**6):06}",
            title=" ".join(draw.choices(WORDS, k=3)),
            quantity=draw.randint(1, 5),
            unit_price=draw.randrange(100, 20000) / 100,
            currency="EUR",
        )
        for _ in range(draw.randint(2, 6))
    ]
    return json.dumps(dict(id=number, uuid=uuid, status=status, created_at=created, customer=customer, items=items))


def encode(commands: Iterable[Command]) -> bytes:
    return b"".join(measure.resp(*words) for words in commands)


@dataclasses.dataclass(frozen=True)
class Contestant:
    label: str
    program: str
    # None for a peer.
    cores: int | None = None
    options: tuple[str, ...] = ()

    def start(self, options: Sequence[str] = (), cpus: str | None = None, files: str | None = None) -> measure.Server:
        cores = ["--cores", str(self.cores)] if self.cores else []
        return measure.Server(self.label, self.program, [*cores, *self.options, *options], cpus, files)

    def start_aside(self, options: Sequence[str] = (), files: str | None = None) -> measure.Server:
        """A server with one core gets a CPU on which the load generator does not run."""
        return self.start(options, SERVER_CPU if self.cores in (None, 1) else None, files)

    @contextlib.contextmanager
    def with_replica(self, options: Sequence[str] = ()) -> Iterator[measure.Server]:
        """A primary. Its replica has one core, on the load generator's CPU."""
        small = dataclasses.replace(self, cores=self.cores and 1)
        with self.start_aside([*REPLICATING, *options]) as primary, small.start(cpus=CLIENT_CPU) as replica:
            follow(replica, primary)
            yield primary


def follow(replica: measure.Server, primary: measure.Server) -> None:
    replica.command("REPLICAOF", "127.0.0.1", primary.port)
    measure.wait(f"the replica of {primary.kind}", lambda: replica.info("replication", "master_link_status") == "up")


def catch_up(replica: measure.Server, primary: measure.Server) -> None:
    def is_level() -> bool:
        return replica.info("replication", "slave_repl_offset") == primary.info("replication", "master_repl_offset")

    measure.wait(f"{replica.kind} to apply its primary's stream", is_level)


def check_nothing_was_refused(server: measure.Server) -> None:
    if b"errorstat_" in (errors := server.command("INFO", "errorstats")):
        sys.exit(f"{server.kind} has refused requests: {' '.join(errors.decode().split()[3:])}")


def run(workload: Workload, benchmark: str, server: measure.Server) -> float:
    """Runs a workload once. Returns the server's CPU per request in microseconds."""
    before = server.cpu_seconds()
    done = subprocess.run(
        ["taskset", "-c", CLIENT_CPU, *workload.argv(benchmark, server.port)], check=False, capture_output=True, text=True, timeout=600
    )
    if done.returncode:
        sys.exit(f"{workload.name} on {server.kind}: {(done.stdout + done.stderr)[-500:]}")
    return (server.cpu_seconds() - before) / workload.requests * 1e6


def in_turns(servers: Sequence[measure.Server], take: Callable[[measure.Server], float], rounds: int) -> Samples:
    """Takes a figure of each server in every round, so that a slow moment of the machine hits them all."""
    samples: Samples = {server.kind: [] for server in servers}
    for _ in range(rounds):
        for server in servers:
            samples[server.kind].append(take(server))
    return samples


@contextlib.contextmanager
def new_cgroup(controller: str, name: str, limits: tuple[tuple[str, object], tuple[str, object]]) -> Iterator[pathlib.Path]:
    """`limits`: a file and its content, for version 1 of cgroups and for version 2."""
    lines = (line.split(":", 2) for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
    own = {one: path for _, controllers, path in lines for one in controllers.split(",")}
    group = pathlib.Path("/sys/fs/cgroup", controller + own[controller] if controller in own else "", f"kvcore-{name}-{os.getpid()}")
    file, limit = limits[controller not in own]
    group.mkdir()
    try:
        (group / file).write_text(str(limit))
        yield group
    finally:
        group.rmdir()


def cgroup(name: str, limit: int) -> contextlib.AbstractContextManager[pathlib.Path]:
    return new_cgroup("memory", name, (("memory.limit_in_bytes", limit), ("memory.max", limit)))


@contextlib.contextmanager
def cpu_quota(pids: Sequence[int], cpus: float) -> Iterator[None]:
    """Limits these processes together, in periods of 100 ms, as Kubernetes does."""
    micros = round(cpus * 100_000)
    with new_cgroup("cpu", "quota", (("cpu.cfs_quota_us", micros), ("cpu.max", micros))) as group:
        try:
            for pid in pids:
                (group / "cgroup.procs").write_text(str(pid))
            yield
        finally:
            for pid in pids:
                (group.parent / "cgroup.procs").write_text(str(pid))


def entering(group: pathlib.Path) -> list[str]:
    """The words that start the command line behind them in a cgroup."""
    return ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(group)]


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def numbers(text: str) -> list[int]:
    return sorted({positive(word) for word in text.split(",")})


def chosen(names: Iterable[str], only: str) -> list[str]:
    """The names that contain one of the words of --only."""
    known = list(names)
    found = [name for name in known if any(word in name.lower() for word in only.lower().split(","))]
    return found or sys.exit(f"no row has {only} in its name: {json.dumps(known)}")


def parser(description: str | None, cores: str | None, rounds: int | None = 3) -> argparse.ArgumentParser:
    """The common options, with these defaults. A program without `cores` or `rounds` lacks that option."""
    made = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    made.add_argument("--kvcore", metavar="PATH", help="default: target/release/kvcore")
    made.add_argument("--peer", action="append", metavar="LABEL=PATH", help="default: Redis 8.8 and Valkey 9.1 in target/later")
    made.add_argument("--benchmark", metavar="PATH", help="valkey-benchmark 9 or later; default: in target/later, or on the PATH")
    if cores:
        made.add_argument("--cores", type=numbers, default=cores, metavar="N,...", help="default: %(default)s")
    if rounds:
        made.add_argument("--rounds", type=positive, default=rounds, help="default: %(default)s")
    return made


def find_benchmark(options: argparse.Namespace) -> str:
    found = shutil.which(options.benchmark or f"{LATER}/valkey-9.1/bin/valkey-benchmark")
    found = found or shutil.which(options.benchmark or "valkey-benchmark")
    return found or sys.exit("no valkey-benchmark: run tests/tools/later/prepare, or name that of Valkey 9 with --benchmark")


def peers(options: argparse.Namespace) -> list[Contestant]:
    found = []
    for peer in options.peer or PEERS:
        label, _, path = peer.partition("=")
        program = shutil.which(path) or sys.exit(f"no program in {peer}: run tests/tools/later/prepare, or give --peer LABEL=PATH")
        found.append(Contestant(label, os.path.abspath(program)))
    return found


def own(options: argparse.Namespace, cores: Iterable[int], directives: Sequence[str] = ()) -> list[Contestant]:
    program = measure.find_kvcore(options.kvcore)
    return [Contestant(f"kvcore-{count}", program, count, tuple(directives)) for count in cores]


class Ratios:
    """A table whose rows have the better peer's figure, and kvcore's ratio to it for each number of cores. Lower is better."""

    def __init__(self, title: str, unit: str, names: Iterable[str], contestants: Sequence[Contestant]) -> None:
        self.peers = [one for one in contestants if not one.cores]
        self.ratios: Samples = {one.label: [] for one in contestants if one.cores}
        self.samples: dict[str, Samples] = {}
        headings = [f"{one.cores} core{'s' * (one.cores != 1)}" for one in contestants if one.cores]
        title = f"{title}; for kvcore, the ratio to the better peer"
        self.table = measure.Table(title, "", [*names, "geometric mean"], "better peer", f"{unit:>9}", *headings)

    def row(self, name: str, samples: Mapping[str, Sequence[float]]) -> None:
        best, peer = min((statistics.median(samples[one.label]), one.label) for one in self.peers)
        for label, column in self.ratios.items():
            column.append(statistics.median(samples[label]) / best if best else float("nan"))
        self.samples[name] = {label: [round(figure, 4) for figure in figures] for label, figures in samples.items()}
        self.table.row(name, peer, float(best) if best < 1000 else round(best), *(column[-1] for column in self.ratios.values()))

    def record(self) -> dict[str, object]:
        return {"peers": {one.label: measure.output_of(one.program, "--version") for one in self.peers}, "samples": self.samples}

    def sum_up(self) -> dict[str, object]:
        """Prints the mean and the worst ratio. Returns the record with both."""
        means = {label: statistics.geometric_mean(column) for label, column in self.ratios.items()}
        worst = {label: max(column) for label, column in self.ratios.items()}
        self.table.row("geometric mean", "", "", *means.values())
        self.table.row("worst row", "", "", *worst.values())
        return self.record() | {"geometric_mean": means, "worst": worst}


def side_by_side(title: str, rounds: Sequence[Mapping[str, Mapping[str, float]]]) -> dict[str, Samples]:
    """Prints the medians of rounds that have named figures for each contestant. Returns the samples by the figure's name."""
    labels = list(rounds[0])
    samples = {name: {label: [round(one[label][name], 4) for one in rounds] for label in labels} for name in rounds[0][labels[0]]}
    table = measure.Table(title, "", samples, *(f"{label:>10}" for label in labels))
    for name, found in samples.items():
        table.row(name, *(type(figures[0])(statistics.median(figures)) for figures in found.values()))
    return samples


def run_parts(name: str, made: argparse.ArgumentParser, parts: Sequence[Callable[[argparse.Namespace], object]]) -> None:
    """Adds --part, and runs the parts. A run of some of them has their names in that of its record."""
    by_name = {part.__name__: part for part in parts}
    made.add_argument("--part", metavar=",".join(by_name))
    options = made.parse_args()
    names = options.part.split(",") if options.part else list(by_name)
    if unknown := set(names) - set(by_name):
        made.error(f"there is no part {', '.join(unknown)}")
    results = {part: by_name[part](options) for part in names}
    measure.keep("-".join([name, *names]) if options.part else name, results, is_dated=False)
