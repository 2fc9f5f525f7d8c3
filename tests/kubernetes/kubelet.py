"""Stands in for the kubelet, the pod network and the DNS, and runs the StatefulSet that the chart renders.

A pod is a network namespace on a bridge. Its container has a read-only root with only the image's programs on its PATH, and the
user, variables, volumes, command, probes and preStop hook of the pod's template. Names are in an /etc/hosts for each pod.
"""

import base64
import contextlib
import http.client
import itertools
import json
import math
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from chart import ROOT, render, run, until

# Besides kvcore: redis-cli, a shell, grep, sed, and these of coreutils.
PROGRAMS = "redis-cli sh grep sed cat cut date env head id mkdir mv od paste printenv rm seq sha1sum sha256sum"
PROGRAMS += " sleep sort sync tail timeout touch tr truncate wc"
UNITS = {"Mi": 1 << 20, "Gi": 1 << 30, "m": 0.001}
# For this long the pods still get a name's old address, as from a caching name server.
DNS_LAG_SECONDS = 1.5
# A line of kvcore, of the chart's scripts, of this file, or of unshare after a kill.
LOG_LINE = re.compile(r"\d+:([MSX] |signal)|.{20} chart: |==== |unshare: ")


def amount(quantity):
    number = str(quantity).rstrip("MGim")
    return math.ceil(float(number) * UNITS.get(str(quantity)[len(number) :], 1))


def each(action, pods):
    with ThreadPoolExecutor(len(pods)) as pool:
        return list(pool.map(action, pods))


def overwrite(path, text):
    """One write of a fixed size, so that a reader never finds the file empty."""
    file = os.open(path, os.O_WRONLY | os.O_CREAT, 0o644)
    os.write(file, text.ljust(4000, "\n").encode())
    os.close(file)


class Release:
    """The rendered chart, installed. As a context it prints the pods' logs after a failure."""

    def __init__(self, directory, kvcore, values):
        self.directory, self.kvcore = directory, Path(kvcore).resolve()
        self.addresses = (f"10.88.{n // 250}.{n % 250 + 2}" for n in itertools.count())
        self.links, self.lock, self.pods = itertools.count(), threading.Lock(), []
        run("ip", "link", "add", "pods", "type", "bridge")
        run("ip", "address", "add", "10.88.0.1/16", "dev", "pods")
        run("ip", "link", "set", "pods", "address", "02:00:00:00:00:01", "up")
        overwrite(directory / "hosts", "")
        run("mount", "--bind", directory / "hosts", "/etc/hosts")
        self.objects = {}
        self.upgrade(values)

    def upgrade(self, values):
        """Keeps generated and foreign Secrets, as with an API server. Adds pods, but starts none."""
        self.objects = render(values) | {key: each for key, each in self.objects.items() if key[0] == "Secret" and key[1] != "redis-users"}
        self.set = self.objects["StatefulSet", "redis"]["spec"]
        self.pods += [Pod(self, f"redis-{n}") for n in range(len(self.pods), self.set["replicas"])]

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for pod in self.pods if failure else []:
            print(f"---- {pod.name}", *pod.log().splitlines()[-150:], sep="\n")
        strange = {line for pod in self.pods for line in pod.log().splitlines() if not LOG_LINE.match(line)}
        assert failure or not strange, f"the scripts have printed errors: {strange}"

    def secret(self, name, key):
        return base64.b64decode(self.objects["Secret", name]["data"][key]).decode()

    def add_secret(self, name, texts):
        self.objects["Secret", name] = {"data": {key: base64.b64encode(text.encode()) for key, text in texts.items()}}

    def write_secret(self, name):
        """Returns a directory with a file for each key."""
        directory = self.directory / name
        directory.mkdir(exist_ok=True)
        for key in self.objects["Secret", name]["data"]:
            (directory / key).write_text(self.secret(name, key))
        return directory

    def hosts(self):
        return "127.0.0.1 localhost\n" + "".join(f"{pod.ip} {pod.host}\n" for pod in self.pods if pod.ip)

    def publish(self):
        """The test's own clients see an address at once, the pods later."""

        def tell_pods():
            with self.lock:
                for pod in self.pods:
                    overwrite(pod.root / "etc/hosts", self.hosts())

        with self.lock:
            overwrite(self.directory / "hosts", self.hosts())
        threading.Timer(DNS_LAG_SECONDS, tell_pods).start()

    def await_ready(self, pods=None):
        until("the pods are ready", lambda: all(pod.probe("readiness") for pod in pods or self.pods))
        assert all(pod.probe("startup") and pod.probe("liveness") for pod in pods or self.pods)

    def roll(self, check=lambda pod: None):
        """A rolling update. `check` sees each old pod after its preStop hook, and each new pod before it is ready."""
        for pod in reversed(self.pods):
            pod.delete(check)
            pod.create()
            check(pod)
            self.await_ready([pod])
            time.sleep(self.set.get("minReadySeconds", 0))
        self.await_ready()


