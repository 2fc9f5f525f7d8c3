"""The chart against a real Kubernetes API server.

No controller runs, so the test itself asks for a pod of each template.
"""

import base64

from chart import HELM, PASSWORD, helm, render, run, step
from templates import ALL_OPTIONS, ARCHITECTURES, variants

from node import Node


def refusal(namespace, thing):
    try:
        node.create(namespace, thing, "&dryRun=All")
    except OSError as error:
        return str(error)
    return ""


def create_namespace(name):
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    node.create("", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})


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
        password, tls = (node.get(path)["data"] for path in paths)
        pods = node.get(f"/apis/apps/v1/namespaces/{architecture}/statefulsets/redis")["spec"]["template"]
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


generated = []
with Node() as node:
    step("all objects pass strict validation, and the pods are restricted")
    check_rendered()
    for architecture in ARCHITECTURES:
        step(f"{architecture}: install, upgrade and uninstall")
        check_release(architecture)
    step("done")
