"""The chart's single node, as a user of the bitnami chart would try it."""

import socket
import struct

import redis
from chart import PASSWORD, run, step, until
from clients import Clients
from procedures import back_up, damage_log, fill_volume, follow, limit_volume, restore
from release import Release

from node import Node

VALUES = {
    "auth": {
        "password": PASSWORD,
        "usersExistingSecret": "mine",
        "aclUsers": {"reader": {"permissions": "~* +@read"}, "writer": {"permissions": "~w:* +set", "password": "inline"}},
    },
    "persistence": {"existingClaim": "data-redis-0"},
    "env": {"REDIS_DISABLE_COMMANDS": "GET"},
    "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
    "resources": {"requests": {"cpu": "1500m", "memory": "400Mi"}, "limits": {"memory": "400Mi"}},
    "serviceMonitor": {"enabled": True},
    "config": 'maxmemory-policy allkeys-lru\nrename-command FLUSHALL ""\nuser old on >line +ping',
}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}


def try_out(release):
    (pod,), clients = release.pods, Clients(release)
    release.add_secret("mine", {"reader": PASSWORD})
    release.node.create("default", {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data-redis-0"}, "spec": CLAIM})
    limit_volume(pod)
    pod.create()
    release.await_ready()

    step("the Secret has the password, and the first port is the node's")
    assert release.secret("redis", "redis-password") == PASSWORD
    assert pod.state["spec"]["containers"][0]["ports"][0]["containerPort"] == 6379
    node = clients.node(pod, port="6379", db=2)
    assert node.info("memory")["maxmemory"] == 300 << 20
    assert node.info("memory")["maxmemory_policy"] == "allkeys-lru"
    assert (node.info("server")["kvcore_cores"], node.info("server")["multiplexing_api"]) == (2, "io_uring")
    assert (node.set("test", "Hello World!"), node.get("test"), node.delete("test"), node.get("test")) == (True, b"Hello World!", 1, None)
    try:
        clients.node(pod, password=None).ping()
        raise AssertionError("no password is needed")
    except redis.AuthenticationError:
        pass

    step("a shell in the container has the image's user, a read-only root, and a redis-cli that is logged in")
    assert pod.execute("id", "-u").stdout == "999\n"
    assert "Read-only file system" in pod.execute("touch", "/file").stderr
    assert pod.execute("redis-cli", "set", "foo", "hello").stdout == "OK\n"

    step("users have their passwords and permissions; a variable of the image is named")
    assert clients.node(pod, username="reader").get("foo") == b"hello"
    assert clients.node(pod, username="writer", password="inline").set("w:1", 1)
    assert clients.node(pod, username="old", password="line").ping()
    assert "no permissions" in clients.node(pod).acl_dryrun("reader", "set", "foo", "x").decode()
    assert "REDIS_DISABLE_COMMANDS has no effect" in pod.log()

    step("a backup is restored, and a damaged one is refused")
    back_up(release)
    clients.node(pod).mset({"foo": "changed", "later": 1})
    damaged = pod.execute("sh", "-c", "sh /etc/kvcore/backup.sh | head -c 100 | sh /etc/kvcore/restore.sh")
    assert damaged.returncode == 1 and "Nothing will be restored" in damaged.stderr, damaged
    restore(release)
    release.await_ready()
    assert clients.node(pod).mget("foo", "later") == [b"hello", None]

    step("on a full volume the pod starts, serves reads and can be backed up")
    filler = fill_volume(pod)
    pod.crash()
    until("it serves reads", lambda: clients.node(pod).get("foo") == b"hello", [redis.RedisError])
    back_up(release)
    filler.unlink()

    step("a tunnel that is killed leaves no client behind")
    tunnel = socket.create_connection((pod.ip, 6379))
    tunnel.sendall(b"*2\r\n$3\r\nGET")
    address = "{}:{}".format(*tunnel.getsockname())
    until("the client is listed", lambda: address in [each["addr"] for each in node.client_list()])
    tunnel.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    tunnel.close()
    until("the client is gone", lambda: address not in [each["addr"] for each in node.client_list()])

    step("the ServiceMonitor leads to the metrics")
    assert "redis_up 1" in clients.scrape(pod)

    step("the data outlives the container and the pod; the new pod has no password")
    pod.crash()
    release.await_ready()
    assert clients.node(pod).get("foo") == b"hello"
    release.upgrade({**VALUES, "auth": {"enabled": False}})
    release.await_rollout()
    assert clients.node(pod, password=None).get("foo") == b"hello"

    step("a pod that crashes on a damaged log is repaired")
    for number in range(100):
        clients.node(pod, password=None).set("last", number)
    pod.delete()
    damage_log(pod)
    pod.create()
    until("it crashes", lambda: pod.container["restartCount"] > 0)
    follow(release, "Repairing a damaged AOF")
    assert clients.node(pod, password=None).get("foo") == b"hello"
    assert list(pod.volume.glob("appendonlydir/*.cut-*"))

    step("a TLS Secret needs no authority, unless clients must show certificates")
    key, certificate = release.directory / "key", release.directory / "crt"
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=node", "-keyout", key, "-out", certificate)
    release.add_secret("issued", {"server.crt": certificate.read_text(), "server.key": key.read_text()})
    tls = {"enabled": True, "existingSecret": "issued", "serverPublicKey": "server.crt", "serverKey": "server.key"}
    release.upgrade({**VALUES, "tls": {**tls, "authClients": False}})
    release.await_rollout()
    assert clients.node(pod, ssl=True, ssl_ca_certs=str(certificate), ssl_check_hostname=False).get("foo") == b"hello"
    back_up(release)
    release.upgrade({**VALUES, "tls": tls})
    until("the start is refused", lambda: "There is no /etc/kvcore-tls/ca.crt" in pod.log())


with Node() as host:
    host.start_kubelet()
    with Release(host, VALUES) as installed:
        try_out(installed)