class Pod:
    def __init__(self, release, name):
        self.release, self.name, self.ip, self.process, self.restarts = release, name, None, None, 0
        self.host = f"{name}.{release.set['serviceName']}.default.svc.cluster.local"
        self.directory = release.directory / name
        self.root = self.directory / "root"
        for path in ["etc", "image", "usr", "proc", "dev"]:
            (self.root / path).mkdir(parents=True)
        for path in ["bin", "lib", "lib64"]:
            (self.root / path).symlink_to(f"usr/{path}")
        for program in PROGRAMS.split():
            (self.root / "image" / program).symlink_to(os.path.realpath(shutil.which(program, path="/usr/bin:/usr/local/bin")))
        (self.root / "image/kvcore").touch()
        (self.root / "etc/nsswitch.conf").write_text("hosts: files\n")

    # ---- the pod ----

    def create(self, ip=None):
        self.template = self.release.set["template"]["spec"]
        (self.container,) = self.template["containers"]
        self.is_leaving = False
        self.sandbox = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        self.sandbox.stdout.readline()
        with self.release.lock:
            self.ip, self.link = ip or next(self.release.addresses), f"pod{next(self.release.links)}"
        # The hardware address follows from the IP address, so that no neighbour's cache is wrong when that is used again.
        mac = "02:00:" + ":".join(f"{int(part):02x}" for part in self.ip.split("."))
        run("ip", "link", "add", self.link, "type", "veth", "peer", "eth0", "address", mac, "netns", self.sandbox.pid)
        run("ip", "link", "set", self.link, "master", "pods", "up")
        commands = f"link set lo up\naddress add {self.ip}/16 dev eth0\nlink set eth0 up\n"
        run("nsenter", "--target", self.sandbox.pid, "--net", "ip", "-batch", "-", input=commands)
        self.spec = self.prepare_process()
        self.mounts = self.prepare_mounts()
        self.release.publish()
        self.start()
        self.supervisor = threading.Thread(target=self.supervise, daemon=True)
        self.supervisor.start()

    def delete(self, check=lambda pod: None):
        """The hook, the check and SIGTERM. All must succeed."""
        self.is_leaving = True
        grace = self.template["terminationGracePeriodSeconds"]
        if "lifecycle" in self.container:
            done = self.execute(*self.container["lifecycle"]["preStop"]["exec"]["command"], timeout=grace)
            assert (done.returncode, done.stderr) == (0, ""), f"preStop of {self.name}: {done}"
        check(self)
        os.kill(self.pid, signal.SIGTERM)
        assert self.process.wait(grace) == 0, f"{self.name} has not ended well"
        self.remove()

    def lose(self):
        """The host fails: the network falls silent, and the processes end."""
        self.is_leaving = True
        run("ip", "link", "set", self.link, "down")
        os.kill(self.pid, signal.SIGKILL)
        self.remove()

    def remove(self):
        self.supervisor.join()
        run("ip", "link", "delete", self.link)
        self.sandbox.kill()
        self.sandbox.communicate()
        self.ip = None
        self.release.publish()
        for volume in self.template["volumes"]:
            if "persistentVolumeClaim" not in volume:
                shutil.rmtree(self.directory / volume["name"])

    def lose_volume(self):
        shutil.rmtree(self.directory / "data")

    # ---- its container ----

    def crash(self):
        """kill -9. Returns when the container has been started again in the same pod."""
        restarts = self.restarts
        os.kill(self.pid, signal.SIGKILL)
        until("the container restarts", lambda: self.restarts > restarts)

    def start(self):
        spec = json.dumps({**self.spec, "mounts": self.mounts, "hostname": self.name})
        namespaces = ["nsenter", "--target", str(self.sandbox.pid), "--net", "unshare", "--mount", "--uts", "--pid", "--fork"]
        command = [*namespaces, *self.runtime(spec), *self.container["command"]]
        with open(self.directory / "log", "a") as log:
            print(f"==== started at {self.ip}", file=log, flush=True)
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        # A container that refuses to start may end before its process has been seen. WNOWAIT leaves the status to supervise().
        ended = os.WEXITED | os.WNOHANG | os.WNOWAIT
        until("the container has started", lambda: children.read_text() or os.waitid(os.P_PID, self.process.pid, ended))
        self.pid = int(children.read_text() or self.process.pid)

    def supervise(self):
        while self.process.wait() is not None and not self.is_leaving:
            time.sleep(0.2)
            self.start()
            self.restarts += 1

    def runtime(self, spec):
        return [sys.executable, "-S", str(Path(__file__).with_name("container.py")), spec]

    def execute(self, *command, timeout=120, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE):
        namespaces = ["nsenter", "--target", str(self.pid), "--net", "--mount", "--uts", "--pid"]
        command = [*namespaces, *self.runtime(json.dumps(self.spec)), *command]
        return subprocess.run(command, stdin=stdin, stdout=stdout, stderr=subprocess.PIPE, text=True, timeout=timeout)

    def probe(self, kind):
        """As the kubelet does it: without credentials, and without a look at the certificate."""
        get = self.container[f"{kind}Probe"]["httpGet"]
        if get["scheme"] == "HTTPS":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection = http.client.HTTPSConnection(self.ip, self.port(get["port"]), timeout=10, context=context)
        else:
            connection = http.client.HTTPConnection(self.ip, self.port(get["port"]), timeout=10)
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
            connection.request("GET", get["path"])
            return 200 <= connection.getresponse().status < 400
        return False

    def port(self, name):
        return next(port["containerPort"] for port in self.container["ports"] if port["name"] == name)

    def log(self):
        path = self.directory / "log"
        return path.read_text(errors="replace") if path.exists() else ""

    def latest_log(self):
        return self.log().rpartition("==== started")[2]

    # ---- from the template ----

    def prepare_process(self):
        security = self.template["securityContext"]
        is_own = "seccompProfile" in self.container["securityContext"]
        # The default profiles of container runtimes forbid io_uring.
        profile = "tuning/store/seccomp/kvcore.json" if is_own else "tests/tools/no-io-uring.json"
        shutil.copyfile(ROOT / profile, self.root / "seccomp.json")
        environment = {"PATH": "/image"} | {each["name"]: self.value_of(each) for each in self.container["env"]}
        # Where the template has no ids, the platform assigns them.
        ids = {"uid": security.get("runAsUser", 1000680000), "gid": security.get("runAsGroup", 0)}
        groups = [security.get("fsGroup", 1000680000)]
        return {"root": str(self.root), "directory": self.container["workingDir"], "environment": environment, "groups": groups, **ids}

    def value_of(self, variable):
        match variable:
            case {"value": value}:
                return value
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                return {"metadata.name": self.name, "status.podIP": self.ip}[path]
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                return self.release.secret(name, key)
            case {"valueFrom": {"resourceFieldRef": {"resource": resource, "divisor": "1"}}}:
                kind, name = resource.split(".")
                return str(amount(self.container["resources"][kind][name]))
        raise AssertionError(f"unknown kind of variable: {variable}")

    def prepare_mounts(self):
        claims = [{"name": claim["metadata"]["name"]} for claim in self.release.set.get("volumeClaimTemplates", [])]
        for volume in self.template["volumes"] + claims:
            self.prepare_volume(volume, self.directory / volume["name"])
        overwrite(self.root / "etc/hosts", self.release.hosts())
        mounts = [(self.root, "", self.container["securityContext"]["readOnlyRootFilesystem"]), ("/usr", "/usr", True)]
        mounts += [("/dev", "/dev", True), (self.release.kvcore, "/image/kvcore", True)]
        for mount in self.container["volumeMounts"]:
            (self.root / mount["mountPath"][1:]).mkdir(parents=True, exist_ok=True)
            mounts.append((self.directory / mount["name"], mount["mountPath"], mount.get("readOnly", False)))
        return [(str(source), target, is_read_only) for source, target, is_read_only in mounts]

    def prepare_volume(self, volume, directory):
        directory.mkdir(exist_ok=True)
        if "configMap" in volume:
            for name, text in self.release.objects["ConfigMap", volume["configMap"]["name"]]["data"].items():
                (directory / name).write_text(text)
        elif "secret" in volume:
            name = volume["secret"]["secretName"]
            for key in self.release.objects["Secret", name]["data"]:
                (directory / key).write_text(self.release.secret(name, key))
        else:
            os.chown(directory, 0, self.spec["groups"][0])
            directory.chmod(0o2770)
            (directory / "lost+found").mkdir(0o700, exist_ok=True)
