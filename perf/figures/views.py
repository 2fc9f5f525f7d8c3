"""The tables of the sections in which the manual shows something other than what the program prints."""

import statistics
from collections.abc import Mapping, Sequence

from .records import Record
from .table import Table, printed

SUMMARY = ("geometric mean", "worst row")
DEPLOYED = {
    "set": "`SET`, 64",
    "cache-skewed": "a cache with popular keys and a tenth writes, 32",
    "cache-full": "`SET` in a full cache, 32",
    "pages": "`GET` of 16 kB, 4",
    "mset5": "`MSET` of five, 12",
    "multi3": "`MULTI` of three, 16",
    "lmove": "`LMOVE` between queues and back, 16",
    "limiter": "a rate limiter's script, 16",
    "jobs": "a job queue's script with an undeclared key, 8",
    "jobs-tagged": "the same with a hash tag, 8",
    "transfer": "a script on two declared keys, 8",
    "push-pop": "a `MULTI` that pushes a job, and a pop, 8",
    "search": "a short `FT.SEARCH`, 4",
    "": "workload, length of pipelines",
}


def cost_ratio(samples: Mapping[str, Sequence[float]], own: str) -> float:
    """The median of the contestant `own`, divided by that of the better peer."""
    medians = {label: statistics.median(figures) for label, figures in samples.items()}
    return medians[own] / min(median for label, median in medians.items() if not label.startswith("kvcore"))


def uncompressed(record: Record) -> dict[str, dict[str, list[float]]]:
    """The samples of perf/memory with the default settings."""
    return {name: samples for name, samples in record["results"]["samples"].items() if not name.startswith("compressed")}


def deployed(record: Record) -> list[Table]:
    return [printed(record)[0].renamed(DEPLOYED)]


def crowded(record: Record) -> list[Table]:
    (table,) = deployed(record)
    return [Table(table.title, [table.headings[0], "shards", table.headings[-1]], [[row[0], row[3], row[-1]] for row in table.rows])]


def scaling(record: Record) -> list[Table]:
    return [table.where(lambda row: not row[0].endswith("-p1")) for table in printed(record)]


def bound(record: Record) -> list[Table]:
    own = {"cache-and-jobs": "`GET`, and 2 % of scripts with a hash tag, 50", "set-with-events": "`SET` with keyspace events on and no listener, 32"}
    own |= {"set-and-lmove": "`SET` mixed with `LMOVE`, 32", "watch": "`WATCH` and `MULTI` on one key, 1"}
    return [printed(record)[0].renamed(DEPLOYED | own | {"jobs-tagged": "a job queue's script with a hash tag, 8"})]


def some_workloads(record: Record) -> list[Table]:
    results = record["results"]
    (own,) = results["geometric_mean"]
    # Older records have the samples under `cpu_us`.
    ratios = {name: cost_ratio(samples, own) for name, samples in (results.get("samples") or results["cpu_us"]).items()}
    shown = {name: ratio for name, ratio in ratios.items() if name.removesuffix(", pipelined") in ("SET", "GET", "memtier")}
    worst = max(ratios, key=ratios.__getitem__)
    shown[f"geometric mean of all {len(ratios)}"] = statistics.geometric_mean(ratios.values())
    shown[f"worst row: {worst}"] = ratios[worst]
    return [Table("Server CPU per request", ["", "÷ better peer"], [[name, f"{ratio:.2f}"] for name, ratio in shown.items()])]


def commands(record: Record) -> list[Table]:
    table = printed(record)[0].where(lambda row: row[0] in SUMMARY or float(row[-1]) > 1.1)
    return [table.titled(f"Of {len(record['results']['samples'])} commands, those with a ratio above 1.1, and the mean of all")]


def memory(record: Record) -> list[Table]:
    sizes = printed(record)[0].where(lambda row: row[0] not in SUMMARY)
    ratios = [cost_ratio(samples, "kvcore-2") for samples in uncompressed(record).values()]
    sizes.rows.append(["geometric mean without compression", "", "", f"{statistics.geometric_mean(ratios):.2f}"])
    sizes.rows.append(["worst row", "", "", f"{max(ratios):.2f}"])
    rows = [[name.partition(": ")[2], f"{figure:.2f}"] for name, figure in record["results"]["defragmentation"].items()]
    labels = {
        "wait in ms, 99th percentile": "the wait for a `GET` after `aged-thinned`, 99th percentile, ms",
        "wait in ms, longest": "the longest such wait, median of five, ms",
        "wait in ms, longest afterwards": "the same when defragmentation has ended, ms",
        "peak / maxmemory": "peak resident memory of `aged-drifting` less the empty node's, ÷ `maxmemory`",
    }
    return [sizes, *printed(record)[1:], Table("While the node defragments", ["", "kvcore"], rows).renamed(labels)]


