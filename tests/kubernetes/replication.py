"""The chart's primary with replicas and Sentinels, under a writing client.  replication.py KVCORE tls|outages|memory|operations|majority

`memory` has no volumes, and fencing. `operations` has TLS and small volumes, and writes through the Service for the primary.
`majority` has TLS, and commits by majority.
"""

import re
import subprocess
import sys

import redis
from redis.sentinel import Sentinel

import proxy
from chart import PASSWORD, isolate, run, step, until
from clients import Clients
from kubelet import Release, each
from procedures import back_up, fill_volume, limit_volume, restore
from writer import ERRORS, Writer

VALUES = {
    "architecture": "replication",
    "replication": {"downAfterMilliseconds": 3000, "failoverTimeoutMilliseconds": 4000},
    "auth": {"password": PASSWORD},
    "serviceMonitor": {"enabled": True},
    "config": "appendfsync always",
    "minReadySeconds": 2,
}


def connect():
    if has_proxy:
        return redis.Redis(proxy.ADDRESS, **clients.impatient | {"ssl_check_hostname": False})
    sentinels = Sentinel([(pod.host, 26379) for pod in pods], sentinel_kwargs=clients.impatient)
    return sentinels.master_for("mymaster", **clients.impatient)


def settled():
    """Waits until all Sentinels name the only primary, and all others may succeed it. Returns its pod and the others."""

    def look():
        views = [clients.node(pod, port=26379).sentinel_master("mymaster") for pod in pods]
        infos = {pod: clients.node(pod).info("replication") for pod in pods}
        primaries = [pod for pod in pods if infos[pod]["role"] == "master"]
        replicas = [pod for pod in pods if infos[pod].get("master_link_status") == "up" and infos[pod]["slave_priority"]]
        if len(primaries) == 1 and len(replicas) == len(pods) - 1:
            seen = {(view["ip"], view["flags"], view["num-slaves"], view["num-other-sentinels"]) for view in views}
            return seen == {(primaries[0].host, "master", len(replicas), len(replicas))} and (primaries[0], replicas)

    release.await_ready()
    if has_majority:
        until("the group is whole", lambda: all(map(clients.has_seat, pods)), ERRORS)
    return until("the set has settled", look, ERRORS)


def fill_with_redis(directory):
    directory.mkdir(exist_ok=True)
    server = subprocess.Popen(["redis-server", "--bind", "127.0.0.1", "--appendonly", "yes"], cwd=directory, stdout=subprocess.DEVNULL)
    until("redis-server takes a write", lambda: redis.Redis("127.0.0.1").set("from", "redis"), ERRORS)
    server.terminate()
    server.wait()
    run("chown", "-R", "1001:1001", directory)


def install():
    step("the set forms; the first volume may come from a redis-server")
    if has_proxy:
        each(limit_volume, pods)
    if has_volumes:
        fill_with_redis(pods[0].directory / "data")
    # Only now: redis-server has used the same port.
    if has_proxy:
        proxy.start(release)
    each(lambda pod: pod.create(), pods)
    assert settled()[0] is pods[0]
    assert clients.node(pods[2]).get("from") == (b"redis" if has_volumes else None)
    assert "redis_up 1" in clients.scrape(pods[1])
    return Writer(connect)


def rolling_restart():
    step("a rolling restart, with new addresses, loses nothing")
    settled()
    release.roll(clients.expect_replica)
    writer.check()


def crash():
    step("a killed primary restarts at once, and comes up as a replica")
    primary, replicas = settled()
    safe = writer.await_replicas(clients.node(primary), [clients.node(pod) for pod in replicas])
    primary.crash()
    unsafe = writer.since(safe)
    clients.expect_replica(primary)
    writer.check(may_lose=unsafe)


def outage():
    step("after all pods were down, the last primary resumes, though replicas with old data are up first")
    primary, replicas = settled()
    each(lambda pod: pod.lose(), replicas)
    writer.await_writes()
    primary.lose()
    each(lambda pod: pod.create(), replicas)
    until("the Sentinels have tried a failover", lambda: any("no-good-slave" in pod.latest_log() for pod in replicas))
    assert not any(pod.probe("readiness") for pod in replicas)
    primary.create()
    assert settled()[0] is primary
    writer.check()


