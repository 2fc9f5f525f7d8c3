"""What the programs in perf/ share: servers in directories of their own, their CPU and memory, raw results kept as JSON.

Python's standard library only. Servers listen on loopback, on a free port; each is stopped by the handle that started it.
"""
import argparse
import contextlib
import datetime
import json
import os
import pathlib
import platform
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time

ROOT = pathlib.Path(__file__).resolve().parent.parent
RESULTS = ROOT / "perf" / "results"
START_SECONDS = 20


def find_kvcore(path=None):
    """The binary to measure: the one given, or the fastest one built."""
    candidates = [path] if path else [ROOT / "target" / profile / "kvcore" for profile in ("release", "quick")]
    for candidate in candidates:
        if os.access(candidate, os.X_OK):
            return str(pathlib.Path(candidate).resolve())
    sys.exit(f"no kvcore at {' or '.join(map(str, candidates))}: cargo build --release")


def free_port():
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        return s.getsockname()[1]


def resp(*args):
    parts = [a if isinstance(a, bytes) else str(a).encode() for a in args]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts)


def cpu_seconds(pid):
    """The CPU time of a process so far, with that of its threads that have ended."""
    # Linux's number for the clock, as clock_getcpuclockid computes it.
    return time.clock_gettime(~pid << 3 | 2)


def wait(what, condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"waited {seconds} s in vain for {what}")
        time.sleep(0.005)


