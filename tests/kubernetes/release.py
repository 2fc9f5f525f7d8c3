"""An installed release of the chart, and what can happen to its pods.

A test decides when a pod returns. For that the node is cordoned, and each pod gets a toleration unless the test holds it back. The test's
own clients find the pods in /etc/hosts, without the delay of the name server.
"""

import base64
import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml
from chart import CHART, helm, run, until

from node import ADDRESS, is_ready

OBJECTS = "/api/v1/namespaces/default"
LOCAL_VALUES = {
    "global": {"imageRegistry": "localhost"},
    # All pods of a test have to fit one small host.
    "resources": {"requests": {"cpu": "50m", "memory": "100Mi"}},
    # Longer than the name server caches an address.
    "minReadySeconds": 3,
}
TOLERATION = {"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}
# A line of kvcore, of the chart's scripts, or of this file.
LOG_LINE = re.compile(r"\d+:([MSX] |signal)|.{20} chart: |==== ")


def each(action, pods):
    with ThreadPoolExecutor(len(pods)) as pool:
        return list(pool.map(action, pods))


class Watch:
    """Follows all pods: schedules them, publishes their addresses, and keeps their logs beyond their end."""

    def __init__(self, node):
        self.node, self.lock = node, threading.RLock()
        self.pods, self.held, self.logs, self.exit_codes = {}, set(), {}, {}
        node.request("PATCH", "/api/v1/nodes/node", {"spec": {"unschedulable": True}})
        for job in [self.follow, self.keep_logs]:
            threading.Thread(target=job, daemon=True).start()

    def follow(self):
        for line in self.node.open("GET", f"{OBJECTS}/pods?watch=true", timeout=None):
            event = json.loads(line)
            if event["type"] == "ERROR":
                print("The API server has ended the watch:", event["object"].get("message"))
                time.sleep(1)
                return self.follow()
            pod, name = event["object"], event["object"]["metadata"]["name"]
            with self.lock:
                self.pods[name] = pod
                for container in pod["status"].get("containerStatuses", []):
                    self.exit_codes[pod["metadata"]["uid"]] = container["state"].get("terminated", {}).get("exitCode")
                if event["type"] == "DELETED":
                    del self.pods[name]
                self.admit(name)
                self.publish()

    def admit(self, name):
        with self.lock, contextlib.suppress(OSError):
            if name in self.pods and name not in self.held and TOLERATION not in (given := self.pods[name]["spec"].get("tolerations", [])):
                self.node.request("PATCH", f"{OBJECTS}/pods/{name}", {"spec": {"tolerations": [*given, TOLERATION]}})

    def publish(self):
        lines = ["127.0.0.1 localhost", f"{ADDRESS} node"]
        for name, pod in self.pods.items():
            if "podIP" in pod["status"] and "subdomain" in pod["spec"]:
                lines.append(f"{pod['status']['podIP']} {name}.{pod['spec']['subdomain']}.default.svc.cluster.local")
        # One write of a fixed size, so that a reader never finds the file empty.
        with open("/etc/hosts", "r+") as file:
            file.write("\n".join(lines).ljust(4000, "\n"))

    def keep_logs(self):
        while True:
            with self.lock, contextlib.suppress(OSError):
                for path in Path("/var/log/pods").glob("*/kvcore/*.log"):
                    if path not in self.logs:
                        self.logs[path] = os.open(path, os.O_RDONLY)
            time.sleep(0.2)

    def logs_of(self, name):
        """One for each start of the pod's container, the oldest first."""
        with self.lock:
            files = [file for path, file in self.logs.items() if path.parts[4].split("_")[1] == name]
        texts = [os.pread(file, 1 << 26, 0).decode(errors="replace") for file in files]
        return [re.sub(r"(?m)^\S+ std\w+ [FP] ", "", text) for text in texts]


class Release:
    """Its pods wait for `Pod.create`. As a context it prints their logs after a failure, and checks their scripts and hooks otherwise."""

    def __init__(self, node, values, name="redis", chart=CHART):
        if not hasattr(node, "watch"):
            node.watch = Watch(node)
        self.node, self.name, self.directory, self.pods = node, name, node.home, []
        # The ids of the pods whose preStop hook cannot succeed.
        self.doomed = set()
        node.watch.held |= {f"{name}-{n}" for n in range(12)}
        self.upgrade(values, "install", chart)

    def upgrade(self, values, action="upgrade", chart=CHART):
        """Does not wait for the pods."""
        self.values = values
        done = helm(action, LOCAL_VALUES | values, release=self.name, chart=chart)
        assert done.returncode == 0, done.stderr
        self.read_objects()

    def read_objects(self):
        manifest = yaml.safe_load_all(run("helm", "get", "manifest", self.name))
        self.objects = {(thing["kind"], thing["metadata"]["name"]): thing for thing in manifest if thing}
        count = self.objects["StatefulSet", self.name]["spec"]["replicas"]
        self.pods[:] = self.pods[:count] + [Pod(self, f"{self.name}-{n}") for n in range(len(self.pods), count)]

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for pod in self.pods if failure else []:
            print(f"---- {pod.name}", *pod.log().splitlines()[-150:], sep="\n")
        if failure:
            print(run("kubectl", "get", "pods", "--output=wide"), run("kubectl", "events", "--types=Warning")[-3000:])
            return
        strange = {line for pod in self.pods for line in pod.log().splitlines() if not LOG_LINE.match(line)}
        assert not strange, f"the scripts have printed errors: {strange}"
        events = self.node.get(f"{OBJECTS}/events?fieldSelector=reason=FailedPreStopHook")["items"]
        names = [pod.name for pod in self.pods]
        failed = [event for event in events if event["involvedObject"]["name"] in names and event["involvedObject"]["uid"] not in self.doomed]
        assert not failed, f"hooks have failed: {failed}"

    def secret(self, name, key):
        return base64.b64decode(self.node.get(f"{OBJECTS}/secrets/{name}")["data"][key]).decode()

    def add_secret(self, name, texts):
        self.node.create("default", {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": texts})

    def write_secret(self, name):
        """Returns a directory with a file for each key."""
        directory = self.directory / name
        directory.mkdir(exist_ok=True)
        for key in self.node.get(f"{OBJECTS}/secrets/{name}")["data"]:
            (directory / key).write_text(self.secret(name, key))
        return directory

    def await_ready(self):
        until("the pods are ready", lambda: all(pod.is_ready() for pod in self.pods))

    def await_rollout(self):
        run("kubectl", "rollout", "status", f"statefulset/{self.name}", "--timeout=6m")
        self.await_ready()

    def roll(self):
        """A rolling update, in which each node must end well."""
        ids = [pod.id for pod in self.pods]
        run("kubectl", "rollout", "restart", f"statefulset/{self.name}")
        self.await_rollout()
        assert [self.node.watch.exit_codes[each] for each in ids] == [0] * len(ids)


class Pod:
    numbers = itertools.count()

    def __init__(self, release, name):
        self.release, self.node, self.watch, self.name = release, release.node, release.node.watch, name
        self.host = f"{name}.{release.name}-headless.default.svc.cluster.local"
        self.provide_volume()

    def provide_volume(self):
        """A new, empty one for the pod's next claim."""
        name = f"volume-{next(self.numbers)}"
        self.volume = self.release.directory / name
        (self.volume / "lost+found").mkdir(0o700, parents=True)
        self.volume.chmod(0o777)
        anywhere = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}
        spec = {"storageClassName": "local", "capacity": {"storage": "8Gi"}, "accessModes": ["ReadWriteOnce"]}
        spec |= {"local": {"path": str(self.volume)}, "nodeAffinity": {"required": anywhere}}
        spec["claimRef"] = {"namespace": "default", "name": f"data-{self.name}"}
        self.node.create("", {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})

    # ---- its state ----

    @property
    def state(self):
        return self.watch.pods.get(self.name, {"metadata": {}, "status": {}})

    @property
    def id(self):
        return self.state["metadata"].get("uid")

    @property
    def ip(self):
        return self.state["status"].get("podIP")

    @property
    def container(self):
        return self.state["status"].get("containerStatuses", [{}])[0]

    @property
    def pid(self):
        """Of the container's first process."""

        def read():
            name = self.container["containerID"].removeprefix("containerd://")
            return int(Path(f"/run/containerd/io.containerd.runtime.v2.task/k8s.io/{name}/init.pid").read_text())

        return until("the container runs", read, [KeyError, OSError])

    def is_ready(self):
        return is_ready(self.state) and "deletionTimestamp" not in self.state["metadata"]

    def port(self, name):
        return next(port["containerPort"] for port in self.state["spec"]["containers"][0]["ports"] if port["name"] == name)

    def log(self):
        return "==== restart\n".join(self.watch.logs_of(self.name))

    def latest_log(self):
        return "".join(self.watch.logs_of(self.name)[-1:])

    def execute(self, *command):
        return subprocess.run(["kubectl", "exec", self.name, "--", *command], check=False, capture_output=True, text=True, timeout=300)

    # ---- what happens to it ----

    def create(self, ip=None):
        """Lets the pod be scheduled, and waits until its container has started. For `ip`, no other pod may be starting."""
        starts = len(self.watch.logs_of(self.name))
        if ip:
            until("the address is free", lambda: not Path("/var/lib/cni/networks/pods", ip).exists())
            self.node.give_next(ip)
        self.watch.held.discard(self.name)
        self.watch.admit(self.name)
        until(f"{self.name} has started", lambda: self.ip and len(self.watch.logs_of(self.name)) > starts)
        assert ip in (None, self.ip)

    def delete(self):
        """The node must end well. The next pod waits for `create`."""
        old = self.id
        self.watch.held.add(self.name)
        self.node.request("DELETE", f"{OBJECTS}/pods/{self.name}")
        until(f"{self.name} is gone", lambda: self.id != old, seconds=120)
        assert self.watch.exit_codes[old] == 0, f"{self.name} has not ended well"

    def lose(self):
        """The host fails: the network falls silent, and the processes end. An operator removes the pod."""
        old, pid, ip = self.id, self.pid, self.ip
        self.watch.held.add(self.name)
        self.release.doomed.add(old)
        run("nsenter", "--target", pid, "--net", "ip", "link", "set", "eth0", "down")
        os.kill(pid, signal.SIGKILL)
        self.node.request("DELETE", f"{OBJECTS}/pods/{self.name}?gracePeriodSeconds=0")
        until(f"{self.name} is gone", lambda: self.id != old and not Path("/var/lib/cni/networks/pods", ip).exists())

    def lose_volume(self):
        for path in self.volume.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def crash(self):
        """kill -9. Returns when the kubelet has started the container again."""
        restarts, starts = self.container["restartCount"], len(self.watch.logs_of(self.name))
        os.kill(self.pid, signal.SIGKILL)
        until("the container restarts", lambda: self.container["restartCount"] > restarts and len(self.watch.logs_of(self.name)) > starts)
