"""Connections to a release, made from its Secrets as a user would make them."""

import base64
import ssl
import urllib.request

import redis
from chart import until
from redis.backoff import NoBackoff
from redis.retry import Retry
from release import Pod
from writer import ERRORS


class Clients:
    def __init__(self, release):
        self.release = release
        self.options = {"socket_timeout": 10, "socket_connect_timeout": 1, "retry": Retry(NoBackoff(), 0)}
        if ("Secret", release.name) in release.objects:
            self.options["password"] = release.secret(release.name, "redis-password")
        if ("Secret", "redis-tls") in release.objects:
            files = release.write_secret("redis-tls")
            self.options |= {"ssl": True, "ssl_check_hostname": True, "ssl_ca_certs": str(files / "ca.crt")}
            self.options |= {"ssl_certfile": str(files / "tls.crt"), "ssl_keyfile": str(files / "tls.key")}
        # For a client that tries again, and should soon notice a host that has fallen silent.
        self.impatient = self.options | {"socket_timeout": 2}

    def node(self, pod, **options):
        return redis.Redis(pod.host, **{"port": 6379, **self.options, **options})

    def role(self, pod):
        """The first answer of the pod's node."""
        return until(f"{pod.name} answers", lambda: self.node(pod).info("replication")["role"], ERRORS)

    def expect_replica(self, pod):
        assert self.role(pod) == "slave", f"{pod.name} is a primary"

    def has_seat(self, pod: Pod) -> bool:
        """Whether the pod's node votes, and hears all members of its group."""
        info = self.node(pod).info("replication")
        return info["kvcore_majority_voter"] == 1 and info["kvcore_majority_online"] == info["kvcore_majority_size"]

    def scrape(self, pod):
        """What Prometheus gets if it follows the ServiceMonitor."""
        (endpoint,) = self.release.objects["ServiceMonitor", "redis"]["spec"]["endpoints"]
        (port,) = [each for each in self.release.objects["Service", "redis-metrics"]["spec"]["ports"] if each["name"] == endpoint["port"]]
        assert port["port"] == 9121
        user = ":".join(self.release.secret(**endpoint["basicAuth"][part]) for part in ["username", "password"])
        host, context = pod.ip, None
        if tls := endpoint.get("tlsConfig"):
            ca, cert, key = (self.release.write_secret(at["name"]) / at["key"] for at in [tls["ca"]["secret"], tls["cert"]["secret"], tls["keySecret"]])
            context = ssl.create_default_context(cafile=ca)
            context.load_cert_chain(cert, key)
            wrap = context.wrap_socket
            context.wrap_socket = lambda connection, **_: wrap(connection, server_hostname=tls["serverName"])
        url = f"{endpoint['scheme']}://{host}:{pod.port(port['targetPort'])}{endpoint['path']}"
        request = urllib.request.Request(url, headers={"Authorization": "Basic " + base64.b64encode(user.encode()).decode()})
        with urllib.request.urlopen(request, context=context, timeout=30) as reply:
            return reply.read().decode().splitlines()
