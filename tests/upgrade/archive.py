"""The archive of an earlier release is restored, and continued from the upgraded group.  archive.py FIXTURE KVCORE

write.py describes the fixture. If this fails, change the code and not the fixture.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path

from files import check_replies, install
from group import NODES, PASSWORD, SENTINELS, Group

RESTORED = f"bind 127.0.0.1\nrequirepass {PASSWORD}\ncores 2\npin-cores no\nappendonly yes\n"


def check_restore(group, program, point, replies):
    with Group() as spare:
        folder = spare.folder / "node0"
        subprocess.run([program, "--restore", group.archive_url, "--to", str(point), "--dir", folder], check=True)
        (folder / "kvcore.conf").write_text(f"{RESTORED}port {spare.ports['node0']}\n")
        spare.start("node0", program)
        check_replies(spare, "node0", replies)


def check_archive(group, program, points):
    subprocess.run([program, "--restore", group.archive_url, "--check"], check=True)
    for point, replies in points.items():
        check_restore(group, program, point, replies)


def continue_archive(group, program):
    """Archives writes on both sides of a failover. Returns the replies that show them."""
    for name in NODES:
        group.start(name, program)
    group.wait_for_replicas("node1")
    for name in SENTINELS:
        group.start(name, program)
    group.start_archiver(program)
    # The archiver has its snapshot after this, so the writes below can only come from the stream.
    group.wait_for_archive("node1", program)
    group.call("node1", "SELECT 5", "MSET a 1 b 2 c 3")
    group.hand_over("node0")
    group.call("node0", "SELECT 5", "INCR c", "SET d 4")
    group.wait_for_archive("node0", program)
    group.stop("archiver")
    return {"SELECT 5, MGET a b c d": ["1", "2", "4", "4"]}


def main(fixture, program):
    points = json.loads((fixture / "archive.json").read_text())
    with Group() as group:
        shutil.copytree(fixture / "archive", group.archive)
        check_archive(group, program, points)
        install(group, fixture, json.loads((fixture / "group.json").read_text())["ports"])
        added = continue_archive(group, program)
        check_archive(group, program, points | {"latest": points["latest"] | added})


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
