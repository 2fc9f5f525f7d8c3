"""Runs real applications against a server, and records what they send. `tests/run install` fetches all but Sidekiq."""

import os
import pathlib
import shutil
import signal
import subprocess
import sys

import measure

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


def run(argv: list[str], port: int) -> None:
    environment = os.environ | {"NODE_PATH": str(measure.ROOT / "target/node/node_modules")}
    subprocess.run([*argv[:2], str(port), *argv[2:]], cwd=measure.ROOT, env=environment, check=True, capture_output=True)


def record(name: str, server: measure.Server, kvcore: str, path: pathlib.Path) -> None:
    argv = [kvcore, "--record", str(path), "--from", f"127.0.0.1:{server.port}", "--for", "1h", "--max-delay", "5s"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as recorder:
        said = recorder.stdout.readline() if recorder.stdout else ""
        try:
            if said.startswith("Recording"):
                run(PROGRAMS[name], server.port)
        finally:
            recorder.send_signal(signal.SIGINT)
        said += recorder.communicate()[0]
    if recorder.returncode:
        sys.exit(f"{name}: {said}")
