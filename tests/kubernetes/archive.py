"""A release with an archiver is flushed. The manual's commands undo that, and a cluster starts from the same archive."""

import time
from pathlib import Path

import redis
from chart import PASSWORD, render, run, step, until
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


def check_authorities():
    for source, kind in ("caSecret", "secret"), ("caConfigMap", "configMap"):
        archive = {"url": "s3://bucket/shop", source: "private", "caKey": "root.pem"}
        objects = render({"auth": {"enabled": False}, "archive": archive, "restore": {"from": "s3://bucket/old"}})
        for workload, containers in (("Deployment", "redis-archiver"), "containers"), (("StatefulSet", "redis"), "initContainers"):
            pod = objects[workload]["spec"]["template"]["spec"]
            container = pod[containers][-1]
            file = Path(next(variable["value"] for variable in container["env"] if variable["name"] == "AWS_CA_BUNDLE"))
            name = next(mount["name"] for mount in container["volumeMounts"] if mount["mountPath"] == str(file.parent))
            volume = next(volume[kind] for volume in pod["volumes"] if volume["name"] == name)
            assert "private" in volume.values() and volume["items"] == [{"key": "root.pem", "path": file.name}]


def check_metrics_address():
    command = render(VALUES)["Deployment", "redis-archiver"]["spec"]["template"]["spec"]["containers"][0]["command"]
    words = run(*("echo" if word == "kvcore" else word for word in command)).split()
    address = "[::]" if Path("/proc/net/if_inet6").exists() else "0.0.0.0"
    assert [*words[:2], words[-1]] == ["--archive", ARCHIVE["url"], f"--archive-metrics={address}:9121"], words


step("the archiver and a restore get the store's authority, and the metrics are on IPv6 too")
check_authorities()
check_metrics_address()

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
