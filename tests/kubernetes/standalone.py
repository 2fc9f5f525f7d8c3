"""The chart's single node, as a user of the bitnami chart would try it.  standalone.py KVCORE"""

import socket
import struct
import sys

import redis

from chart import PASSWORD, isolate, step, until
from clients import Clients
from kubelet import Release

VALUES = {
    "auth": {"password": PASSWORD},
    "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
    "resources": {"requests": {"cpu": "1500m", "memory": "400Mi"}, "limits": {"memory": "400Mi"}},
    "serviceMonitor": {"enabled": True},
    "config": 'maxmemory-policy allkeys-lru\nrename-command FLUSHALL ""',
}

with Release(isolate(), sys.argv[1], VALUES) as release:
    (pod,), clients = release.pods, Clients(release)
    pod.create()
    release.await_ready()

    step("the Secret has the password, and the first port is the node's")
    assert release.secret("redis", "redis-password") == PASSWORD
    assert pod.container["ports"][0]["containerPort"] == 6379
    node = clients.node(pod, port="6379", db=2)
    assert node.info("memory")["maxmemory"] == 300 << 20
    assert node.info("memory")["maxmemory_policy"] == "allkeys-lru"
    assert (node.info("server")["kvcore_cores"], node.info("server")["multiplexing_api"]) == (2, "epoll")
    assert (node.set("test", "Hello World!"), node.get("test"), node.delete("test"), node.get("test")) == (True, b"Hello World!", 1, None)
    try:
        clients.node(pod, password=None).ping()
        raise AssertionError("no password is needed")
    except redis.AuthenticationError:
        pass

    step("a shell in the container has a user without a name, a read-only root, and a redis-cli that is logged in")
    assert pod.execute("id", "-u").stdout == "1000680000\n"
    assert "Read-only file system" in pod.execute("touch", "/file").stderr
    assert pod.execute("redis-cli", "set", "foo", "hello").stdout == "OK\n"

    step("a tunnel that is killed leaves no client behind")
    tunnel = socket.create_connection((pod.ip, 6379))
    tunnel.sendall(b"*2\r\n$3\r\nGET")
    address = "%s:%d" % tunnel.getsockname()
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
    release.roll()
    assert clients.node(pod, password=None).get("foo") == b"hello"
