"""Three nodes and three Sentinels on loopback, each with a folder that has its kvcore.conf, and their archiver."""

import contextlib
import os
import re
import socket
import subprocess
import tempfile
import time
from datetime import datetime
from pathlib import Path

import redis

NODES = ["node0", "node1", "node2"]
SENTINELS = ["sentinel0", "sentinel1", "sentinel2"]
PASSWORD = "secret"


def until(what, condition):
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with contextlib.suppress(redis.ConnectionError):
            if condition():
                return
        time.sleep(0.05)
    assert condition(), f"waited in vain: {what}"


class Group(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="kvcore-upgrade-"))).resolve()
        self.ports = {name: self.reserve_port() for name in NODES + SENTINELS}
        self.archive = self.folder / "archive"
        self.archive_url = self.archive.as_uri()
        self.processes = {}
        self.push(self.end)

    def reserve_port(self):
        """The bound socket keeps other tests off the port. It does not listen, so a server can."""
        holder = self.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return holder.getsockname()[1]

    def end(self, failure, *_):
        for name, process in self.processes.items():
            process.kill()
            process.wait()
            if failure:
                print(f"--- {name}\n{(self.folder / f'{name}.log').read_text()[-2000:]}")

    def start(self, name, program):
        argv = [Path(program).resolve(), "kvcore.conf", *["--sentinel"] * (name in SENTINELS)]
        with open(self.folder / f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(argv, cwd=self.folder / name, stdout=log, stderr=log)
        until(f"{name} answers", lambda: self.processes[name].poll() is not None or self.call(name, "PING"))
        assert self.processes[name].poll() is None, f"{name} has refused to start"

    def start_archiver(self, program):
        sentinels = [f"127.0.0.1:{self.ports[name]}" for name in SENTINELS]
        argv = [program, "--archive", self.archive_url, "--group", "shop", "--from", *sentinels]
        with open(self.folder / "archiver.log", "a") as log:
            self.processes["archiver"] = subprocess.Popen(argv, env=os.environ | {"REDISCLI_AUTH": PASSWORD}, stdout=log, stderr=log)

    def stop(self, name):
        self.processes[name].terminate()
        assert self.processes[name].wait(120) == 0

    def call(self, name, *commands, user="default"):
        """Sends commands on one connection, and returns the last reply. A command is a list of words, or a line."""
        login = {"username": user, "password": PASSWORD} if name in NODES else {}
        connection = redis.Connection(host="127.0.0.1", port=self.ports[name], protocol=2, decode_responses=True, socket_timeout=120, **login)
        try:
            for command in commands:
                connection.send_command(*(command.split() if isinstance(command, str) else command))
                reply = connection.read_response()
            return reply
        finally:
            connection.disconnect()

    def view(self, sentinel):
        fields = self.call(sentinel, "SENTINEL MASTER shop")
        return dict(zip(fields[::2], fields[1::2]))

    def wait_for_replicas(self, primary):
        for name in set(NODES) - {primary}:
            until(f"{name} follows {primary}", lambda: self.call(name, "ROLE")[2:4] == [self.ports[primary], "connected"])
        assert self.call(primary, "SET mark 1", "WAIT 2 100000") == 2

    def wait_for_archive(self, primary, program):
        """Waits for a restore point that has all writes so far, and returns it in Unix seconds."""
        start = int(self.call(primary, "TIME")[0])

        def new_points():
            assert self.processes["archiver"].poll() is None, "the archiver has ended"
            # Without writes, the archiver stores a restore point only once a minute.
            self.call(primary, "SET mark 1")
            listing = subprocess.run([program, "--restore", self.archive_url, "--list"], capture_output=True, text=True, check=False)
            ends = [int(datetime.fromisoformat(end).timestamp()) for end in re.findall(r" to (\S+Z)", listing.stdout)]
            # A fixture's restore points are in the future if this machine's clock is behind that of its writer.
            now = int(self.call(primary, "TIME")[0])
            return [end for end in ends if start < end <= now]

        until("the archive has the writes", new_points)
        return max(new_points())

    def hand_over(self, successor):
        """A planned failover. The priorities must favour `successor`."""

        def is_named():
            if any(self.view(name)["port"] == str(self.ports[successor]) for name in SENTINELS):
                return True
            # Refused until the Sentinel has heard from the others, and while a failover runs.
            if self.call(successor, "ROLE")[0] != "master":
                with contextlib.suppress(redis.ResponseError):
                    self.call(SENTINELS[0], "SENTINEL FAILOVER shop COORDINATED")
            return False

        until(f"{successor} is promoted", is_named)
        until("all Sentinels agree", lambda: all(self.view(name)["port"] == str(self.ports[successor]) for name in SENTINELS))
        self.wait_for_replicas(successor)
