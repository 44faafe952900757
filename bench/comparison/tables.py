"""Summarizes the record of a benchmark run (see record.py) as Markdown tables.

A table has a column for each system, and a `Row` for each metric of a workload. charts.py draws the same rows. The
tables are repeated for each profile, which machines.py defines.
"""

from collections.abc import Callable
from dataclasses import dataclass
from statistics import median

from . import libraries, pauses, scaling
from .failover import FAULTS, WRITES_PER_SECOND
from .workloads import CACHE, CONNECTIONS, THROUGHPUT

# Marks a latency that was affected by pauses of the machine itself (see pauses.py). The table PAUSES is
# unrelated: it shows how long a client received no acknowledgement during a failover.
PAUSE_MARK = "†"


@dataclass(frozen=True)
class Row:
    title: str
    workload: str
    metric: str
    # The workload of which this row's result is also shown as a multiple.
    baseline: str | None = None


@dataclass(frozen=True)
class Table:
    title: str
    rows: list
    # The format specification of the numbers.
    style: str
    summarize: Callable = median
    # Further columns, each with its title and the two systems whose results it divides.
    ratios: tuple = ()

    def systems(self, record):
        """Returns the systems for which the record has samples."""
        return [name for name in record.systems() if any(record.values(name, row) for row in self.rows)]

    def measured_rows(self, record):
        return [row for row in self.rows if any(record.values(name, row) for name in record.systems())]


def throughput_rows(metric):
    return [Row(workload.title, name, metric) for name, workload in THROUGHPUT.items()]


def cache_rows(metric):
    baseline = "new-keys" if metric == "per_second" else None
    return [Row(workload.title, name, metric, baseline) for name, workload in CACHE.items()]


def latency_rows(workload):
    return [
        Row(f"{title}, {percentile}", workload, f"{kind}_{percentile}_ms")
        for kind, title in (("set", "Write"), ("get", "Read"))
        for percentile in pauses.QUANTILES
    ]


def fault_rows(metric):
    return [Row(title, name, metric) for name, title in FAULTS.items()]


RATES = Table("Requests per second", throughput_rows("per_second"), ",.0f")
CPU = Table("CPU time per request in µs, summed over all servers", throughput_rows("cpu_us"), ".0f")
CACHE_RATES = Table(
    "Pipelined new keys per second, and as a share of the rate with free memory", cache_rows("per_second"), ",.0f"
)
CACHE_CPU = Table("CPU time per new key in µs, summed over all servers", cache_rows("cpu_us"), ".1f")
LATENCIES = Table("Latency in ms, with half writes at a fixed rate", latency_rows("latency"), ".2f")
ONE_CLIENT = Table("Latency in ms of one client at a leader, with half writes", latency_rows("one-client"), ".2f")
PAUSES = Table("Failover: longest pause in seconds", fault_rows("pause_s"), ".2f")
ERRORS = Table(f"Failover: failed writes, at {WRITES_PER_SECOND} writes per second", fault_rows("errors"), ",.0f")
# A median would hide a loss that occurs in few trials.
LOST = Table("Failover: acknowledged writes lost, in the worst trial", fault_rows("lost"), ",.0f", max)
# Only the HTTP client reports these two. A write is hedged if the client sends a further attempt while the
# earlier ones are silent.
WAITS = Table("Failover: longest wait of one write in seconds, in the worst trial", fault_rows("wait_s"), ".2f", max)
HEDGES = Table(
    "Failover: % of writes hedged before the fault, in the worst trial", fault_rows("hedged_percent"), ".2f", max
)
TABLES = [RATES, CACHE_RATES, LATENCIES, ONE_CLIENT, CPU, CACHE_CPU, PAUSES, WAITS, ERRORS, LOST, HEDGES]


def scaling_rows(record, title, workload, metric):
    """Returns a row for each size of a cluster. Throughputs are compared with that of the smallest."""
    sizes = record.header["settings"]["nodes"]
    names = [scaling.sample_name(workload, nodes) for nodes in sizes]
    baseline = names[0] if metric == "per_second" else None
    return [Row(f"{title}{nodes} nodes", name, metric, baseline) for nodes, name in zip(sizes, names)]


def scaling_tables(record):
    def idle(title, metric, style):
        return Table(title, scaling_rows(record, "", "idle", metric), style)

    def loaded(title, metric, style):
        workloads = scaling.WORKLOADS.items()
        rows = [row for name, load in workloads for row in scaling_rows(record, f"{load.title}, ", name, metric)]
        return Table(title, rows, style)

    return [
        loaded("Requests per second, and as a multiple of the smallest cluster's", "per_second", ",.0f"),
        idle("Idle CPU time in ms per second, summed over all servers", "idle_ms", ",.1f"),
        idle("Groups or shards", "groups", ".0f"),
        loaded(CPU.title, "cpu_us", ".0f"),
        loaded("CPU time in % of the sum of the servers' limits", "limit_percent", ".0f"),
        *(loaded(f"Latency in ms, {name}", f"{name}_ms", ".1f") for name in pauses.QUANTILES),
        loaded("% of the client's attempts that were hedges", "hedge_percent", ".2f"),
        loaded("Frames between nodes per request", "frames", ".2f"),
        loaded("Log entries per request", "entries", ".3f"),
        loaded("Expired keys per request", "expired", ".2f"),
    ]


