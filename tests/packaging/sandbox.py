"""What the tests of the package and the image share: namespaces of their own, and running and awaiting commands.

A test runs as process 1 of new namespaces, in a new cgroup. So it can use the usual ports, and leaves no process or mount behind.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
ROOTS = PROJECT / "target/packaging"
PATIENCE_SECONDS = 120
# What a shell or a configuration file could take for something else.
PASSWORD = """a b"c'$HOME `id` \\x41 #é*"""


def attempt(*command, **options):
    """Runs a command. The result's stdout has its errors too."""
    options.setdefault("input", "")
    words = [str(word) for word in command]
    return subprocess.run(words, check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)


def run(*command, **options):
    """The output of a command that must succeed."""
    result = attempt(*command, **options)
    assert result.returncode == 0, f"{result.args} ends with {result.returncode}:\n{result.stdout}"
    return result.stdout.strip()


def equal(seen, wanted):
    assert seen == wanted, f"{seen!r} instead of {wanted!r}"


def contains(text, part):
    assert part in text, f"{part!r} is not in:\n{text}"


def wait_for(part, read):
    """Waits until `read()` contains `part`."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while part not in (text := read()) and time.monotonic() < deadline:
        time.sleep(0.2)
    contains(text, part)


def steps(subject, *functions):
    for function in functions:
        began = time.monotonic()
        function(subject)
        print(f"ok {function.__name__} ({time.monotonic() - began:.0f} s)", flush=True)


def read_by_the_compiler(context):
    """The files that a build of the project in this folder needs."""
    manifest = json.loads(run("cargo", "metadata", "--quiet", "--no-deps", "--offline", "--format-version=1", "--manifest-path", context / "Cargo.toml"))
    needed = [Path(target["src_path"]) for package in manifest["packages"] for target in package["targets"]]
    for source in (path for package in manifest["packages"] for path in Path(package["manifest_path"]).parent.glob("src/**/*.rs")):
        if source.name == "tests.rs":
            continue
        code = source.read_text().partition("#[cfg(test)]\nmod tests {")[0]
        needed += [source.parent / path for path in re.findall(r'include_(?:str|bytes)!\("(.*?)"\)', code)]
    assert len(needed) > 10, needed
    return [*needed, context / "Cargo.lock"]


def isolated(test):
    """Calls `test(binary, directory)` in the namespaces, with the program's argument and an empty directory."""
    if os.getpid() == 1 and len(sys.argv) == 3:
        # These hide the host's from systemd-nspawn and podman.
        run("mount", "-t", "sysfs", "sysfs", "/sys")
        run("mount", "-t", "cgroup2", "cgroup2", "/sys/fs/cgroup")
        for directory in ("/run", "/dev/shm", "/var/lib/containers"):
            if Path(directory).is_dir():
                run("mount", "-t", "tmpfs", "tmpfs", directory)
        run("ip", "link", "set", "lo", "up")
        return test(Path(sys.argv[1]), Path(sys.argv[2]))
    if len(sys.argv) != 2 or not os.access(sys.argv[1], os.X_OK):
        sys.exit(f"usage: {sys.argv[0]} PATH-OF-KVCORE")
    if not (ROOTS / "stamp").exists():
        sys.exit("run tests/packaging/prepare first")
    hierarchy = run("findmnt", "--first-only", "--noheadings", "--types", "cgroup2", "--output", "TARGET")
    own = next(line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::"))
    cgroup = Path(tempfile.mkdtemp(prefix="kvcore-test-", dir=hierarchy + own))
    cgroup.chmod(0o755)
    try:
        with tempfile.TemporaryDirectory(dir=ROOTS) as directory:
            namespaces = ["unshare", "--cgroup", "--mount", "--net", "--ipc", "--uts", "--pid", "--mount-proc", "--kill-child"]
            command = [*namespaces, sys.executable, "-B", sys.argv[0], Path(sys.argv[1]).resolve(), directory]
            code = subprocess.call(command, preexec_fn=lambda: (cgroup / "cgroup.procs").write_text("0"))
    finally:
        for path, _, _ in os.walk(cgroup, topdown=False):
            os.rmdir(path)
    sys.exit(code)
