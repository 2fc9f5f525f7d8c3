"""The chart against a real Kubernetes API server.

No controller runs, so the test itself asks for a pod of each template.
"""

import base64
import json
import ssl
import subprocess
import urllib.error
import urllib.request

from chart import HELM, PASSWORD, ROOT, helm, isolate, render, run, step, until
from templates import ALL_OPTIONS, ARCHITECTURES, variants

TOOLS = ROOT / "target/kubernetes/bin"
SERVER, TOKEN = "https://127.0.0.1:6443", "token-of-the-test"
RESOURCES = {"NetworkPolicy": "networkpolicies"}


def request(method, path, body=None):
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    asked = urllib.request.Request(SERVER + path, body and json.dumps(body).encode(), headers, method=method)
    try:
        with urllib.request.urlopen(asked, context=ssl.create_default_context(cafile=home / "server.crt"), timeout=60) as reply:
            return reply.read().decode()
    except urllib.error.HTTPError as error:
        raise OSError(f"{method} {path}: {error.read().decode()}") from None


def create(namespace, thing, options=""):
    group = "/api/v1" if thing["apiVersion"] == "v1" else f"/apis/{thing['apiVersion']}"
    resource = RESOURCES.get(thing["kind"], thing["kind"].lower() + "s")
    request("POST", f"{group}{namespace and '/namespaces/' + namespace}/{resource}?fieldValidation=Strict{options}", thing)


def refusal(namespace, thing):
    try:
        create(namespace, thing, "&dryRun=All")
    except OSError as error:
        return str(error)
    return ""


def start_servers():
    key, certificate = home / "server.key", home / "server.crt"
    subject = ["-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", key, "-out", certificate)
    (home / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
    flags = """--etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=10.88.0.1
        --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/16 --token-auth-file=tokens --tls-cert-file=server.crt
        --tls-private-key-file=server.key --service-account-key-file=server.key --service-account-signing-key-file=server.key
        --service-account-issuer=test --disable-admission-plugins=ServiceAccount --watch-cache=false"""
    with open(home / "log", "w") as log:
        for command in [[TOOLS / "etcd", "--data-dir=etcd"], [TOOLS / "kube-apiserver", *flags.split()]]:
            subprocess.Popen(command, cwd=home, stdout=log, stderr=log)
    until("the API server is ready", lambda: request("GET", "/readyz") == "ok", [OSError])
    (home / ".kube").mkdir()
    config = {
        "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": str(certificate)}}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (home / ".kube/config").write_text(json.dumps(config))


def define_service_monitors():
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
    create("", {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": metadata, "spec": spec})
    until("ServiceMonitors are served", lambda: request("GET", "/apis/monitoring.coreos.com/v1/servicemonitors"), [OSError])


def create_namespace(name):
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    create("", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})


def pod_of(objects):
    (spec,) = [each["spec"] for (kind, _), each in objects.items() if kind == "StatefulSet"]
    pod = {"apiVersion": "v1", "kind": "Pod", **spec["template"]}
    pod["metadata"]["name"] = "pod"
    for claim in spec.get("volumeClaimTemplates", []):
        assert refusal("strict", claim) == ""
        pod["spec"]["volumes"].append({"name": claim["metadata"]["name"], "persistentVolumeClaim": {"claimName": "claim"}})
    return pod


def check_rendered():
    create_namespace("strict")
    for architecture in ARCHITECTURES:
        for values in variants(architecture):
            objects = render(values, "--namespace", "strict")
            for thing in objects.values():
                assert (why := refusal("strict", thing)) == "", why
            if proxy := objects.get(("Deployment", "redis-primary")):
                template = proxy["spec"]["template"]
                assert (why := refusal("strict", {"apiVersion": "v1", "kind": "Pod", **template, "metadata": {"name": "proxy"}})) == "", why
            pod = pod_of(objects)
            assert (why := refusal("strict", pod)) == "", why
    # The server does make both checks.
    assert "unknown field" in refusal("strict", {**pod, "unknown": 1})
    del pod["spec"]["securityContext"]
    assert "violates PodSecurity" in refusal("strict", pod)


def check_release(architecture):
    def apply(action, **values):
        return helm(action, {**ALL_OPTIONS, "architecture": architecture, **values}, "--namespace", architecture)

    def applied(action, **values):
        done = apply(action, **values)
        assert done.returncode == 0, done.stderr
        paths = [f"/api/v1/namespaces/{architecture}/secrets/{name}" for name in ["redis", "redis-tls"]]
        password, tls = (json.loads(request("GET", path))["data"] for path in paths)
        pods = json.loads(request("GET", f"/apis/apps/v1/namespaces/{architecture}/statefulsets/redis"))["spec"]["template"]
        return base64.b64decode(password["redis-password"]).decode(), tls, pods

    create_namespace(architecture)
    password, tls, pods = applied("install")
    assert len(password) == 32 and password not in generated
    generated.append(password)
    assert applied("upgrade") == (password, tls, pods), "an upgrade that changes nothing must restart nothing"
    changed = applied("upgrade", config="hz 20", auth={"password": PASSWORD})
    assert changed[:2] == (PASSWORD, tls) and changed[2] != pods
    other = {"cluster": {"replicasPerShard": 1}} if architecture == "cluster" else {"architecture": "cluster"}
    assert "cannot become" in apply("upgrade", **other).stderr
    assert "Set fullnameOverride" in apply("upgrade", nameOverride="cache").stderr
    run(HELM, "uninstall", "redis", "--namespace", architecture)


home, generated = isolate(), []
try:
    step("the servers start")
    start_servers()
    define_service_monitors()
except (AssertionError, OSError):
    print((home / "log").read_text()[-5000:])
    raise
step("all objects pass strict validation, and the pods are restricted")
check_rendered()
for architecture in ARCHITECTURES:
    step(f"{architecture}: install, upgrade and uninstall")
    check_release(architecture)
step("done")
