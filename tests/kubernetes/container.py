"""The last steps of a container runtime: root, user and seccomp profile. Then it runs the command.

  container.py SPEC COMMAND...

SPEC is JSON. With `mounts` the container is new; without, this is a further process in the namespaces of one that runs.
"""

import ctypes
import json
import os
import socket
import subprocess
import sys
from pathlib import Path

NO_NEW_PRIVILEGES = 38

spec = json.loads(sys.argv[1])
root = spec["root"]
if "mounts" in spec:
    socket.sethostname(spec["hostname"])
    for source, target, is_read_only in spec["mounts"]:
        subprocess.run(["mount", "--bind", "-o", "ro" if is_read_only else "rw", source, root + target], check=True)
    subprocess.run(["mount", "-t", "proc", "proc", root + "/proc"], check=True)
confine = compile((Path(__file__).parents[1] / "tools/confine").read_text(), "confine", "exec")
os.chroot(root)
os.chdir(spec["directory"])
os.setgroups(spec["groups"])
os.setgid(spec["gid"])
os.setuid(spec["uid"])
assert ctypes.CDLL(None).prctl(NO_NEW_PRIVILEGES, 1, 0, 0, 0) == 0
os.environ.clear()
os.environ.update(spec["environment"])
sys.argv = ["confine", "/seccomp.json", "/image/env", "--default-signal", *sys.argv[2:]]
exec(confine)