def connections(record: Record) -> list[Table]:
    backends = record["results"]
    rows = [
        ["memory for an idle connection, kB", *(f"{one['bytes_each'] / 1000:.1f}" for one in backends.values())],
        ["CPU of another client's `GET`, alone, µs", *(f"{one['alone']['get_us']:.1f}" for one in backends.values())],
        ["the same beside the idle connections", *(f"{one['beside']['get_us']:.1f}" for one in backends.values())],
    ]
    return [Table(f"One core with {backends['epoll']['idle']:,} idle connections", ["", *backends], rows)]


def failover(record: Record) -> list[Table]:
    rows = []
    for one in record["results"]["failover"]:
        if one["kind"] == "kvcore":
            median_ms = statistics.median(written for _, written in one["milliseconds"])
            rows.append([str(one["down_after"]), f"{median_ms / 1000:.1f}"])
    return [Table("From `kill -9` until a client has written, with three Sentinels", ["`down-after-milliseconds`", "seconds"], rows)]


def sentinel_cost(record: Record) -> list[Table]:
    own = [one for one in record["results"]["cost"] if one["kind"] == "kvcore"]
    rows = [[str(one["groups"]), f"{one['cpu_percent']:.1f}", f"{one['resident_bytes'] / 1e6:.0f}"] for one in own]
    return [Table("What a Sentinel takes", ["primaries", "% of a CPU", "MB"], rows)]


def cluster_failover(record: Record) -> list[Table]:
    median_ms = statistics.median(written for written, _ in record["results"]["failover"]["milliseconds"]["kvcore"])
    return [Table("From `kill -9` until a client has written", ["`cluster-node-timeout`", "seconds"], [["3000", f"{median_ms / 1000:.1f}"]])]


def reshard(record: Record) -> list[Table]:
    runs = record["results"]["reshard"]["runs"]
    seconds = {way: f"{statistics.median(run['seconds'] for run in rounds):.1f}" for way, rounds in runs.items()}
    rows = [["`redis-cli --cluster reshard`", seconds["kvcore"], seconds["redis"]], ["`CLUSTER MIGRATESLOTS`", seconds["migrateslots"], ""]]
    return [Table("1000 slots move under load", ["by", "seconds", "with Redis 7.0"], rows)]


def waits(record: Record) -> list[Table]:
    def longest(part: str, step: str) -> str:
        found = [one["round_trips"]["worst"] for name, one in record["results"][part].items() if name.startswith(step)]
        return f"{statistics.median(found):.1f}" if found else ""

    cases = [
        ("kvcore hash", "BGSAVE", "the hash is saved and changed"),
        ("kvcore stream", "BGSAVE", "the stream is saved and grows"),
        ("kvcore delete", "DEL", "the set is deleted by `DEL`"),
        ("kvcore delete", "UNLINK", "the same by `UNLINK`"),
    ]
    rows = [[label, longest(part, step), longest(part, "quiet")] for part, step, label in cases if part in record["results"]]
    saves = [one["round_trips"]["worst"] for part in record["results"].values() for name, one in part.items() if name.startswith("BGSAVE")]
    rows.append(["the worst single save", f"{max(saves):.1f}", ""])
    return [Table("Milliseconds", ["while", "longest wait", "on the idle server"], rows)]


def soak(record: Record) -> list[Table]:
    counts = record["results"]["counts"]
    node = max(record["results"]["medians_by_third"], key=lambda one: one["used_memory"][-1] - one["used_memory"][0])
    sizes = {"used_memory": "`used_memory`, MB", "used_memory_rss": "resident memory, MB", "file_bytes": "size of the files, MB"}
    rows = [[label, *(f"{size / 1e6:.1f}" for size in node[name])] for name, label in sizes.items()]
    rows.append(["descriptors", *map(str, node["descriptors"])])
    load = f"{counts['commands']:,} commands, {counts.get('coordinated failovers', 0)} coordinated failovers and {counts.get('kills', 0)} kills"
    return [Table(f"Medians of the node that grew most, through {load}", ["", "first third", "second third", "last third"], rows)]


def time_series(record: Record) -> list[Table]:
    sizes, cpu = printed(record)
    return [sizes.where(lambda row: row[0] not in SUMMARY), cpu]


def vectors(record: Record) -> list[Table]:
    # Redis's vector sets are compared with kvcore's, on their own page.
    peers = printed(record)[0].where(lambda row: row[0] != "redis")
    small, large = record["results"]["growth"].values()
    rows = [[name, f"{small[name] / large[name]:.1f}"] for name in ("insertions", "queries")]
    return [peers, Table("kvcore's time with all vectors, divided by that with a tenth", ["", "growth"], rows)]


def vectors_on_cores(record: Record) -> list[Table]:
    rows = [[name, f"{one['ratio, CPU']:.2f}", f"{one['ratio, wall']:.2f}"] for name, one in record["results"]["cores"].items()]
    gains = Table("Two cores against one", ["", "by the CPU of the busiest thread", "by the clock"], rows)
    return [gains, printed(record)[1].titled("A restart on two cores, until the graph is in use")]


def vector_sets(record: Record) -> list[Table]:
    return [printed(record)[0].titled("CPU, memory and recall on one core")]