def library_ratios(record) -> tuple:
    """Compares the official client with the Redis client on the same cluster, and on each Valkey."""
    systems = record.systems()
    clusters = [name.removesuffix(libraries.OFFICIAL) for name in systems if name.endswith(libraries.OFFICIAL)]
    with_redis = [name.removesuffix(libraries.REDIS) for name in systems if name.endswith(libraries.REDIS)]
    rivals = [name for name in with_redis if name not in clusters]

    ratios = []
    for cluster in clusters:
        official = "Official" if len(clusters) == 1 else f"Official on {cluster}"
        for other in (cluster, *rivals):
            title = f"{official} ÷ Redis client on {'the same cluster' if other == cluster else other}"
            ratios.append((title, cluster + libraries.OFFICIAL, other + libraries.REDIS))
    return tuple(ratios)


def library_tables(record) -> list[Table]:
    def rows(metric: str) -> list[Row]:
        return [
            Row(f"{language.title}, {case.title}", libraries.sample_name(name, case.name), metric)
            for name, language in libraries.LANGUAGES.items()
            for case in libraries.CASES
        ]

    return [
        Table("Calls per second of one process", rows("per_second"), ",.0f", ratios=library_ratios(record)),
        Table("CPU time per call in µs, in the client's process", rows("client_cpu_us"), ",.1f"),
        Table("CPU time per call in µs, summed over all servers", rows("cpu_us"), ",.1f"),
    ]


def tables_of(record) -> list[Table]:
    if is_scaling(record):
        return scaling_tables(record)
    return library_tables(record) if "languages" in record.header["settings"] else TABLES


def is_scaling(record):
    return "nodes" in record.header["settings"]


def scaling_notes(record):
    """Returns the conditions of the scaling experiment. They mention only the systems that were measured."""
    settings = record.header["settings"]
    has_etcd = any(system.startswith("etcd") for system in record.systems())
    acknowledge = "Quorate and etcd acknowledge" if has_etcd else "Quorate acknowledges"
    notes = [
        f"Each server is limited to {settings['cpu_percent']} % of a core. There are {CONNECTIONS} concurrent requests "
        f"for each node. Writes expire after {scaling.TTL_MS} ms{', except in etcd' if has_etcd else ''}.",
        f"{acknowledge} a write when a majority has it on disk.",
    ]
    if any(system.startswith("Valkey") for system in record.systems()):
        notes[1] += " Valkey Cluster does not wait for its replicas, and needs a multiple of three nodes."
    return notes


def multiple(record, system, row):
    """Returns the result as a multiple of its baseline, as a suffix."""
    if row.baseline in (None, row.workload) or not (base := record.values(system, Row("", row.baseline, row.metric))):
        return ""
    return f" · {median(record.values(system, row)) / median(base):.2f}×"


def pause_mark(record, system, row):
    """Marks a percentile if pauses affected enough repeats to decide their median."""
    shares = record.values(system, Row("", row.workload, "paused"))
    affected = sum(pauses.affects(share, row.metric) for share in shares)
    return PAUSE_MARK if shares and 2 * affected >= len(shares) else ""


def conditions(record, profile):
    measured = record.header["profiles"][profile]
    return "syncs of {sync_ms:.2f} ms and round trips of {round_trip_ms:.2f} ms".format(**measured)


def provenance(record):
    header = record.header
    commit = header["commit"] + (" with uncommitted changes" if header["modified"] else "")
    machines = dict.fromkeys(
        "{cores} cores of {cpu}, {memory_gib} GiB, Linux {kernel}, {file_system}".format(**machine)
        for machine in header["machines"]
    )
    placement = "SSH hosts" if header["separate_machines"] else "One machine for all servers and clients"
    return [
        f"- Command: `{header['command']}`, at commit {commit}",
        f"- Started at {header['date']}, and took {header['duration_s'] / 60:.1f} minutes",
        f"- {placement}: {'; '.join(machines)}",
        "- Versions: " + "; ".join(f"{name}: {version}" for name, version in header["versions"].items()),
        *(
            "- **Failed**: {profile}, {system}, {workload}: ".format(**sample) + sample["failure"].splitlines()[0]
            for sample in record.failures()
        ),
    ]


def cell(table, record, system, row):
    if not (values := record.values(system, row)):
        return "-"
    spread = f" ({min(values):{table.style}}–{max(values):{table.style}})" if len(set(values)) > 1 else ""
    return f"{table.summarize(values):{table.style}}{pause_mark(record, system, row)}{spread}{multiple(record, system, row)}"


def ratio_cell(record, row: Row, dividend: str, divisor: str) -> str:
    above, below = record.values(dividend, row), record.values(divisor, row)
    return f"{median(above) / median(below):.2f}" if above and below else "-"


def markdown_table(table, record):
    if not (systems := table.systems(record)):
        return []
    titles = [*systems, *(title for title, *_ in table.ratios)]
    lines = ["", f"### {table.title}", "", f"| | {' | '.join(titles)} |", "|---|" + "--:|" * len(titles)]
    for row in table.measured_rows(record):
        cells = [cell(table, record, system, row) for system in systems]
        cells += [ratio_cell(record, row, *pair) for _, *pair in table.ratios]
        lines.append(f"| {row.title} | {' | '.join(cells)} |")
    return lines


def markdown(record):
    lines = ["# Benchmark run", "", *provenance(record), ""]
    lines.append("A cell has the median of the repeats, unless stated otherwise, and then their minimum and maximum.")
    if any("paused" in sample for sample in record.samples):
        lines.append(f"{PAUSE_MARK} marks a percentile that pauses of the machine affected.")
    else:
        lines.append("Pauses of the machine were not measured.")
    if is_scaling(record):
        lines += ["", *scaling_notes(record)]
    for profile in record.header["profiles"]:
        lines += ["", f"## {profile.capitalize()} profile", "", f"The idle machine had {conditions(record, profile)}."]
        for table in tables_of(record):
            lines += markdown_table(table, record.of_profile(profile))
    return "\n".join(lines) + "\n"
