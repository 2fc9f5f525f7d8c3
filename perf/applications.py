"""Runs real applications against a server, and records what they send. `tests/run install` fetches all but Sidekiq."""

import contextlib
import os
import shutil
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from typing import IO

import measure
from contest import Command

PYTHON = str(measure.ROOT / "target/python/bin/python")
NODE = str(measure.ROOT / "target/node/bin/node")
# The port follows the first two words.
PROGRAMS = {
    "bullmq": [NODE, "perf/bullmq.js", "1000"],
    "rq-and-celery": [PYTHON, "tests/python/queues.py"],
    "langgraph": [PYTHON, "tests/python/checkpoints.py"],
}
if shutil.which("sidekiq"):
    PROGRAMS["sidekiq"] = ["ruby", "perf/sidekiq.rb", "1000"]
# They concern a connection that a replay does not have.
LEFT_OUT = {b"CLIENT", b"HELLO", b"PING", b"QUIT", b"SUBSCRIBE", b"PSUBSCRIBE", b"UNSUBSCRIBE", b"PUNSUBSCRIBE"}
BLOCKING = {b"BLPOP", b"BRPOP", b"BLMOVE", b"BRPOPLPUSH", b"BZPOPMIN", b"XREAD"}


def run(argv: list[str], port: int) -> None:
    environment = os.environ | {"NODE_PATH": str(measure.ROOT / "target/node/node_modules")}
    subprocess.run([*argv[:2], str(port), *argv[2:]], cwd=measure.ROOT, env=environment, check=True, capture_output=True)


def commands(stream: IO[bytes]) -> Iterator[tuple[bytes, ...]]:
    while head := stream.readline():
        yield tuple(stream.read(int(stream.readline()[1:]) + 2)[:-2] for _ in range(int(head[1:])))


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
        target.shutdown(socket.SHUT_RDWR)


def record(name: str, server: measure.Server) -> list[list[Command]]:
    """The commands and transactions of all connections, for one connection to repeat in a cycle. None of them blocks."""
    requests: list[list[Command]] = [[("FLUSHALL",)]]

    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            select: Command = ("SELECT", 0)
            block: list[Command] = []
            self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with server.connect(None) as upstream, contextlib.suppress(OSError):
                threading.Thread(target=copy, args=[upstream, self.request], daemon=True).start()
                for words in commands(self.request.makefile("rb")):
                    verb = words[0].upper()
                    if verb == b"SELECT":
                        select = words
                    elif verb == b"EXEC":
                        requests.append([select, *block, words])
                        block = []
                    elif block or verb == b"MULTI":
                        block.append(words)
                    elif verb not in LEFT_OUT:
                        requests.append([select, ("MULTI",), words, ("EXEC",)] if verb in BLOCKING else [select, words])
                    upstream.sendall(measure.resp(*words))
                upstream.shutdown(socket.SHUT_RDWR)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as relay:
        relay.daemon_threads = True
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        try:
            run(PROGRAMS[name], relay.server_address[1])
        finally:
            relay.shutdown()
    return requests
