"""The chart's templates, with helm alone: no root and no server.  templates.py KVCORE"""

import json
import sys

import yaml

from chart import CHART, HELM, helm, render, run, step

ARCHITECTURES = ["standalone", "replication", "cluster"]
PEERS = [{"namespaceSelector": {"matchLabels": {"team": "a"}}}, {"ipBlock": {"cidr": "10.1.0.0/16"}}]
TEXTS = {"example.com/text": "true"}
ALL_OPTIONS = {
    "image": {"repository": "example.com/kvcore", "tag": "1", "pullSecrets": ["pull"]},
    "replication": {"pods": 5, "fencing": True},
    "cluster": {"shards": 4, "replicasPerShard": 2},
    "tls": {"enabled": True},
    "config": 'maxmemory-policy allkeys-lru\n  # a: "{{ comment }}"',
    "cores": 4,
    "resources": {"limits": {"cpu": 4, "memory": 2 << 30}},
    "persistence": {"size": "1Ti", "storageClass": "fast"},
    "service": {"type": "LoadBalancer", "annotations": TEXTS},
    "serviceMonitor": {"enabled": True, "labels": TEXTS},
    "networkPolicy": {"enabled": True, "clients": PEERS, "scrapers": PEERS},
    "podSecurityContext": {"runAsUser": 1000680000, "runAsGroup": None},
    "seccompProfile": "profiles/kvcore.json",
    "podLabels": TEXTS,
    "podAnnotations": TEXTS,
    "nodeSelector": TEXTS,
    "tolerations": [{"key": "store", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}},
    "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway"}],
    "priorityClassName": "system-cluster-critical",
}
OWN_SECRETS = {
    "fullnameOverride": "other",
    "auth": {"existingSecret": "mine", "existingSecretPasswordKey": "word"},
    "tls": {"enabled": True, "existingSecret": "issued", "authClients": False},
    "serviceMonitor": {"enabled": True},
}
NO_OPTIONS = {"auth": {"enabled": False}, "persistence": {"enabled": False}, "resources": None, "disruptionBudget": {"enabled": False}}
VARIANTS = [{}, ALL_OPTIONS, OWN_SECRETS, NO_OPTIONS]
# Values, and a part of the error that they get.
NONSENSE = [
    ({"architecture": "sentinel"}, "architecture"),
    ({"replicas": 3}, "replicas"),
    ({"replication": {"pods": 2}}, "pods"),
    ({"replication": {"primaryName": "my master"}}, "primaryName"),
    ({"replication": {"downAfterMilliseconds": "5s"}}, "downAfterMilliseconds"),
    ({"cluster": {"shards": 2}}, "shards"),
    ({"cluster": {"replicasPerShard": -1}}, "replicasPerShard"),
    ({"maxmemoryPercent": 100}, "maxmemoryPercent"),
    ({"resources": {"limits": {"memory": "512m"}}}, "memory"),
    ({"persistence": {"size": "large"}}, "size"),
    ({"podSecurityContext": {"runAsUser": 0}}, "runAsUser"),
    ({"seccompProfile": "/etc/profile.json"}, "seccompProfile"),
    ({"networkPolicy": {"clients": [{}]}}, "clients"),
    ({"fullnameOverride": "Redis"}, "cannot name the pods"),
    ({"auth": {"password": "a", "existingSecret": "b"}}, "not both"),
    ({"auth": {"password": "a", "enabled": False}}, "auth.enabled is false"),
    ({"tls": {"existingSecret": "a"}}, "tls.enabled is false"),
    ({"config": "hz 10\n  ReplicaOf a 1"}, "directive replicaof"),
]


def check_selectors(objects):
    (pod,) = [each["spec"]["template"] for (kind, _), each in objects.items() if kind == "StatefulSet"]
    for (kind, _), thing in objects.items():
        selector = thing.get("spec", {}).get("podSelector" if kind == "NetworkPolicy" else "selector")
        if selector and kind != "ServiceMonitor":
            assert selector.get("matchLabels", selector).items() <= pod["metadata"]["labels"].items(), kind


def main():
    version = run(sys.argv[1], "--version")
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] in version, f"Chart.yaml is not for {version}"
    step("nonsense is refused")
    for values, error in NONSENSE:
        done = helm("template", values)
        assert done.returncode != 0 and error in done.stderr, (values, done.stderr)
    for architecture in ARCHITECTURES:
        step(f"{architecture}: helm lint passes, and the selectors find the pods")
        for variant in VARIANTS:
            values = {**variant, "architecture": architecture}
            run(HELM, "lint", "--strict", CHART, "--values", "-", input=json.dumps(values))
            check_selectors(render(values))


if __name__ == "__main__":
    main()
