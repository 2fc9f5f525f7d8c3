"""Lets a release write the fixture from which files.py, archive.py and values.py upgrade.  write.py KVCORE CHART FOLDER

KVCORE and CHART are the release's. tests/fixtures/release-0.1.0 is from commit 55066706, release-0.2.0 from 3c200509,
and release-0.3.0 from b2609a97. A fixture is never written again. Releases before 0.3.0 have no archive.

  group/        the folders of nodes and Sentinels after a failover from node0 to node1. Only `dir` is edited, to ".".
                node0 was shut down, node1 was killed, and node2 has a snapshot instead of an append-only directory.
                The position files are a megabyte of mostly zeros, and are compressed.
  group.json    their ports, and the release's replies: those of every node (`data`), and those of each process (`own`)
  archive/      the archiver's objects: a snapshot, and the writes on both sides of the failover
  archive.json  the release's replies at a restore point before the failover, and at `latest`
  values.yaml   the chart's defaults
  chart.json    further values, each with the fields of its objects that an upgrade must keep
"""

import gzip
import json
import shutil
import sys
from pathlib import Path

from group import NODES, PASSWORD, SENTINELS, Group, until
from values import lasting_fields, render

LIBRARY = "#!lua name=shop\nredis.register_function{function_name='answer', callback=function() return 42 end, flags={'no-writes'}}"
DEFINITIONS = [["FUNCTION", "LOAD", LIBRARY], "FT.CREATE items PREFIX 1 item: SCHEMA name TEXT price NUMERIC SORTABLE"]
# `#` is "early" before the archiver's snapshot, "base" before the rewrite of the append-only file, and "log" after it.
WRITES = """MSET a:# 1 b:# 2 c:# 3 d:# 4; PEXPIREAT a:# 32503680000000; RPUSH queue:# x y z; LMOVE queue:# active:# LEFT RIGHT;
    MULTI; INCR b:#; INCR c:#; SADD tags:# red blue; ZADD board:# 1.5 ann 2 bob; EXEC;
    HSET item:# name running price 3 offer 1; HPEXPIREAT item:# 32503680000000 FIELDS 1 offer;
    XADD events:# 1-1 kind sale; XGROUP CREATE events:# workers 0; XREADGROUP GROUP workers one STREAMS events:# >;
    JSON.SET doc:# $ {"sizes":[1,2.5]}; BF.ADD seen:# ann; VADD near:# VALUES 2 1 0 east; ARSET array:# 5 five;
    SADDEX online:# PXAT 32503680000000 MEMBERS 1 ann; TS.CREATE heat:# LABELS stage #; TS.CREATE mean:#;
    TS.CREATERULE heat:# mean:# AGGREGATION avg 10; TS.MADD heat:# 1 20 heat:# 2 21 heat:# 11 23; SELECT 3; SET other:# 3"""
READS = """MGET a:# b:# c:# d:#; PEXPIRETIME a:#; LRANGE queue:# 0 -1; LRANGE active:# 0 -1; SORT_RO tags:# ALPHA;
    ZRANGE board:# 0 -1 WITHSCORES; HMGET item:# name price offer; HPEXPIRETIME item:# FIELDS 2 offer name; XRANGE events:# - +;
    XPENDING events:# workers; JSON.GET doc:#; BF.MEXISTS seen:# ann bob; VSIM near:# VALUES 2 1 0; ARGET array:# 5; SELECT 3, GET other:#;
    SPEXPIRETIME online:# MEMBERS 1 ann; TS.RANGE heat:# - +; TS.RANGE mean:# - + LATEST; TS.QUERYINDEX stage=#;
    DBSIZE; FCALL_RO answer 0; FT.SEARCH items run LIMIT 0 0"""
SETTINGS = [f"CONFIG GET {name}" for name in "cores appendonly maxmemory notify-keyspace-events replica-priority replication-group".split()]
VALUES = [
    {"architecture": "standalone"},
    {"architecture": "cluster"},
    {"architecture": "replication"},
    {
        "architecture": "replication",
        "fullnameOverride": "shop",
        "commonLabels": {"team": "a"},
        "replication": {"pods": 5, "fencing": True},
        "auth": {"aclUsers": {"reader": {"permissions": "~* +@read", "password": PASSWORD}}},
        "tls": {"enabled": True, "existingSecret": "issued"},
        "config": "maxmemory-policy allkeys-lru\nrdb-dialect valkey",
        "persistence": {"size": "20Gi", "storageClass": "fast", "labels": {"backup": "daily"}, "subPath": "redis"},
        "primaryService": {"enabled": True},
        "serviceMonitor": {"enabled": True},
        "networkPolicy": {"enabled": True},
    },
    {
        "architecture": "replication",
        "auth": {"password": PASSWORD, "additionalPassword": "next"},
        "archive": {"url": "s3://backups/shop", "keep": "30d", "envFrom": [{"secretRef": {"name": "s3"}}]},
        "serviceMonitor": {"enabled": True},
    },
    {
        "architecture": "cluster",
        "archive": {"url": "file:///archive/new", "existingClaim": "backups"},
        "restore": {"from": "file:///archive/old", "to": "2027-01-05T13:30:07Z"},
    },
]


