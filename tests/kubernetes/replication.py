"""The chart's primary with replicas and Sentinels, under a writing client.  replication.py KVCORE volumes|memory

`volumes` has TLS. `memory` has no volumes, and fencing.
"""

import sys

from redis.sentinel import Sentinel

from chart import PASSWORD, isolate, step, until
from clients import Clients
from kubelet import Release, each
from writer import ERRORS, Writer

VALUES = {
    "architecture": "replication",
    "replication": {"downAfterMilliseconds": 3000, "failoverTimeoutMilliseconds": 4000},
    "auth": {"password": PASSWORD},
    "serviceMonitor": {"enabled": True},
    "minReadySeconds": 2,
}


def connect():
    sentinels = Sentinel([(pod.host, 26379) for pod in pods], sentinel_kwargs=clients.options)
    return sentinels.master_for("mymaster", **clients.options)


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
    return until("the set has settled", look, ERRORS)


def starts_as_replica(pod):
    assert clients.role(pod) == "slave", f"{pod.name} has come up as a primary"


def install():
    step("the set forms")
    each(lambda pod: pod.create(), pods)
    assert settled()[0] is pods[0]
    assert "redis_up 1" in clients.scrape(pods[1])
    return Writer(connect)


def rolling_restart():
    step("a rolling restart, with new addresses, loses nothing")
    release.roll(starts_as_replica)
    writer.check()


def crash():
    step("a killed primary restarts at once, and comes up as a replica")
    primary, replicas = settled()
    safe = writer.await_replicas(clients.node(primary), [clients.node(pod) for pod in replicas])
    primary.crash()
    unsafe = range(safe, len(writer.acknowledged))
    starts_as_replica(primary)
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
    unsafe = range(safe, len(writer.acknowledged))
    primary.lose_volume()
    each(lambda pod: pod.create(), pods)
    starts_as_replica(primary)
    writer.check(may_lose=unsafe)


def stop_and_start():
    step("all pods are deleted at once, and return at each other's addresses")
    settled()
    addresses = [pod.ip for pod in pods]
    each(lambda pod: pod.delete(), pods)
    each(lambda pod: pod.create(addresses[pods.index(pod) - 1]), pods)
    settled()


has_volumes = {"volumes": True, "memory": False}[sys.argv[2]]
VALUES |= {"tls": {"enabled": has_volumes}, "persistence": {"enabled": has_volumes}}
VALUES["replication"]["fencing"] = not has_volumes
with Release(isolate(), sys.argv[1], VALUES) as release:
    pods, clients = release.pods, Clients(release)
    writer = install()
    rolling_restart()
    crash()
    if has_volumes:
        outage()
        outage_with_a_lost_volume()
    stop_and_start()
    if has_volumes:
        writer.check()
    else:
        writer.await_writes()
    step("done")
