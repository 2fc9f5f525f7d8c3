"""The chart's primary with replicas and Sentinels, under a writing client.  replication.py tls|outages|memory|service|care|majority

`memory` has no volumes, fencing, and epoll. `service` has TLS and small volumes, and writes through the Service for the primary.
`care` follows the manual's procedures. `majority` has TLS, and commits by majority.
"""

import contextlib
import re
import signal
import subprocess
import sys

import redis
from chart import PASSWORD, run, step, until
from clients import Clients
from procedures import back_up, damage_log, fill_volume, follow, limit_volume, restore
from redis.sentinel import Sentinel
from release import OBJECTS, Release, each
from writer import ERRORS, Writer

from node import Node

VALUES = {
    "architecture": "replication",
    "replication": {"downAfterMilliseconds": 3000, "failoverTimeoutMilliseconds": 4000},
    "auth": {"password": PASSWORD},
    "serviceMonitor": {"enabled": True},
    "config": "appendfsync always",
    "terminationGracePeriodSeconds": 40,
}


def connect():
    if has_proxy:
        return redis.Redis("redis-primary.default.svc.cluster.local", **clients.impatient)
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
        fill_with_redis(pods[0].volume)
    each(lambda pod: pod.create(), pods)
    assert settled()[0] is pods[0]
    assert clients.node(pods[2]).get("from") == (b"redis" if has_volumes else None)
    assert "redis_up 1" in clients.scrape(pods[1])
    assert clients.node(pods[1]).info("server")["multiplexing_api"] == ("io_uring" if has_volumes else "epoll")
    return Writer(connect)


def rolling_restart():
    step("a rolling restart, with new addresses, loses nothing")
    settled()
    release.roll()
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
    assert not any(pod.is_ready() for pod in replicas)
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
    conf = primary.volume / "kvcore.conf"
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
    for pod in pods:
        pod.create(addresses[pods.index(pod) - 1])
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
    writer.stop()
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


def silent_name_server():
    step("the primary's pod is deleted while the name server is silent; it hands over all the same")
    primary, replicas = settled()
    node.programs["coredns"].send_signal(signal.SIGSTOP)
    primary.delete()
    assert "master" in [clients.role(pod) for pod in replicas]
    writer.check()
    node.programs["coredns"].send_signal(signal.SIGCONT)
    primary.create()


def failed_handover():
    step("a primary that cannot reach its replicas refuses writes once its pod is to stop")
    primary, replicas = settled()
    writer.stop()
    writer.await_replicas(clients.node(primary), [clients.node(pod) for pod in replicas])
    client = clients.node(primary)
    for pod in replicas:
        run("nsenter", "--target", primary.pid, "--net", "iptables", "-A", "INPUT", "-s", pod.ip, "-j", "DROP")
    release.doomed.add(old := primary.id)
    node.request("DELETE", f"{OBJECTS}/pods/{primary.name}")

    def is_refused():
        try:
            client.set("unconfirmed", 1)
        except redis.ResponseError as error:
            return "NOREPLICAS" in str(error)

    until("it refuses writes", is_refused)
    with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
        while primary.id == old:
            assert is_refused()
    until("the pod is replaced", lambda: primary.id != old)
    assert primary in settled()[1]
    writer.start()
    writer.check()


def new_password():
    step("the password changes without a loss or an outage")
    passwords = {"OLD": PASSWORD, "NEW": "new, " + PASSWORD}
    follow(release, "Changing the password", 0, **passwords)
    settled()
    clients.options["password"] = clients.impatient["password"] = passwords["NEW"]
    writer.check()
    follow(release, "Changing the password", 1, **passwords)
    settled()
    writer.check()
    for pod in pods:
        for port in (6379, 26379):
            with contextlib.suppress(redis.AuthenticationError):
                assert not clients.node(pod, port=port, password=PASSWORD).ping(), "the old password is accepted"


def larger_volumes():
    step("the claims grow, and no pod restarts")
    ids = [pod.id for pod in pods]
    follow(release, "Growing the volumes")
    release.await_rollout()
    claims = node.get(f"{OBJECTS}/persistentvolumeclaims")["items"]
    claims += node.get("/apis/apps/v1/namespaces/default/statefulsets/redis")["spec"]["volumeClaimTemplates"]
    assert [claim["spec"]["resources"]["requests"]["storage"] for claim in claims] == ["16Gi"] * 4
    assert [pod.id for pod in pods] == ids


def damaged_log():
    step("after all pods were down, the last primary's log is damaged; repaired, it returns as a replica")
    primary, replicas = settled()
    assert primary is pods[0], "the manual names this pod"
    safe = writer.await_replicas(clients.node(primary), [clients.node(pod) for pod in replicas])
    each(lambda pod: pod.lose(), pods)
    unsafe = writer.since(safe)
    damage_log(primary)
    each(lambda pod: pod.create(), pods)
    until("it crashes", lambda: primary.container["restartCount"] > 0)
    follow(release, "Repairing a damaged AOF")
    assert primary in settled()[1]
    writer.check(may_lose=unsafe)


has_proxy = sys.argv[1] == "service"
has_majority = sys.argv[1] == "majority"
has_volumes, has_tls, scenarios = {
    "tls": (True, True, [rolling_restart, crash, stop_and_start, silent_name_server]),
    "outages": (True, False, [outage_with_a_lost_volume, outage, unnoticed_promotion, failed_handover]),
    "memory": (False, False, [crash, rolling_restart]),
    "service": (True, True, [crash, backup_and_restore, full_volumes]),
    "care": (True, False, [damaged_log, larger_volumes, new_password]),
    "majority": (True, True, [rolling_restart, needed_vote, outage_of_a_group, stop_and_start, backup_and_restore]),
}[sys.argv[1]]
VALUES |= {"tls": {"enabled": has_tls}, "persistence": {"enabled": has_volumes}, "primaryService": {"enabled": has_proxy}}
VALUES |= {"replicationCommit": "majority" if has_majority else "async", "seccompProfile": "" if has_volumes else "no-io-uring.json"}
VALUES["replication"]["fencing"] = not has_volumes
with Node() as node:
    node.start_kubelet()
    with Release(node, VALUES) as release:
        pods, clients = release.pods, Clients(release)
        writer = install()
        for scenario in scenarios:
            scenario()
        step("done")