def lines(text, stage):
    return [line.strip() for line in text.replace("#", stage).split(";")]


def replies(group, name, *stages):
    return {line: group.call(name, *line.split(",")) for stage in stages for line in lines(READS, stage)}


def write_json(path, content):
    path.write_text(json.dumps(content, indent=1) + "\n")


def form(group, program):
    """Starts the group, with node0 as its primary."""
    primary = f"127.0.0.1 {group.ports['node0']}"
    node = ["aclfile users.acl", f"masterauth {PASSWORD}", "pin-cores no", "repl-diskless-sync-delay 0", "replication-group shop"]
    watch = [f"monitor shop {primary} 2", f"auth-pass shop {PASSWORD}", "failover-timeout shop 20000", "replication-group shop shop"]
    sentinel = [f"sentinel {line}" for line in watch]
    files = {
        "node0": [*node, "cores 2", "appendonly yes", 'save ""'],
        "node1": [*node, "cores 3", "appendonly yes", "appendfsync always", 'save ""', f"replicaof {primary}"],
        "node2": [*node, "cores 1", "replica-priority 0", f"replicaof {primary}"],
    } | dict.fromkeys(SENTINELS, sentinel)
    for name, directives in files.items():
        (group.folder / name).mkdir()
        (group.folder / name / "kvcore.conf").write_text("\n".join(["bind 127.0.0.1", f"port {group.ports[name]}", *directives, ""]))
    for name in NODES:
        (group.folder / name / "users.acl").write_text(f"user default on >{PASSWORD} ~* &* +@all\n")
        group.start(name, program)
        group.call(name, f"ACL SETUSER reader on >{PASSWORD} ~a:* +@read +@connection (~queue:* +llen)", "ACL SAVE")
        group.call(name, "CONFIG SET maxmemory 200mb notify-keyspace-events Ex", "CONFIG REWRITE")
    group.wait_for_replicas("node0")
    for name in SENTINELS:
        group.start(name, program)
    until("the Sentinels know all", lambda: all(view["num-slaves"] == view["num-other-sentinels"] == "2" for view in map(group.view, SENTINELS)))


def fill(group, program):
    """Writes and archives data on both sides of a failover to node1. Returns the replies that show it, by restore point."""
    group.call("node0", *DEFINITIONS, *lines(WRITES, "early"))
    group.start_archiver(program)
    group.wait_for_archive("node0", program)
    group.call("node0", *lines(WRITES, "base"))
    points = {group.wait_for_archive("node0", program): replies(group, "node0", "early", "base")}
    group.hand_over("node1")
    group.call("node1", "BGREWRITEAOF")
    until("the rewrite ends", lambda: all(f"aof_rewrite_{state}:0" in group.call("node1", "INFO") for state in ("in_progress", "scheduled")))
    group.call("node1", *lines(WRITES, "log"))
    group.wait_for_replicas("node1")
    group.wait_for_archive("node1", program)
    group.stop("archiver")
    return points | {"latest": replies(group, "node1", "early", "base", "log")}


def write_group(program, fixture):
    with Group() as group:
        form(group, program)
        points = fill(group, program)
        data = points["latest"] | {"ACL LIST": group.call("node1", "ACL LIST")}
        until("the failover ends", lambda: all(group.view(name)["flags"] == "master" for name in SENTINELS))
        own = {name: {line: group.call(name, line) for line in (SETTINGS if name in NODES else ["SENTINEL MYID"])} for name in group.ports}
        epoch = int(group.view(SENTINELS[0])["config-epoch"])
        for name in [*SENTINELS, "node2", "node0"]:
            group.stop(name)
        group.processes["node1"].kill()
        group.processes["node1"].wait()
        for name in group.ports:
            path = shutil.copytree(group.folder / name, fixture / "group" / name) / "kvcore.conf"
            path.write_text(path.read_text().replace(str(group.folder / name), "."))
        for path in fixture.glob("group/*/appendonlydir/*.position"):
            Path(f"{path}.gz").write_bytes(gzip.compress(path.read_bytes(), mtime=0))
            path.unlink()
        write_json(fixture / "group.json", {"ports": group.ports, "epoch": epoch, "data": data, "own": own})
        shutil.copytree(group.archive, fixture / "archive")
        write_json(fixture / "archive.json", points)


def write_chart(chart, fixture):
    shutil.copy(chart / "values.yaml", fixture)
    cases = [{"values": values, "lasting": lasting_fields(render(chart, values))} for values in VALUES]
    write_json(fixture / "chart.json", cases)


if __name__ == "__main__":
    program, chart, fixture = map(Path, sys.argv[1:])
    fixture.mkdir()
    write_group(program, fixture)
    write_chart(chart, fixture)