class Server:
    """A running server: `kind` is redis or kvcore."""

    def __init__(self, kind, program, extra=(), cpus=None, files=None, sentinel=None):
        """`extra`: options, which override the defaults; `files`: a directory whose content the server finds in its own; `sentinel`: it is a Sentinel
        with these lines in its configuration file."""
        self.kind, self.port = kind, free_port()
        self.dir = tempfile.mkdtemp(prefix=f"kvcore-perf-{kind}-")
        if sentinel:
            pathlib.Path(self.dir, "sentinel.conf").write_text(sentinel)
            self.argv = [program, "sentinel.conf", "--sentinel", "--port", str(self.port), "--bind", "127.0.0.1", *extra]
        else:
            self.argv = [program, "--port", str(self.port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--daemonize", "no",
                         "--loglevel", "warning", *extra]
        if files:
            shutil.copytree(files, self.dir, dirs_exist_ok=True)
        began = time.time()
        pin = ["taskset", "-c", cpus] if cpus else []
        self.log = open(os.path.join(self.dir, "out.log"), "wb")
        self.process = subprocess.Popen(pin + self.argv, cwd=self.dir, stdout=self.log, stderr=self.log)
        deadline = time.time() + START_SECONDS
        while True:
            try:
                if self.command("PING").startswith(b"+PONG"):
                    self.seconds_to_start = time.time() - began
                    return
            except OSError:
                pass
            if self.process.poll() is not None or time.time() > deadline:
                tail = open(self.log.name, errors="replace").read()[-2000:]
                self.stop()
                sys.exit(f"{kind} did not start:\n{tail}")
            time.sleep(0.002)

    def connect(self, timeout=60):
        s = socket.create_connection(("127.0.0.1", self.port), timeout=timeout)
        s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return s

    def command(self, *args):
        """One command on a connection of its own; the first 64 KiB of the raw reply."""
        with self.connect() as s:
            s.sendall(resp(*args))
            return s.recv(65536)

    def cpu_seconds(self):
        """CPU time of all threads so far."""
        return cpu_seconds(self.process.pid)

    def threads(self):
        """The id, the name and the CPU seconds so far of each thread."""
        found = []
        for task in pathlib.Path(f"/proc/{self.process.pid}/task").iterdir():
            # A thread may end while the threads are listed.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found.append((int(task.name), (task / "comm").read_text().strip(), int((task / "schedstat").read_text().split()[0]) / 1e9))
        return found

    def info(self, section, name):
        """A field of INFO, or "" if there is none."""
        found = re.search(rf"^{name}:(.*)\r$", self.command("INFO", section).decode(errors="replace"), re.M)
        return found[1] if found else ""

    def resident_bytes(self):
        with open(f"/proc/{self.process.pid}/status") as f:
            for line in f:
                if line.startswith("VmRSS"):
                    return int(line.split()[1]) * 1024
        return 0

    def feed(self, commands, flush_bytes=1 << 18):
        """Sends encoded commands without waiting for each, and returns when all are answered."""
        end = b"perf-end-of-feed"
        with self.connect(300) as s:
            done = threading.Event()

            def read():
                tail = b""
                while end not in tail:
                    data = s.recv(1 << 20)
                    if not data:
                        break
                    tail = (tail + data)[-2 * len(end):]
                done.set()

            reader = threading.Thread(target=read, daemon=True)
            reader.start()
            chunk, size = [], 0
            for command in commands:
                chunk.append(command)
                size += len(command)
                if size > flush_bytes:
                    s.sendall(b"".join(chunk))
                    chunk, size = [], 0
            s.sendall(b"".join(chunk) + resp("ECHO", end))
            if not done.wait(600):
                sys.exit(f"{self.kind} did not answer a feed")

    def stop(self):
        if self.process.poll() is None:
            self.process.terminate()
            try:
                self.process.wait(10)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
        self.log.close()
        shutil.rmtree(self.dir, ignore_errors=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()


def redis(extra=(), cpus=None, files=None):
    return Server("redis", "redis-server", extra, cpus, files)


def kvcore(program, cores, extra=(), cpus=None, files=None):
    return Server("kvcore", program, ["--cores", str(cores), *extra], cpus, files)


def port_for_clusters(server):
    """Where a client of clusters finds the server's cores, if it has `core-ports`; else the port of the server."""
    return server.argv[server.argv.index("--core-port-base") + 1] if "--core-port-base" in server.argv else server.port


def redis_benchmark(servers, args, requests, cpu=None):
    """Runs redis-benchmark against the first of these servers; the CPU is that of all."""
    argv = (["taskset", "-c", cpu] if cpu else []) + ["redis-benchmark", "-p", str(port_for_clusters(servers[0])), "-n", str(requests), "--csv", *args]
    before = sum(server.cpu_seconds() for server in servers)
    done = subprocess.run(argv, capture_output=True, text=True, timeout=600)
    used = sum(server.cpu_seconds() for server in servers) - before
    rows = [line for line in done.stdout.splitlines() if line.startswith('"') and not line.startswith('"test"')]
    if done.returncode or not rows:
        return dict(failed=(done.stdout + done.stderr)[-500:], argv=argv)
    cells = rows[-1].strip('"').split('","')
    return dict(rps=float(cells[1]), p99_ms=float(cells[6]), cpu_us=used / requests * 1e6, row=rows[-1], argv=argv)


def cpu_us(server, args, requests, cpu=None):
    """Server CPU per request of one run of redis-benchmark, microseconds."""
    found = redis_benchmark([server], args, requests, cpu)
    return found["cpu_us"] if "cpu_us" in found else sys.exit(f"{server.kind}: {found['failed']}")


def in_turns(name, unit, contestants, take, rounds):
    """Takes one figure of each of two contestants (label: what `take` gets) in every round. Prints their medians, and the median of the rounds'
    ratios, second / first."""
    samples = {label: [] for label in contestants}
    for _ in range(rounds):
        for label, contestant in contestants.items():
            samples[label].append(take(contestant))
    ratio = statistics.median(second / first for first, second in zip(*samples.values()))
    medians = "  ".join(f"{label} {statistics.median(found):9.2f}" for label, found in samples.items())
    print(f"{name:44} {medians} {unit:6} ratio {ratio:4.2f}", flush=True)
    return {name: dict(unit=unit, samples=samples, ratio=ratio)}


def run_parts(name, description, parts):
    """The command line of a program with several parts, each a function of the options that returns its results by name."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--part", default=",".join(part.__name__ for part in parts))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--kvcore")
    options = parser.parse_args()
    options.program = find_kvcore(options.kvcore)
    by_name = {part.__name__: part for part in parts}
    keep(name, {part: by_name[part](options) for part in options.part.split(",")})


@contextlib.contextmanager
def pair(program, cores=1, cpus="0"):
    """redis-server and kvcore by their labels, for `in_turns`."""
    with redis(cpus=cpus) as reference, kvcore(program, cores, cpus=cpus) as own:
        yield dict(redis=reference, kvcore=own)


class RoundTrips:
    """One connection that sends a command again and again and measures every round trip."""

    def __init__(self, server, *command):
        self.socket, self.request, self.milliseconds = server.connect(), resp(*command), []

    def once(self):
        began = time.perf_counter()
        self.socket.sendall(self.request)
        self.socket.recv(65536)
        self.milliseconds.append((time.perf_counter() - began) * 1000)

    def run_until(self, stop):
        while not stop.is_set():
            self.once()

    def close(self):
        self.socket.close()


@contextlib.contextmanager
def paced_round_trips(server, *command):
    """Sends a command about every millisecond until the end of the block, which leaves the CPUs to the servers. Then the result has the quantiles."""
    trips, stop, result = RoundTrips(server, *command), threading.Event(), {}

    def run():
        while not stop.wait(0.001):
            trips.once()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield result
    finally:
        stop.set()
        thread.join()
        trips.close()
        result.update(quantiles(trips.milliseconds))


def quantiles(values):
    ordered = sorted(values)
    pick = lambda share: ordered[min(len(ordered) - 1, int(len(ordered) * share))] if ordered else None
    return dict(count=len(ordered), p50=pick(0.5), p99=pick(0.99), p999=pick(0.999), worst=ordered[-1] if ordered else None, worst_five=ordered[-5:])


def output_of(*argv):
    try:
        return subprocess.run(argv, capture_output=True, text=True, timeout=20).stdout.strip()
    except (OSError, subprocess.TimeoutExpired):
        return None


def machine():
    cpu = next((line.split(":", 1)[1].strip() for line in open("/proc/cpuinfo") if line.startswith("model name")), platform.machine())
    memory = next(int(line.split()[1]) * 1024 for line in open("/proc/meminfo") if line.startswith("MemTotal"))
    return dict(cpu=cpu, cpus=os.cpu_count(), usable_cpus=len(os.sched_getaffinity(0)), memory_bytes=memory, kernel=platform.release(),
                load=os.getloadavg(), commit=output_of("git", "-C", str(ROOT), "rev-parse", "--short", "HEAD"),
                redis=output_of("redis-server", "--version"))


class Table:
    """A table in Markdown, printed row by row. `keep` stores its text, and perf/table prints that again."""

    printed = []

    def __init__(self, title, first, names, *headings):
        """`first`: the heading of the first column; `names`: the cells of that column, for its width."""
        self.widths = [max(map(len, [first, *names])), *(max(len(heading), 6) for heading in headings)]
        self.write(f"\n{title}\n")
        self.row(first, *headings)
        self.write("|" + "|".join(["-" * (self.widths[0] + 2), *("-" * (width + 1) + ":" for width in self.widths[1:])]) + "|")

    def row(self, name, *cells):
        """A float is printed with two decimals, and an integer with commas."""
        texts = [f"{cell:.2f}" if isinstance(cell, float) else f"{cell:,}" if isinstance(cell, int) else cell for cell in cells]
        self.write("| " + " | ".join([name.ljust(self.widths[0]), *map(str.rjust, texts, self.widths[1:])]) + " |")

    def write(self, line):
        self.printed.append(line)
        print(line, flush=True)


def keep(name, results, is_dated=True):
    """Writes results, with the machine, the command line and the tables, to perf/out/ or $KVCORE_RESULTS. Returns the path: NAME.json, or with
    `is_dated` NAME-DATE-TIME.json."""
    folder = pathlib.Path(os.environ.get("KVCORE_RESULTS", ROOT / "perf" / "out"))
    folder.mkdir(parents=True, exist_ok=True)
    now = datetime.datetime.now(datetime.timezone.utc)
    path = folder / (f"{name}-{now:%Y%m%d-%H%M%S}.json" if is_dated else f"{name}.json")
    # The record names no path of the host.
    arguments = [re.sub(r"[^\s=]*/", "", word) for word in sys.argv[1:]]
    record = dict(program=name, arguments=arguments, time=now.isoformat(timespec="seconds"), machine=machine(), results=results)
    record |= dict(tables=Table.printed) if Table.printed else {}
    path.write_text(json.dumps(record, indent=1) + "\n")
    print(f"\nraw numbers: {os.path.relpath(path)}")
    return path
