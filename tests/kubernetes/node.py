"""A Kubernetes cluster of one host, in namespaces and cgroups of its own: the control plane, containerd, the kubelet and CoreDNS.

The test is process 1 there, so all of it ends with the test. Nothing has a route out, and no setting of the kernel changes.
"""

import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

from chart import HELM, ROOT, run, step, until

ADDRESS = "10.88.0.1"
SERVER, TOKEN = "https://127.0.0.1:6443", "token-of-the-test"
CGROUPS = Path("/sys/fs/cgroup")
IS_UNIFIED = (CGROUPS / "cgroup.controllers").exists()
CONTROLLERS = {"cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids"}
# The kubelet sets these for the whole kernel, or ends. It is shown files that have the values already.
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
}
RESOURCES = {"NetworkPolicy": "networkpolicies", "StorageClass": "storageclasses"}


def own_cgroups():
    """This process's cgroup in each hierarchy that the kubelet uses, by the hierarchy's controllers."""
    rows = [line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return {names: CGROUPS / names / path[1:] for names, path in rows if (not names if IS_UNIFIED else CONTROLLERS & set(names.split(",")))}


def make_cgroup(parent):
    # In version 2 only a cgroup without processes passes controllers on, and the caller's has one.
    while IS_UNIFIED and not {"cpu", "memory", "pids"} <= set((parent / "cgroup.subtree_control").read_text().split()):
        parent = parent.parent
    cgroup = Path(tempfile.mkdtemp(prefix="kvcore-test-", dir=parent))
    cgroup.chmod(0o755)
    for name in ["cpuset.cpus", "cpuset.mems"]:
        if not IS_UNIFIED and (cgroup / name).exists():
            (cgroup / name).write_text((parent / name).read_text())
    return cgroup


def remove_cgroup(cgroup):
    for path, _, _ in os.walk(cgroup, topdown=False):
        until("the cgroup is empty", lambda path=path: os.rmdir(path) or True, [OSError])


def isolate():
    """Runs this program again in the namespaces. There it returns."""
    if os.getpid() == 1:
        return
    paths = [HELM.parent, ROOT / "target/kubernetes/bin", ROOT / "target/containerd/usr/bin", ROOT / "target/containerd/usr/sbin"]
    path = ":".join([*map(str, paths), "/usr/sbin:/usr/bin:/sbin:/bin", os.environ["PATH"]])
    namespaces = ["--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child", "--mount-proc"]
    cgroups = [make_cgroup(parent) for parent in own_cgroups().values()]
    try:
        with tempfile.TemporaryDirectory(prefix="kvcore-chart-") as home:
            code = subprocess.call(
                ["unshare", *namespaces, sys.executable, "-B", *sys.argv],
                env={"HOME": home, "PATH": path},
                preexec_fn=lambda: [(cgroup / "cgroup.procs").write_text("0") for cgroup in cgroups],
            )
    finally:
        for cgroup in cgroups:
            remove_cgroup(cgroup)
    sys.exit(code)


class Node:
    """Begins with the API server alone. As a context it prints the programs' logs after a failure."""

    def __init__(self):
        isolate()
        self.home, self.programs = Path.home(), {}
        (self.home / "log").mkdir()
        os.chdir(self.home)
        self.hide_the_host()
        commands = f"link set lo up\nlink add pods address 02:00:00:00:00:01 type bridge\nlink set pods up\naddress add {ADDRESS}/16 dev pods\n"
        run("ip", "-batch", "-", input=commands + "route add 10.96.0.0/16 dev pods\n")

    def __enter__(self):
        self.start_api_server()
        return self

    def __exit__(self, failure, *_):
        for log in sorted((self.home / "log").iterdir()) if failure else []:
            print(f"---- {log.name}", *(line[:400] for line in log.read_text(errors="replace").splitlines()[-8:]), sep="\n")

    def hide_the_host(self):
        socket.sethostname("node")
        hierarchies = own_cgroups()
        run("umount", "--recursive", "--lazy", "/sys")
        run("mount", "-t", "sysfs", "-o", "ro", "sysfs", "/sys")
        if IS_UNIFIED:
            run("mount", "-t", "cgroup2", "cgroup2", CGROUPS)
            (CGROUPS / "test").mkdir()
            (CGROUPS / "test/cgroup.procs").write_text("0")
        else:
            run("mount", "-t", "tmpfs", "tmpfs", CGROUPS)
            for names in hierarchies:
                (CGROUPS / names).mkdir()
                run("mount", "-t", "cgroup", "-o", names, "cgroup", CGROUPS / names)
        for directory in ["vm", "kernel", "fs"]:
            run("mount", "--bind", "-o", "ro", f"/proc/sys/{directory}", f"/proc/sys/{directory}")
        for name, value in KERNEL_SETTINGS.items():
            self.cover(f"/proc/sys/{name}", f"{value}\n")
        resolver = Path("/etc/resolv.conf").resolve()
        for directory in ["/run", "/var/log", "/var/lib", "/dev/shm"]:
            run("mount", "-t", "tmpfs", "tmpfs", directory)
        # systemd's is in /run.
        if not resolver.exists():
            resolver.parent.mkdir(parents=True, exist_ok=True)
            resolver.touch()
        self.cover(resolver, f"nameserver {ADDRESS}\n")
        self.cover("/etc/hosts", f"127.0.0.1 localhost\n{ADDRESS} node\n")
        # Only with this namespace's descendants: unshare has made all mounts private.
        run("mount", "--make-rshared", "/")

    def cover(self, path, text):
        file = self.home / str(path).replace("/", "_")
        file.write_text(text)
        run("mount", "--bind", file, path)

    def start(self, command):
        name = command.split()[0]
        with open(self.home / "log" / name, "w") as log:
            self.programs[name] = subprocess.Popen(command.split(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    # ---- the API server ----

    def start_api_server(self):
        subject = ["-subj", "/CN=test", "-addext", f"subjectAltName=IP:127.0.0.1,IP:{ADDRESS}"]
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", "server.key", "-out", "server.crt")
        self.tls = ssl.create_default_context(cafile="server.crt")
        Path("tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": str(self.home / "server.crt")}}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        Path(".kube").mkdir()
        Path(".kube/config").write_text(json.dumps(config))
        Path(".kube/config").chmod(0o600)
        self.start("etcd --data-dir=/run/etcd")
        self.start(f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={ADDRESS} --token-auth-file=tokens
            --service-cluster-ip-range=10.96.0.0/16 --tls-cert-file=server.crt --tls-private-key-file=server.key
            --service-account-key-file=server.key --service-account-signing-key-file=server.key --service-account-issuer=test
            --kubelet-preferred-address-types=InternalIP --disable-admission-plugins=ServiceAccount""")
        until("the API server is ready", lambda: self.request("GET", "/readyz") == "ok", [OSError])
        self.define_service_monitors()

    def open(self, method, path, body=None, timeout=60):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
        asked = urllib.request.Request(SERVER + path, body and json.dumps(body).encode(), headers, method=method)
        try:
            return urllib.request.urlopen(asked, context=self.tls, timeout=timeout)
        except urllib.error.HTTPError as error:
            raise OSError(f"{method} {path}: {error.read().decode()}") from None

    def request(self, method, path, body=None):
        with self.open(method, path, body) as reply:
            return reply.read().decode()

    def get(self, path):
        return json.loads(self.request("GET", path))

    def create(self, namespace, thing, options=""):
        group = "/api/v1" if thing["apiVersion"] == "v1" else f"/apis/{thing['apiVersion']}"
        resource = RESOURCES.get(thing["kind"], thing["kind"].lower() + "s")
        self.request("POST", f"{group}{namespace and '/namespaces/' + namespace}/{resource}?fieldValidation=Strict{options}", thing)

    def define_service_monitors(self):
        """The fields of the Prometheus operator's resource that the chart uses."""

        def record(**fields):
            return {"type": "object", "properties": fields}

        text = {"type": "string"}
        key = record(name=text, key=text)
        tls = record(serverName=text, ca=record(secret=key, configMap=key), cert=record(secret=key), keySecret=key)
        endpoint = record(port=text, path=text, interval=text, scheme=text, basicAuth=record(username=key, password=key), tlsConfig=tls)
        selector = record(matchLabels={"type": "object", "additionalProperties": text})
        schema = record(spec=record(jobLabel=text, selector=selector, endpoints={"type": "array", "items": endpoint}))
        spec = {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}],
        }
        metadata = {"name": "servicemonitors.monitoring.coreos.com"}
        self.create("", {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": metadata, "spec": spec})
        until("ServiceMonitors are served", lambda: self.request("GET", "/apis/monitoring.coreos.com/v1/servicemonitors"), [OSError])

    # ---- what runs pods ----

    def start_kubelet(self, dns_seconds=2):
        """`dns_seconds`: for how long CoreDNS caches an address."""
        step("the node starts")
        self.start_containerd()
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
            "cgroupDriver": "cgroupfs",
            "protectKernelDefaults": True,
            "oomScoreAdj": int(Path("/proc/self/oom_score_adj").read_text()),
            "failSwapOn": False,
            "clusterDomain": "cluster.local",
            "clusterDNS": [ADDRESS],
            "resolvConf": "",
            "volumePluginDir": str(self.home / "plugins"),
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "10Mi"},
            "featureGates": {"KubeletCrashLoopBackOffMax": True},
            "crashLoopBackOff": {"maxContainerRestartPeriod": "1s"},
        }
        Path("kubelet.json").write_text(json.dumps(config))
        Path("kubelet/seccomp").mkdir(parents=True)
        for profile in ["tuning/store/seccomp/kvcore.json", "tests/tools/no-io-uring.json"]:
            shutil.copy(ROOT / profile, "kubelet/seccomp")
        access = f"--kubeconfig={self.home}/.kube/config"
        self.start(f"""kube-controller-manager {access} --leader-elect=false --secure-port=0 --root-ca-file=server.crt
            --flex-volume-plugin-dir={self.home}/plugins""")
        self.start(f"kube-scheduler {access} --leader-elect=false --secure-port=0")
        self.start(f"kubelet {access} --config=kubelet.json --node-ip={ADDRESS} --root-dir={self.home}/kubelet")
        # The size of the table of connections is the whole kernel's, so it stays.
        self.start(f"kube-proxy {access} --cluster-cidr=10.88.0.0/16 --conntrack-max-per-core=0 --oom-score-adj={config['oomScoreAdj']}")
        zone = f"kubernetes cluster.local {{\nkubeconfig {self.home}/.kube/config test\nttl {dns_seconds}\n}}"
        Path("Corefile").write_text(f"cluster.local:53 {{\nbind {ADDRESS}\n{zone}\ncache {dns_seconds}\n}}\n")
        self.start("coredns -conf Corefile")
        storage = {"provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": True}
        metadata = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        self.create("", {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": metadata, **storage})
        self.request("PATCH", "/api/v1/namespaces/default", {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        until("the node is ready", lambda: is_ready(self.get("/api/v1/nodes/node")), [OSError])

    def start_containerd(self):
        addresses = {"type": "host-local", "subnet": "10.88.0.0/16", "gateway": ADDRESS, "routes": [{"dst": "0.0.0.0/0"}]}
        bridge = {"type": "bridge", "bridge": "pods", "isGateway": True, "hairpinMode": True, "ipam": addresses}
        Path("cni").mkdir()
        Path("cni/pods.conflist").write_text(json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))
        Path("containerd.toml").write_text(f"""
            version = 2
            root = "{self.home}/containerd"
            disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.zfs"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "localhost/pause:1"
            restrict_oom_score_adj = true
            disable_apparmor = true
            disable_hugetlb_controller = true
            cni = {{ bin_dir = "{ROOT}/target/containerd/usr/lib/cni", conf_dir = "{self.home}/cni" }}
        """)
        self.start("containerd --config containerd.toml")
        until("containerd answers", lambda: run("ctr", "version"), [AssertionError])
        for image in (ROOT / "target/images").glob("*.tar"):
            run("ctr", "--namespace=k8s.io", "images", "import", image)

    def give_next(self, ip):
        """Has the next pod get this address. By itself, the network plugin reuses an address last."""
        before = re.sub(r"\d+$", lambda last: str(int(last[0]) - 1), ip)
        Path("/var/lib/cni/networks/pods/last_reserved_ip.0").write_text(before)


def is_ready(thing):
    return any((each["type"], each["status"]) == ("Ready", "True") for each in thing["status"].get("conditions", []))
