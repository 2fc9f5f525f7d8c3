"""Runs the proxy of the Service for the primary, on the test's own address, with a name server for the pods' names."""

import socket
import struct
import subprocess
import threading

from chart import run

ADDRESS = "10.88.0.1"


def serve_names(release, server):
    """Answers questions for the IPv4 address of a pod."""
    while True:
        question, asker = server.recvfrom(512)
        labels, at = [], 12
        while length := question[at]:
            labels.append(question[at + 1 : at + 1 + length].decode())
            at += 1 + length
        ip = {pod.host: pod.ip for pod in release.pods}.get(".".join(labels))
        is_answered = ip is not None and question[at + 1 : at + 3] == b"\0\1"
        record = struct.pack(">HHHIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(ip) if is_answered else b""
        head = question[:2] + struct.pack(">5H", 0x8180 if ip else 0x8183, 1, is_answered, 0, 0)
        server.sendto(head + question[12 : at + 5] + record, asker)


def start(release):
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 53))
    threading.Thread(target=serve_names, args=(release, server), daemon=True).start()
    resolver, config = release.directory / "resolv.conf", release.directory / "haproxy.cfg"
    resolver.write_text("nameserver 127.0.0.1\n")
    run("mount", "--bind", resolver, "/etc/resolv.conf")
    config.write_text(release.objects["ConfigMap", "redis-primary"]["data"]["haproxy.cfg"])
    (container,) = release.objects["Deployment", "redis-primary"]["spec"]["template"]["spec"]["containers"]
    subprocess.Popen(["env", f"POD_IP={ADDRESS}", *container["command"][:-1], config])
