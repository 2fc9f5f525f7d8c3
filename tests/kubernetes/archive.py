"""A release with an archiver is flushed. The manual's commands undo that, and a cluster starts from the same archive."""

import time

import redis
from chart import PASSWORD, run, step, until
from clients import Clients
from redis.cluster import ClusterNode, RedisCluster
from release import Pod, Release, each
from writer import ERRORS

from node import Node

ARCHIVE = {"url": "file:///archive/shop", "existingClaim": "data-store-0", "resources": {"requests": {"cpu": "50m"}}}
VALUES = {"architecture": "replication", "auth": {"password": PASSWORD}, "tls": {"enabled": True}, "archive": ARCHIVE}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
KEYS = {f"order:{n}": b"%d" % n for n in range(500)}


def restore(*arguments):
    return run("kubectl", "exec", "deployment/redis-archiver", "--", "kvcore", "--restore", ARCHIVE["url"], *arguments)


def primary(release):
    def find():
        return next((pod for pod in release.pods if Clients(release).node(pod).info("replication")["role"] == "master"), None)

    return until("there is a primary", find, ERRORS)


def start_from_archive(node, name, moment, **values):
    values |= {"archive": {"existingClaim": "data-store-0"}, "restore": {"from": ARCHIVE["url"], "to": moment}}
    release = Release(node, values, name)
    each(lambda pod: pod.create(), release.pods)
    release.await_ready()
    return release


with Node() as node:
    node.start_kubelet()
    with Release(node, VALUES) as shop:
        Pod(shop, "store-0")
        node.create("default", {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data-store-0"}, "spec": CLAIM})
        each(lambda pod: pod.create(), shop.pods)
        shop.await_ready()
        until("the archive has a moment", lambda: " to " in restore("--list"), [AssertionError])

        step("writes, a failover and a flush are archived")
        first = primary(shop)
        until("it may hand over", lambda: all(Clients(shop).node(pod).config_get("replica-priority")["replica-priority"] != "0" for pod in shop.pods))
        assert Clients(shop).node(first).mset(KEYS)
        first.delete()
        first.create()
        shop.await_ready()
        time.sleep(1)
        client: redis.Redis = Clients(shop).node(primary(shop))
        assert client.flushall()
        moment = until("the flush is listed", lambda: [line.split()[0] for line in restore("--deletions").splitlines() if "FLUSHALL" in line])[0]

        step("the keys are copied back")
        tls = [f"--archive-{flag}-file=/etc/kvcore-tls/{file}" for flag, file in [("ca-cert", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key")]]
        restore("--to", moment, "--keys", "order:*", "--into", "rediss://redis:26379", *tls)
        assert client.mget(KEYS) == list(KEYS.values())

        step("a replicated release and a cluster start from the moment before the flush")
        with start_from_archive(node, "copy", moment, architecture="replication") as copy:
            assert [Clients(copy).node(pod).mget(KEYS) for pod in copy.pods] == [list(KEYS.values())] * 3
        with start_from_archive(node, "wide", moment, architecture="cluster") as wide:
            until("all pods have joined", lambda: all("has its place" in pod.latest_log() for pod in wide.pods))

            def read():
                return RedisCluster(startup_nodes=[ClusterNode(wide.pods[0].host, 6379)], **Clients(wide).options).mget_nonatomic(KEYS)

            assert until("the cluster serves", read, ERRORS) == list(KEYS.values())
        step("done")
