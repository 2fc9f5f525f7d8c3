"""The README's figures: speed and memory beside the better of Redis and Valkey, always with the mean and the worst row."""

import dataclasses
import re
import statistics
from collections.abc import Callable, Iterable

from . import bars, records, views

PEERS = ("redis", "valkey")


@dataclasses.dataclass(frozen=True)
class Comparison:
    title: str
    record: records.Record
    # By row: the figures of kvcore and of each peer, divided by that of the better peer.
    rows: dict[str, list[float]]
    worst: list[float]
    # The labels of the rows that the plot shows.
    examples: dict[str, str]

    def means(self) -> list[float]:
        return [statistics.geometric_mean(column) for column in zip(*self.rows.values())]

    def panel(self) -> bars.Panel:
        groups = {label: self.rows[name] for name, label in self.examples.items() if name in self.rows}
        groups |= {f"mean of {len(self.rows)}": self.means(), "kvcore's worst": self.worst}
        source = "; ".join(fact(self.record) for fact in (records.runs, records.hardware, records.commit))
        return bars.Panel(self.title, groups, source)


def relative(own: float, peers: list[float], better: Callable[[Iterable[float]], float]) -> list[float]:
    return [figure / better(peers) for figure in [own, *peers]]


def speed(record: records.Record) -> Comparison:
    """From perf/deployed. A peer counts with its best number of I/O threads."""
    rows = {}
    for name, found in record["results"].items():
        peers = [max((one["per_second"] for label, one in found.items() if label.startswith(peer)), default=0) for peer in PEERS]
        if all(peers):
            rows[name] = relative(found["node"]["per_second"], peers, max)
    examples = {"set": "SET", "cache-skewed": "a cache"}
    return Comparison("Pipelined requests a second (more is better)", record, rows, min(rows.values()), examples)


def memory(record: records.Record) -> Comparison:
    """From perf/memory."""
    rows = {}
    for name, found in views.uncompressed(record).items():
        rows[name] = relative(statistics.median(found["kvcore-2"]), [statistics.median(found[peer]) for peer in PEERS], min)
    examples = {"strings-100": "strings", "profiles": "hashes"}
    return Comparison("Memory for the same data (less is better)", record, rows, max(rows.values()), examples)


def servers(record: records.Record) -> list[str]:
    return ["kvcore", *(re.sub(r" server v=(\d+\.\d+).*", r" \1", record["results"]["peers"][peer]) for peer in PEERS)]


def difference(ratio: float) -> str:
    return f"{abs(ratio - 1) * 100:.0f} % {'less' if ratio < 1 else 'more'}"


def setting(used: list[records.Record], peers: list[str]) -> str:
    """On what the figures were measured, and beside what."""
    machines = " and ".join(dict.fromkeys(records.hardware(record) for record in used))
    return (
        f"kvcore with two cores was [measured](docs/performance.md) beside {' and '.join(peers)}, on a machine that also ran the client ({machines}).\n"
        "Each workload is compared with the better of those two servers.\n"
    )


def with_pipelines(rates: Comparison) -> str:
    """From perf/deployed. What the second core does counts all rows, also those that no peer can run."""
    rows = rates.record["results"].values()
    gain = statistics.geometric_mean(row["node"]["per_second"] / row["one"]["per_second"] for row in rows)
    merged = sum(row["node"]["merged"] for row in rows)
    return (
        f"- **With pipelines, kvcore serves {rates.means()[0]:.2f} times as many requests a second**, on average (at worst {rates.worst[0]:.2f} times).\n"
        "  Each server had the append-only file (AOF) on, and a stand-in replica that discards what it receives.\n"
        f"  On two cores kvcore serves {gain:.2f} times as many here as on one, "
        f"and {merged} of the {len(rows)} workloads [run their commands on one core](docs/cores.md#merged-shards).\n"
    )


def without_pipelines(record: records.Record) -> str:
    """From perf/everyday: two cores beside the better peer."""

    def ratio(samples: dict[str, list[float]]) -> float:
        return views.cost_ratio(samples, "kvcore-2")

    rows = record["results"]["cpu"]["samples"]
    ratios = [ratio(samples) for samples in rows.values()]
    (crowd,) = (samples for name, samples in rows.items() if name.startswith("500 clients"))
    latency = ratio(record["results"]["crowd"]["99th percentile, µs"])
    return (
        f"- **Without pipelines, a request takes {min(ratios):.2f} to {max(ratios):.2f} times as much CPU**, in {len(ratios)} light workloads.\n"
        f"  With 500 clients it takes {ratio(crowd):.2f} times as much, and the 99th percentile of latency at half load is {latency:.2f} times as long.\n"
    )


def claims(rates: Comparison, sizes: Comparison, everyday: records.Record) -> str:
    return (
        f"{setting([rates.record, everyday, sizes.record], servers(sizes.record)[1:])}\n"
        f"{with_pipelines(rates)}"
        f"{without_pipelines(everyday)}"
        f"- **The same data takes {difference(sizes.means()[0])} memory**, on average (at worst {difference(sizes.worst[0])}).\n"
    )
