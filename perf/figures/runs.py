"""Runs a section's program several times, and stores the median run.

A whole run is published, not the median of each cell. So a table's ratios follow from its figures, and its worst row did occur.
"""

import dataclasses
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence

import measure

from . import records
from .sections import Section

SOURCES = ("src", "shards", "crates", "Cargo.toml", "Cargo.lock")


@dataclasses.dataclass(frozen=True)
class Plan:
    kvcore: str
    commit: str
    # Odd, so that the median is a run.
    runs: int
    paths: Mapping[str, str]
    # Further arguments for each program.
    arguments: Sequence[str]


@dataclasses.dataclass(frozen=True)
class Run:
    record: records.Record
    plot: str | None


def commit_of(revision: str) -> str:
    found = measure.output_of("git", "-C", measure.ROOT, "rev-parse", "--verify", "--short=8", f"{revision}^{{commit}}")
    return found or sys.exit(f"git knows no commit {revision}")


def checked_out() -> str:
    changes = measure.output_of("git", "-C", measure.ROOT, "status", "--porcelain", "--", *SOURCES)
    return commit_of("HEAD") + (" with changes" if changes else "")


def build() -> str:
    target = measure.ROOT / "target"
    if subprocess.call(["cargo", "build", "--release", "--locked", "--target-dir", target], cwd=measure.ROOT):
        sys.exit("the build has failed")
    return str(target / "release/kvcore")


def renew(section: Section, plan: Plan) -> None:
    """If a run fails, this raises `CalledProcessError` and stores nothing."""
    runs = []
    for number in range(1, plan.runs + 1):
        print(f"\n== {section.name}, run {number} of {plan.runs}", flush=True)
        runs.append(run_once(section, plan))
    median = sorted(runs, key=lambda run: section.score(run.record))[len(runs) // 2]
    median.record["machine"]["commit"] = plan.commit
    records.store(section.name, median.record | {"runs": len(runs), "scores": [section.score(run.record) for run in runs]})
    if median.plot:
        records.path(section.name).with_suffix(".svg").write_text(median.plot)


def run_once(section: Section, plan: Plan) -> Run:
    arguments = [word.format_map(plan.paths) for word in section.command.split()[1:]]
    arguments += ["--kvcore", plan.kvcore]
    argv = [sys.executable, str(measure.ROOT / "perf" / section.program), *arguments, *plan.arguments]
    with tempfile.TemporaryDirectory(prefix="kvcore-perf-") as folder:
        began = time.monotonic()
        subprocess.run(argv, env=os.environ | {"KVCORE_RESULTS": folder}, check=True)
        (path,) = pathlib.Path(folder).glob("*.json")
        record = json.loads(path.read_text()) | {"seconds": round(time.monotonic() - began)}
        plot = path.with_suffix(".svg")
        return Run(record, plot.read_text() if plot.exists() else None)