def outage_with_a_lost_volume():
    step("after all pods were down, a primary that has lost its volume does not resume")
    primary, replicas = settled()
    safe = writer.await_replicas(clients.node(primary), [clients.node(pod) for pod in replicas])
    each(lambda pod: pod.lose(), pods)
    unsafe = writer.since(safe)
    primary.lose_volume()
    each(lambda pod: pod.create(), pods)
    clients.expect_replica(primary)
    writer.check(may_lose=unsafe)


def unnoticed_promotion():
    step("a primary whose own Sentinel had not heard of its promotion resumes, though it is up first")
    primary, replicas = settled()
    each(lambda pod: pod.lose(), pods)
    assert primary is not pods[0], "it needs an earlier failover"
    conf = primary.directory / "data/kvcore.conf"
    text = conf.read_text().replace(f"monitor mymaster {primary.host}", f"monitor mymaster {pods[0].host}")
    conf.write_text(re.sub(r"(?<=config-epoch mymaster )\d+", lambda epoch: str(int(epoch[0]) - 1), text))
    primary.create()
    clients.expect_replica(primary)
    each(lambda pod: pod.create(), replicas)
    assert settled()[0] is primary
    writer.check()


def stop_and_start():
    step("all pods are deleted at once, and return at each other's addresses")
    settled()
    addresses = [pod.ip for pod in pods]
    each(lambda pod: pod.delete(), pods)
    each(lambda pod: pod.create(addresses[pods.index(pod) - 1]), pods)
    settled()
    writer.check()


def needed_vote() -> None:
    step("a replica is gone and the primary is killed; with its vote the group goes on, and has lost nothing")
    primary, (gone, _) = settled()
    gone.lose()
    writer.await_writes()
    primary.crash()
    writer.check()
    gone.create()


def outage_of_a_group() -> None:
    step("after all pods were down, the replicas go on without the primary, which returns without its volume")
    primary, replicas = settled()
    each(lambda pod: pod.lose(), pods)
    each(lambda pod: pod.create(), replicas)
    writer.check()
    primary.lose_volume()
    primary.create()
    assert primary in settled()[1]


def backup_and_restore():
    step("the manual's commands bring a backup back to all pods")
    primary, _ = settled()
    writer.runs = False
    writer.thread.join()
    until("pod 0 has all writes", lambda: clients.node(pods[0]).dbsize() == clients.node(primary).dbsize())
    back_up(release)
    assert clients.node(primary).delete("from") == 1 and clients.node(primary).set("later", 1)
    restore(release)
    settled()
    assert [clients.node(pod).mget("from", "later") for pod in pods] == [[b"redis", None]] * len(pods)
    assert writer.lost() == []


def full_volumes():
    step("with all volumes full, the last primary resumes and serves reads; with space, the Sentinels' state is on them again")
    primary, _ = settled()
    each(lambda pod: pod.lose(), pods)
    fillers = each(fill_volume, pods)
    each(lambda pod: pod.create(), pods)
    assert clients.role(primary) == "master"
    until("it serves reads", lambda: clients.node(primary).get("from") == b"redis", ERRORS)
    assert all("The volume is full" in pod.latest_log() for pod in pods)
    for filler in fillers:
        filler.unlink()
    each(lambda pod: pod.crash(), pods)
    settled()
    assert {clients.node(pod).info("server")["config_file"] for pod in pods} == {"/data/kvcore.conf"}


has_proxy = sys.argv[2] == "operations"
has_majority = sys.argv[2] == "majority"
has_volumes, has_tls, scenarios = {
    "tls": (True, True, [rolling_restart, crash, stop_and_start]),
    "outages": (True, False, [outage_with_a_lost_volume, outage, unnoticed_promotion]),
    "memory": (False, False, [crash, rolling_restart]),
    "operations": (True, True, [crash, backup_and_restore, full_volumes]),
    "majority": (True, True, [rolling_restart, needed_vote, outage_of_a_group, stop_and_start, backup_and_restore]),
}[sys.argv[2]]
VALUES |= {"tls": {"enabled": has_tls}, "persistence": {"enabled": has_volumes}, "primaryService": {"enabled": has_proxy}}
VALUES["replication"]["fencing"] = not has_volumes
VALUES["replicationCommit"] = "majority" if has_majority else "async"
with Release(isolate(), sys.argv[1], VALUES) as release:
    pods, clients = release.pods, Clients(release)
    writer = install()
    for scenario in scenarios:
        scenario()
    step("done")
