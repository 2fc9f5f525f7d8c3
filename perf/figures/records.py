"""The records in perf/results, and the sentence that says where a table comes from.

A record is what `measure.keep` writes. It may have these further fields:

  runs         the number of runs of which it is the median; 1 if absent
  scores       the figure by which each of these runs was ranked
  seconds      how long the run took
  remark       what else is known of its circumstances
  stored_with  the commit that added it, if the measured commit is not in the history
"""

import json
import pathlib
import shlex
from typing import Any

import measure

Record = dict[str, Any]

# These options only say where a program is.
LOCATIONS = ("--kvcore", "--redis", "--peer", "--benchmark", "--program", "--kvrocks")


def path(name: str) -> pathlib.Path:
    return measure.RESULTS / f"{name}.json"


def load(name: str) -> Record | None:
    return json.loads(path(name).read_text()) if path(name).exists() else None


def store(name: str, record: Record) -> None:
    path(name).write_text(json.dumps(without_paths(record), indent=1) + "\n")


def without_paths(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: without_paths(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [without_paths(inner) for inner in value]
    return pathlib.Path(value).name if isinstance(value, str) and value.startswith("/") else value


def runs(record: Record) -> str:
    return f"Median of {record['runs']} runs" if "runs" in record else "One run"


def hardware(record: Record) -> str:
    model = record["machine"]["cpu"].replace("(R)", "").replace(" Processor", "")
    return f"{model}, {record['machine']['usable_cpus']} CPUs"


def commit(record: Record) -> str:
    return f"before commit {record['stored_with']}" if "stored_with" in record else f"commit {record['machine']['commit']}"


def provenance(name: str, program: str, record: Record) -> str:
    """For a page in docs/."""
    given = record["arguments"]
    shown = [word for before, word in zip(["", *given], given) if word not in LOCATIONS and before not in LOCATIONS]
    command = shlex.join([f"perf/{program}", *shown])
    facts = "; ".join(filter(None, [hardware(record), commit(record), record.get("remark")]))
    return f"{runs(record)} of `{command}`: {facts} ([numbers](../perf/results/{name}.json))."
