"""The chart's cluster, under a writing client.  cluster.py volumes|memory|majority|shards

`volumes` has replicas, and the shipped seccomp profile. `memory` has TLS, and neither volumes nor replicas.
`majority` has volumes, and shards of three pods that commit by majority. `shards` has TLS, and gains and loses a shard.
"""

import contextlib
import sys

import redis
from chart import PASSWORD, run, step, until
from clients import Clients
from procedures import follow
from redis.cluster import ClusterNode, RedisCluster
from redis.crc import key_slot
from release import Pod, Release, each
from writer import ERRORS, Writer

from node import Node

VALUES = {
    "architecture": "cluster",
    "cluster": {"nodeTimeoutMilliseconds": 3000},
    "auth": {"password": PASSWORD},
    "config": "appendfsync always",
}


def connect():
    nodes = [ClusterNode(pod.host, 6379) for pod in pods if pod.ip]
    return RedisCluster(startup_nodes=nodes or [ClusterNode(pods[0].host, 6379)], **clients.impatient)


def shard_of(key):
    return sum(key_slot(key.encode()) >= shard * 16384 // 3 for shard in [1, 2])


def settled():
    """Waits until each node knows exactly the present ones, and each shard has one primary. Returns the shards, primaries first."""

    def look():
        for pod in pods:
            known = clients.node(pod).cluster("nodes")
            if set(known) != {f"{each.ip}:6379" for each in pods} or any("fail" in each["flags"] for each in known.values()):
                return None
            if clients.node(pod).cluster("info")["cluster_state"] != "ok":
                return None
        infos = {pod: clients.node(pod).info("replication") for pod in pods}
        shards = [sorted(pods[at : at + size], key=lambda pod: infos[pod]["role"]) for at in range(0, len(pods), size)]
        are_linked = all((infos[pod].get("master_host"), infos[pod].get("master_link_status")) == (shard[0].ip, "up") for shard in shards for pod in shard[1:])
        return are_linked and all(infos[shard[0]]["role"] == "master" for shard in shards) and shards

    size = VALUES["cluster"].get("replicasPerShard", 1) + 1
    until("all pods have joined", lambda: all("has its place" in pod.latest_log() for pod in pods))
    release.await_ready()
    if has_majority:
        until("the groups are whole", lambda: all(map(clients.has_seat, pods)), ERRORS)
    return until("the cluster has settled", look, ERRORS)


def rolling_restart():
    step("a rolling restart, with new addresses, loses nothing")
    release.roll()
    settled()
    writer.check()


def lost_host():
    step("a primary is lost with its host and its volume; the new pod becomes a replica")
    primary, replica = settled()[1]
    safe = writer.await_replicas(clients.node(primary), [clients.node(replica)])
    primary.lose()
    unsafe = writer.since(safe)
    primary.lose_volume()
    primary.create()
    assert settled()[1] == [replica, primary]
    writer.check(may_lose=unsafe)


def lost_leader() -> None:
    step("a primary is lost with its host and its volume, but no write; the new pod gets its seat")
    primary = settled()[1][0]
    primary.lose()
    primary.lose_volume()
    primary.create()
    assert primary in settled()[1][1:]
    writer.check()


def lost_leaders() -> None:
    step("two of three primaries are lost with their volumes, but no write; their replicas take over")
    primaries = [shard[0] for shard in settled()[:2]]
    each(lambda pod: pod.lose(), primaries)
    for primary in primaries:
        primary.lose_volume()
        primary.create()
    assert not any(shard[0] in primaries for shard in settled())
    writer.check()


def outage_of_all_groups() -> None:
    step("all pods are down, return at new addresses, and have lost nothing")
    each(lambda pod: pod.lose(), pods)
    each(lambda pod: pod.create(), pods)
    settled()
    writer.check()


def outage():
    step("a primary is killed and replaced, and another shard's replica falls behind")
    (replaced, successor), (late, behind), (emptied, heir) = settled()
    safe = writer.await_replicas(clients.node(replaced), [clients.node(successor)])
    addresses = {pod: pod.ip for pod in pods}
    each(lambda pod: pod.lose(), [replaced, behind])
    writer.check(may_lose=writer.since(safe))

    step("all pods are down; the replaced primary returns first, and takes no write")
    safe = writer.await_replicas(clients.node(emptied), [clients.node(heir)])
    each(lambda pod: pod.lose(), [successor, late, emptied, heir])
    unsafe = writer.since(safe)
    replaced.create()
    assert clients.role(replaced) == "master"
    key = next(key for key in map(str, range(100)) if shard_of(key) == 0)

    def is_alone():
        with contextlib.suppress(redis.ResponseError):
            assert not clients.node(replaced).set(key, "stale"), "a replaced primary takes writes"
        return clients.node(replaced).cluster("info")["cluster_slots_pfail"] != "0"

    until("it finds that it is alone", is_alone, ERRORS)

    step("a primary returns without its volume and is replaced; the replica that is behind does not replace its primary")
    emptied.lose_volume()
    # Where the replica that is behind looks for its primary, there is now another shard's.
    for pod, ip in [(successor, addresses[late]), (heir, addresses[successor]), (behind, None), (emptied, None)]:
        pod.create(ip)
    until("the replica misses its primary", lambda: "Currently unable to failover" in behind.latest_log())
    late.create()
    first, second, third = settled()
    assert [first, third] == [[successor, replaced], [heir, emptied]]
    # A primary stays marked as failing for a while after its return. Its replica may win an election then, but only with its data.
    if second != [late, behind]:
        log = behind.latest_log()
        assert "sync: Finished with success" in log[: log.index("Starting a failover election")]
    writer.check(may_lose=unsafe)


def backup_and_restore():
    step("a backup of each shard is restored on all its pods")
    shards = settled()
    writer.stop()
    for number, shard in enumerate(shards):
        run("sh", "-c", f"kubectl exec {shard[0].name} -- sh /etc/kvcore/backup.sh >{number}.rdb")
        clients.node(shard[0]).flushall()
        for pod in shard:
            run("sh", "-c", f"kubectl exec -i {pod.name} -- sh /etc/kvcore/restore.sh <{number}.rdb")
    each(lambda pod: pod.delete(), pods)
    each(lambda pod: pod.create(), pods)
    settled()
    assert writer.lost() == []


def lost_shard():
    step("a shard's only node is killed; its slots are served again, empty")
    pods[1].crash()
    settled()
    writer.check(may_lose=[at for at, number in enumerate(writer.acknowledged) if shard_of(f"key:{number}") == 1])


def slot_counts():
    ranges = clients.node(pods[0]).execute_command("CLUSTER", "SLOTS")
    return sorted(sum(last - first + 1 for first, last, owner, *_ in ranges if owner[2] == node) for node in {each[2][2] for each in ranges})


def further_shard():
    step("a further shard joins, and gets a quarter of the slots")
    for n in (6, 7):
        pods.append(Pod(release, f"redis-{n}"))
    node.watch.held.clear()
    follow(release, "Adding and removing shards", 0)
    assert len(settled()) == 4 and slot_counts() == [4096] * 4
    writer.check()


def fewer_shards():
    step("the shard gives its slots back, and is forgotten")
    follow(release, "Adding and removing shards", 1)
    assert len(settled()) == 3 and slot_counts() == [5461, 5461, 5462]
    writer.check()


has_majority = sys.argv[1] == "majority"
values, scenarios = {
    "volumes": ({"seccompProfile": "kvcore.json"}, [rolling_restart, lost_host, outage, backup_and_restore]),
    "memory": ({"tls": {"enabled": True}, "persistence": {"enabled": False}}, [lost_shard]),
    "majority": ({"replicationCommit": "majority"}, [rolling_restart, lost_leader, lost_leaders, outage_of_all_groups]),
    "shards": ({"tls": {"enabled": True}, "config": ""}, [further_shard, fewer_shards]),
}[sys.argv[1]]
VALUES |= values
VALUES["cluster"]["replicasPerShard"] = {"majority": 2, "memory": 0}.get(sys.argv[1], 1)
with Node() as node:
    node.start_kubelet()
    with Release(node, VALUES) as release:
        pods, clients = release.pods, Clients(release)
        step("the cluster forms")
        each(lambda pod: pod.create(), pods)
        settled()
        writer = Writer(connect)
        for scenario in scenarios:
            scenario()
        step("done")
