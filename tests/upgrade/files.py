"""A replicated group starts from the files of an earlier release, replicates, and fails over.  files.py FIXTURE KVCORE

write.py describes the fixture. If this fails, change the code and not the fixture.
"""

import gzip
import json
import re
import shutil
import sys
from pathlib import Path

import redis
from group import NODES, SENTINELS, Group


def install(group, fixture, recorded_ports):
    """Copies the files, with this group's ports instead of the recorded ones."""
    shutil.copytree(fixture / "group", group.folder, dirs_exist_ok=True)
    for path in group.folder.glob("*/appendonlydir/*.gz"):
        path.with_suffix("").write_bytes(gzip.decompress(path.read_bytes()))
        path.unlink()
    own = {str(recorded_ports[name]): str(port) for name, port in group.ports.items()}
    for path in group.folder.glob("*/kvcore.conf"):
        path.write_text(re.sub(r"\w+", lambda word: own.get(word[0], word[0]), path.read_text()))


def check_replies(group, name, replies):
    for line, expected in replies.items():
        found = group.call(name, *line.split(","))
        assert found == expected, f"{name} answers {line} with {found}, and the release with {expected}"


def check_reader(group, name):
    assert group.call(name, "GET a:log", user="reader") == "1"
    try:
        group.call(name, "GET b:log", user="reader")
    except redis.exceptions.NoPermissionError:
        return
    raise AssertionError(f"the user reader of {name} has gained a key")


def upgrade(group, program, recorded):
    # The primary starts last, so each replica shows what its own files hold.
    for name in ("node0", "node2", "node1"):
        group.start(name, program)
        check_replies(group, name, recorded["data"] | recorded["own"][name])
        check_reader(group, name)
    group.wait_for_replicas("node1")

    known = {"port": str(group.ports["node1"]), "config-epoch": str(recorded["epoch"]), "num-slaves": "2", "num-other-sentinels": "2"}
    for name in SENTINELS:
        group.start(name, program)
        check_replies(group, name, recorded["own"][name])
        assert known.items() <= group.view(name).items(), group.view(name)

    group.call("node1", "SELECT 5", "MSET a 1 b 2 c 3")
    group.hand_over("node0")
    assert int(group.view(SENTINELS[-1])["config-epoch"]) > recorded["epoch"]
    group.call("node0", "SELECT 5", "SET d 4")
    group.wait_for_replicas("node0")

    # node1's append-only directory now has commands of both releases. Without a primary, all data comes from there.
    expected = recorded["data"] | {"SELECT 5, MGET a b c d": ["1", "2", "3", "4"]}
    for name in NODES:
        check_replies(group, name, expected)
    for name in [*SENTINELS, "node2", "node1", "node0"]:
        group.stop(name)
    group.start("node1", program)
    check_replies(group, "node1", expected)


if __name__ == "__main__":
    fixture, program = map(Path, sys.argv[1:])
    recorded = json.loads((fixture / "group.json").read_text())
    with Group() as group:
        install(group, fixture, recorded["ports"])
        upgrade(group, program, recorded)
