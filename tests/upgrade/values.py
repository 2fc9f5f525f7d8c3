"""The chart takes the values of an earlier release, and keeps what an upgrade may not change.  values.py FIXTURE"""

import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "conf/kubernetes"
# By kind, the fields of `spec` that Kubernetes refuses to change, or by which clients find the pods.
LASTING = {
    "StatefulSet": ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"],
    "Deployment": ["selector"],
    "Service": ["clusterIP", "selector", "ports"],
}


def render(chart, values, *options):
    command = [ROOT / "target/helm/bin/helm", "template", "redis", chart, *options, "--values", "-"]
    return [each for each in yaml.safe_load_all(subprocess.check_output(command, input=json.dumps(values), text=True)) if each]


def lasting_fields(objects):
    found = {}
    for each in objects:
        fields = {name: each["spec"].get(name) for name in LASTING.get(each["kind"], [])}
        if each["kind"] == "Secret":
            fields = {"type": each.get("type"), "keys": sorted(each.get("data", {}) | each.get("stringData", {}))}
        if each["kind"] == "StatefulSet":
            # The chart itself refuses an upgrade to another layout.
            fields["layout"] = each["metadata"]["annotations"]["kvcore/layout"]
            containers = each["spec"]["template"]["spec"]["containers"]
            fields["data"] = [mount for container in containers for mount in container["volumeMounts"] if mount["name"] == "data"]
        found[f"{each['kind']}/{each['metadata']['name']}"] = fields
    return found


def main(fixture):
    with tempfile.TemporaryDirectory() as folder:
        # `helm upgrade --reuse-values` has only the earlier defaults.
        reusing = shutil.copytree(CHART, Path(folder, "chart"))
        shutil.copy(fixture / "values.yaml", reusing)
        for case in json.loads((fixture / "chart.json").read_text()):
            for chart, *options in ([CHART], [CHART, "--values", fixture / "values.yaml"], [reusing]):
                found = lasting_fields(render(chart, case["values"], "--is-upgrade", *options))
                for name, fields in case["lasting"].items():
                    assert found.get(name) == fields, f"{name} had {fields}, and has {found.get(name)}, with {case['values']}"


if __name__ == "__main__":
    main(Path(sys.argv[1]))
