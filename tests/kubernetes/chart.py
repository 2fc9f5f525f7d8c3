"""What the tests of the Helm chart share: helm, and waiting."""

import contextlib
import json
import subprocess
import time
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "conf/kubernetes"
HELM = ROOT / "target/helm/bin/helm"
# Syntax of the shell, of YAML, of templates and of redis.conf.
PASSWORD = "a \"b\" 'c' $HOME `d` \\x41 {{ e }} #f: é"
STARTED = time.monotonic()


def run(*command, **options):
    done = subprocess.run([str(word) for word in command], check=False, capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def helm(action, values, *options, release="redis", chart=CHART):
    command = [HELM, *action.split(), release, chart, "--values", "-", *options]
    return subprocess.run(command, check=False, input=json.dumps(values), capture_output=True, text=True)


def render(values, *options):
    """The chart's objects, by kind and name."""
    done = helm("template", values, *options)
    assert done.returncode == 0, done.stderr
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout) if each}


def step(text):
    print(f"{time.monotonic() - STARTED:5.1f} s  {text}", flush=True)


def until(what, condition, ignoring=(), seconds=90):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(*ignoring):
            if result := condition():
                return result
        time.sleep(0.2)
    result = condition()
    assert result, f"waited in vain: {what}"
    return result
