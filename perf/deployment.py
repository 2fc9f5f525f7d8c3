"""Servers as people deploy them, with an append-only file and a replica, for perf/deployed and perf/everyday."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence

import contest
import measure
from cases import ENQUEUE, TRANSFER
from contest import Command, Contestant
from loads import LIMITER, Load

FUNCTIONS = {ENQUEUE: "enqueue", LIMITER: "limit", TRANSFER: "transfer"}
LIBRARY = "#!lua name=rows\n" + "".join(f"redis.register_function('{name}', function(KEYS, ARGV) {body} end)\n" for body, name in FUNCTIONS.items())
# By variant: directives of all servers, directives of kvcore, and commands before the load.
DIRECTIVES = {"cluster": ["--cluster-enabled", "yes"], "events": ["--notify-keyspace-events", "KEA"], "always": ["--appendfsync", "always"]}
OWN_DIRECTIVES = {"epoll": ["--io-backend", "epoll"], "split": ["--merge-shards", "no"], "merged": ["--merge-shards", "yes"]}
# The neighbour starves the replica too, which a full cache would then drop.
OWN_DIRECTIVES["neighbour"] = ["--maxmemory-headroom", "64mb"]
SETUP: dict[str, Command] = {
    "restricted": ("ACL", "SETUSER", "default", "-debug", "resetkeys", "~[^!]*"),
    "functions": ("FUNCTION", "LOAD", LIBRARY),
    "cluster": ("CLUSTER", "ADDSLOTSRANGE", 0, 16383),
}
# The part of a measurement that does not count. Meanwhile the node spreads the connections and chooses its layout.
WARM_UP = 0.4


def drain(server: measure.Server) -> None:
    """Follows a server as a replica that drops the stream, until the server ends."""
    room = bytearray(1 << 20)
    acknowledged = 0.0
    with server.connect(None) as link, contextlib.suppress(OSError):
        link.sendall(b"PSYNC ? -1\r\n")
        while received := link.recv_into(room, len(room), socket.MSG_TRUNC):
            if time.monotonic() > acknowledged + 1:
                link.sendall(b"REPLCONF ACK 0\r\n")
                acknowledged = time.monotonic()
            if received < len(room):
                time.sleep(0.002)


@contextlib.contextmanager
def serving(one: Contestant, first_cpu: int | None, variants: Sequence[str], data: bytes) -> Iterator[measure.Server]:
    """A server with its data. Its cores are pinned to the CPUs from `first_cpu` on, unless that is None."""
    tables = [DIRECTIVES, OWN_DIRECTIVES] if one.cores else [DIRECTIVES]
    directives = [word for table in tables for name in variants for word in table.get(name, [])]
    patience = ["--repl-timeout", "600", "--shutdown-timeout", "0", "--cluster-port", str(measure.free_port())]
    with one.start([*contest.APPENDING, *contest.REPLICATING, *patience, *directives]) as server, contextlib.ExitStack() as stack:
        server.feed([contest.encode(SETUP[name] for name in variants if name in SETUP)])
        measure.wait("the cluster", lambda: "cluster" not in variants or b"cluster_state:ok" in server.command("CLUSTER", "INFO"))
        threading.Thread(target=drain, args=[server], daemon=True).start()
        measure.wait("the replica", lambda: b"state=online" in server.command("INFO", "replication"))
        server.feed([data])
        for number in range(20 * ("workers" in variants)):
            stack.enter_context(server.connect()).sendall(measure.resp("BLPOP", f"idle:{number}", 0))
        threads = {name: thread for thread, name, _ in server.threads()}
        if first_cpu is not None:
            for core in range(one.cores or 0):
                os.sched_setaffinity(threads[f"kvcore-{core}"], {contest.CPUS[(first_cpu + core) % len(contest.CPUS)]})
        yield server
        if b"state=online" not in server.command("INFO", "replication"):
            sys.exit(f"{server.kind} has dropped its replica")


@contextlib.contextmanager
def suspended(servers: Sequence[measure.Server]) -> Iterator[None]:
    """Keeps these servers off the CPUs. An I/O thread of Valkey spins even while it has no client."""
    try:
        for server in servers:
            server.process.send_signal(signal.SIGSTOP)
        yield
    finally:
        for server in servers:
            server.process.send_signal(signal.SIGCONT)


def take(servers: Sequence[measure.Server], is_single: bool, load: Load, seconds: float) -> dict[str, float]:
    """Measures these servers together. `is_single`: they have one thread in all."""

    def totals() -> tuple[float, ...]:
        received = sum(int(server.info("stats", "total_net_input_bytes")) for server in servers)
        return received / load.bytes_per_request, sum(server.cpu_seconds() for server in servers), time.monotonic()

    aside = ["taskset", "-c", contest.CLIENT_CPU] * is_single
    connections = max(1, load.row.connections // len(servers))
    clients = [subprocess.Popen(aside + argv) for server in servers for argv in load.argvs(server.port, connections, 1)]
    try:
        time.sleep(seconds * WARM_UP)
        before = totals()
        time.sleep(seconds * (1 - WARM_UP))
        requests, cpu, passed = (last - first for first, last in zip(before, totals()))
        if any(client.poll() is not None for client in clients):
            sys.exit(f"{load.row.name}: a client has ended")
        is_merged = servers[0].info("stats", "kvcore_shards_merged") == "1"
    finally:
        for client in clients:
            client.kill()
            client.wait()
    return {"per_second": round(requests / passed), "cpu_us": round(cpu * 1e6 / max(requests, 1), 3), "merged": is_merged}
