"""What an operator does to running pods: the manual's commands, filling a volume, and damaging it."""

import contextlib
import os
import re

from chart import ROOT, run


def follow(release, heading, block=0, **variables):
    """Carries out a block of commands under a heading of the manual. A smaller release has fewer pods in them."""
    section = (ROOT / "docs/kubernetes.md").read_text().partition(f"# {heading}\n")[2].partition("\n#")[0]
    script = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[block].replace("conf/kubernetes", str(ROOT / "conf/kubernetes"))
    if len(release.pods) == 1:
        script = re.sub(r"(?m)^kubectl exec -i redis-[12] .*| pod/redis-[12]", "", script).replace("--replicas=3", "--replicas=1")
    run("sh", "-ec", script, env=os.environ | variables)
    release.read_objects()


def back_up(release):
    follow(release, "Backup and restore", 0)


def restore(release):
    follow(release, "Backup and restore", 1)


def damage_log(pod):
    """Overwrites the beginning of a command in the middle of the longest segment."""
    path = max(pod.volume.glob("appendonlydir/*.incr.aof"), key=lambda path: path.stat().st_size)
    data = path.read_bytes()
    with open(path, "r+b") as file:
        file.seek(data.index(b"*3\r\n", len(data) // 2))
        file.write(b"damage")


def limit_volume(pod):
    """Gives a pod that has not been created yet a small volume."""
    run("mount", "-t", "tmpfs", "-o", "size=4m,mode=777", "tmpfs", pod.volume)


def fill_volume(pod):
    """Returns the file that has taken all free space."""
    path = pod.volume / "filler"
    with open(path, "ab", 0) as file, contextlib.suppress(OSError):
        while file.write(bytes(4096)):
            pass
    return path
