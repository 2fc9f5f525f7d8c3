"""What an operator does to running pods: the manual's commands for backup and restore, and filling a volume."""

import contextlib
import re

from chart import ROOT, run
from kubelet import each


def manual():
    """The blocks of commands under the manual's heading on backups: one for a backup, and one for a restore."""
    section = (ROOT / "docs/kubernetes.md").read_text().partition("## Backup and restore")[2].partition("\n## ")[0]
    return [block.splitlines() for block in re.findall(r"```sh\n(.*?)```", section, re.S)]


def kubectl(release, line):
    """Carries out a command of the manual. One for a pod that the release lacks is left out."""
    pods = {pod.name: pod for pod in release.pods}
    match line.split():
        case ["kubectl", "exec", name, "--", *command, file] if file.startswith(">"):
            with open(release.directory / file[1:], "wb") as output:
                done = pods[name].execute(*command, stdout=output)
            assert done.returncode == 0, done
        case ["kubectl", "exec", "-i", name, "--", *command, file] if file.startswith("<"):
            if name in pods:
                with open(release.directory / file[1:], "rb") as source:
                    done = pods[name].execute(*command, stdin=source)
                assert done.returncode == 0, done
        case ["kubectl", "scale", "statefulset/redis", "--replicas=0"]:
            each(lambda pod: pod.delete(), release.pods)
        case ["kubectl", "scale", "statefulset/redis", _]:
            each(lambda pod: pod.create(), release.pods)
        case ["kubectl", "wait", "--for=delete", *_]:
            assert not any(pod.ip for pod in release.pods)
        case _:
            raise AssertionError(f"unknown command: {line}")


def back_up(release):
    for line in manual()[0]:
        kubectl(release, line)


def restore(release):
    for line in manual()[1]:
        kubectl(release, line)


def limit_volume(pod):
    """Gives a pod that has not been created yet a small volume."""
    (pod.directory / "data").mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", pod.directory / "data")


def fill_volume(pod):
    """Returns the file that has taken all free space."""
    path = pod.directory / "data/filler"
    with open(path, "ab", 0) as file, contextlib.suppress(OSError):
        while file.write(bytes(4096)):
            pass
    return path
