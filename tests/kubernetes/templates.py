"""The chart's templates, with helm alone: no root and no server.  templates.py KVCORE"""

import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml
from chart import CHART, HELM, helm, render, run, step

ARCHITECTURES = ["standalone", "replication", "cluster"]
PEERS = [{"namespaceSelector": {"matchLabels": {"team": "a"}}}, {"ipBlock": {"cidr": "10.1.0.0/16"}}]
TEXTS = {"example.com/text": "true"}
CONFINED = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
HELPER = {"image": "helper", "securityContext": CONFINED, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
ALL_OPTIONS = {
    "commonLabels": {"team": "a"},
    "imagePullSecrets": [{"name": "other"}],
    "serviceAccount": {"create": True, "annotations": TEXTS, "automount": True},
    "extraContainers": [{"name": "sidecar", **HELPER}],
    "extraInitContainers": [{"name": "init", **HELPER}],
    "extraVolumes": [{"name": "more", "secret": {"secretName": "more"}}],
    "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    "env": {"TZ": "UTC", "COUNT": 10000000, "TOKEN": {"valueFrom": {"secretKeyRef": {"name": "more", "key": "token"}}}},
    "envFrom": [{"configMapRef": {"name": "more"}}],
    "securityContext": {"runAsUser": 1000},
    "workloadAnnotations": TEXTS,
    "image": {"repository": "example.com/kvcore", "tag": "1", "pullSecrets": ["pull"]},
    "replication": {"pods": 5, "fencing": True},
    "cluster": {"shards": 4, "replicasPerShard": 2},
    "tls": {"enabled": True},
    "config": 'maxmemory-policy allkeys-lru\n  # a: "{{ comment }}"\r\ninclude /more/users.conf\nsave ""\nRENAME-COMMAND "KEYS" \'\'\nuser a on >hidden',
    "cores": 4,
    "archive": {"url": "s3://bucket/shop", "envFrom": [{"secretRef": {"name": "s3"}}], "existingClaim": "old"},
    "restore": {"from": "file:///archive/shop", "to": 1799155800},
    "resources": {"limits": {"cpu": 4, "memory": 2 << 30}},
    "persistence": {"size": "1Ti", "storageClass": "fast"},
    "service": {"type": "LoadBalancer", "port": 7000, "loadBalancerSourceRanges": ["10.0.0.0/8"], "annotations": TEXTS},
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
    "auth": {"existingSecret": "mine", "existingSecretPasswordKey": "word", "aclUsers": {"b": {"permissions": "+get", "password": "hidden"}}},
    "tls": {"enabled": True, "existingSecret": "issued", "caConfigMap": "bundle", "authClients": False},
    "serviceMonitor": {"enabled": True},
}
NO_OPTIONS = {"auth": {"enabled": False}, "persistence": {"enabled": False}, "resources": None, "disruptionBudget": {"enabled": False}}
DEFAULT_USER = {"default": {"permissions": "~* &* +@all"}}
OF_ARCHITECTURE = {
    "standalone": {
        "primaryService": {"enabled": True},
        "persistence": {"existingClaim": "claim", "subPath": "redis"},
        "tls": {"enabled": True, "existingSecret": "issued", "caPublicKey": "", "authClients": False},
        "serviceMonitor": {"enabled": True},
        "config": 'rename-command CONFIG ""',
    },
    "replication": {**ALL_OPTIONS, "primaryService": {"enabled": True, "type": "NodePort", "nodePort": 30000}},
    "cluster": {"auth": {"usersExistingSecret": "{{ .Release.Name }}-logins", "aclUsers": DEFAULT_USER}},
}
MAJORITY = {"replicationCommit": "majority", "architecture": "replication"}
# Values, and a part of the error that they get.
NONSENSE = [
    ({"architecture": "sentinel"}, "architecture"),
    ({"replicas": 3}, "replicas"),
    ({"archive": {"url": "file:///backups"}}, "archive.existingClaim"),
    ({"restore": {"from": "s3://bucket"}, "config": "appendonly no"}, "append-only file"),
    ({"restore": {"from": "s3://bucket", "to": "yesterday"}}, "to"),
    ({"replication": {"pods": 2}}, "pods"),
    ({"replication": {"primaryName": "my master"}}, "primaryName"),
    ({"replication": {"downAfterMilliseconds": "5s"}}, "downAfterMilliseconds"),
    ({"cluster": {"shards": 2}}, "shards"),
    ({"cluster": {"replicasPerShard": -1}}, "replicasPerShard"),
    ({"replicationCommit": "all"}, "replicationCommit"),
    ({**MAJORITY, "architecture": "standalone"}, "replication or cluster"),
    ({**MAJORITY, "replication": {"pods": 4}}, "pods 3 or 5"),
    ({**MAJORITY, "architecture": "cluster"}, "replicasPerShard 2 or 4"),
    ({**MAJORITY, "config": "slave-read-only No"}, "contradicts replicationCommit"),
    ({**MAJORITY, "config": "replica-ignore-maxmemory no"}, "contradicts replicationCommit"),
    ({"config": "replication-commit majority"}, "directive replication-commit"),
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
    ({"config": 'hz 10\r"bind" a'}, "the chart sets it"),
    ({"config": "maxmemroy 1gb"}, "no such directive"),
    ({"config": "maxmemory 1Gi"}, "a size such as"),
    ({"config": "maxmemory-policy lru"}, "one of"),
    ({"config": "databases 0"}, "a number from 1"),
    ({"config": "hz 10 # fast"}, "a line of its own"),
    ({"config": "save 900"}, "pairs"),
    ({"config": "loadmodule /a.so"}, "lacks this feature"),
    ({"config": "logfile /var/log/redis.log"}, "no volume is mounted"),
    ({"config": 'rename-command keys ""\nrename-command KEYS ""'}, "twice"),
    ({"config": "user default off"}, "the Secret's password"),
    ({"config": "aclfile /data/users.acl"}, "the Secret's password"),
    ({"config": "tls-auth-clients yes"}, "plain text"),
    ({"config": "io-backend io_uring"}, "set seccompProfile"),
    ({"config": "min-replicas-to-write 3", "architecture": "replication"}, "refuse all writes"),
    ({"config": "rename-command Config x", "architecture": "cluster"}, "the pods need CONFIG"),
    ({"config": "masteruser a", "architecture": "replication"}, "the chart sets it"),
    ({"auth": {"aclUsers": {"a": {"permissions": "+get"}}}}, "needs a password"),
    ({"auth": {"aclUsers": {"a": {"permissions": "+get >b", "password": "c"}}}}, "neither passwords"),
    ({"auth": {"aclUsers": {"default": {"permissions": "+get"}}}, "architecture": "cluster"}, "the pods log in"),
    ({"auth": {"enabled": False}, "global": {"redis": {"password": "a"}}}, "auth.enabled is false"),
    ({"auth": {"password": "b"}, "global": {"valkey": {"password": "a"}}}, "differ"),
    ({"tls": {"enabled": True, "existingSecret": "a", "caPublicKey": ""}}, "may be empty only"),
    ({"persistence": {"existingClaim": "a"}, "architecture": "replication"}, "data-redis-N"),
    ({"primaryService": {"enabled": True}, "architecture": "cluster"}, "several primaries"),
    ({"extraContainers": [{"name": "a", "image": "b", "ports": [{"containerPort": 9121}]}]}, "the port 9121"),
    ({"extraVolumeMounts": [{"name": "a", "mountPath": "/a"}]}, "none of the volumes"),
    ({"extraVolumes": [{"name": "data"}]}, "is taken"),
    ({"env": {"PODS": "2"}}, "the chart sets it"),
    ({"enabled": False}, "condition: kvcore.enabled"),
]


def variants(architecture):
    return [{**each, "architecture": architecture} for each in [{}, ALL_OPTIONS, OWN_SECRETS, NO_OPTIONS, OF_ARCHITECTURE[architecture]]]


def check_selectors(objects):
    """Each selector finds the pods of exactly one workload."""
    pods = [each["spec"]["template"]["metadata"]["labels"] for (kind, _), each in objects.items() if kind in ("StatefulSet", "Deployment")]
    for (kind, name), thing in objects.items():
        selector = thing.get("spec", {}).get("podSelector" if kind == "NetworkPolicy" else "selector")
        if selector and kind != "ServiceMonitor":
            assert sum(selector.get("matchLabels", selector).items() <= labels.items() for labels in pods) == 1, (kind, name)


def check_additions():
    objects = render(variants("replication")[-1])
    assert all(each["metadata"]["labels"]["team"] == "a" for each in objects.values())
    pod = objects["StatefulSet", "redis"]["spec"]["template"]["spec"]
    node, sidecar = pod["containers"]
    assert [sidecar, *pod["initContainers"][:-1]] == ALL_OPTIONS["extraContainers"] + ALL_OPTIONS["extraInitContainers"]
    assert pod["initContainers"][-1]["command"][2:] == ["--restore", "file:///archive/shop", "--to", "1799155800"]
    for moment in "2027-01-05T13:30:07Z@3ba1cd54:7241", "Tue Jan  5 13:30:07 UTC 2027":
        restoring = render({"auth": {"enabled": False}, "restore": {"from": "s3://bucket/shop", "to": moment}})["StatefulSet", "redis"]
        assert restoring["spec"]["template"]["spec"]["initContainers"][-1]["command"][-2:] == ["--to", moment]
    assert pod["serviceAccountName"] == "redis" and ("ServiceAccount", "redis") in objects
    assert {"name": "COUNT", "value": "10000000"} in node["env"] and ALL_OPTIONS["extraVolumeMounts"][0] in node["volumeMounts"]
    assert ("NetworkPolicy", "redis-primary") in objects


def check_bus_is_closed() -> None:
    own_pods, *others = render({"architecture": "cluster"})["NetworkPolicy", "redis"]["spec"]["ingress"]
    assert list(own_pods) == ["from"]
    ranges = [range(each["port"], each.get("endPort", each["port"]) + 1) for rule in others for each in rule["ports"] if "protocol" not in each]
    assert [port for port in range(1, 65536) if not any(port in each for each in ranges)] == [16379]
    assert ("NetworkPolicy", "redis") not in render({"architecture": "cluster", "networkPolicy": {"closeBus": False}})


def check_majority() -> None:
    def directives(values: dict[str, object]) -> set[str]:
        return set(render(MAJORITY | values)["ConfigMap", "redis"]["data"]["node.conf"].splitlines())

    for members in [3, 5]:
        for values in [{"replication": {"pods": members}}, {"architecture": "cluster", "cluster": {"replicasPerShard": members - 1}}]:
            added = directives(values) - directives(values | {"replicationCommit": "async"})
            assert added == {"replication-commit majority", f"replication-members {members}", "appendfsync always"}, added


def check_tiering() -> None:
    for storage_class, kind in (("", "emptyDir"), ("local-ssd", "ephemeral")):
        objects = render({"architecture": "standalone", "tiering": {"enabled": True, "maxGibibytes": 20, "storageClass": storage_class}})
        pod = next(each for (of, _), each in objects.items() if of == "StatefulSet")["spec"]["template"]["spec"]
        assert "22540Mi" in json.dumps(next(volume for volume in pod["volumes"] if volume["name"] == "tiering")[kind])
        assert {"name": "tiering", "mountPath": "/tiering"} in pod["containers"][0]["volumeMounts"]
        assert "tiering-dir /tiering\\ntiering-max-bytes 20gb" in json.dumps(list(objects.values()))


def check_as_dependency(folder):
    shutil.copytree(CHART, folder / "charts/kvcore")
    needed = [{"name": "kvcore", "version": ">=0", "condition": f"{name}.enabled", **more} for name, more in [("kvcore", {}), ("queue", {"alias": "queue"})]]
    (folder / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": needed}))

    def render_parent(values):
        command = [HELM, "template", "shop", folder, "--values", "-"]
        done = subprocess.run(command, check=False, input=json.dumps(values), capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout) if each}

    shared = {"redis": {"password": "abc"}, "imageRegistry": "mirror", "imagePullSecrets": ["pull"], "storageClass": "quick", "other": 1}
    objects = render_parent({"kvcore": {"enabled": True, "image": {"repository": "example.com/a/kvcore", "tag": "1"}}, "global": shared})
    check_selectors(objects)
    assert {name for kind, name in objects if kind == "StatefulSet"} == {"shop-kvcore", "shop-queue"}
    assert objects["Secret", "shop-queue"]["data"] == {"redis-password": "YWJj"}
    spec = objects["StatefulSet", "shop-kvcore"]["spec"]
    pod = spec["template"]["spec"]
    assert (pod["containers"][0]["image"], pod["imagePullSecrets"]) == ("mirror/a/kvcore:1", [{"name": "pull"}])
    assert spec["volumeClaimTemplates"][0]["spec"]["storageClassName"] == "quick"
    assert render_parent({"kvcore": {"enabled": False}, "queue": {"enabled": False}}) == {}


def main():
    version = run(sys.argv[1], "--version")
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] in version, f"Chart.yaml is not for {version}"
    step("nonsense is refused")
    for values, error in NONSENSE:
        done = helm("template", values)
        assert done.returncode != 0 and error in done.stderr, (values, done.stderr)
    for architecture in ARCHITECTURES:
        step(f"{architecture}: helm lint passes, the selectors find the pods, and passwords are only in Secrets")
        for values in variants(architecture):
            run(HELM, "lint", "--strict", CHART, "--values", "-", input=json.dumps(values))
            objects = render(values)
            check_selectors(objects)
            assert "hidden" not in json.dumps([each for (kind, _), each in objects.items() if kind != "Secret"])
    step("what the values add is in the objects")
    check_additions()
    check_bus_is_closed()
    check_majority()
    check_tiering()
    step("the chart serves as a dependency, also twice")
    with tempfile.TemporaryDirectory() as folder:
        check_as_dependency(Path(folder))


if __name__ == "__main__":
    main()
