"""Summarizes a record as Markdown."""

from collections.abc import Callable
from dataclasses import dataclass
from statistics import median

from . import pauses
from .failover import FAULTS, WRITES_PER_SECOND
from .workloads import THROUGHPUT

PAUSE_MARK = "†"


@dataclass(frozen=True)
class Row:
    title: str
    workload: str
    metric: str


@dataclass(frozen=True)
class Table:
    title: str
    rows: list
    style: str
    summarize: Callable = median

    def systems(self, record):
        """Returns the systems for which the record has samples."""
        return [name for name in record.systems() if any(record.values(name, row) for row in self.rows)]

    def measured_rows(self, record):
        return [row for row in self.rows if any(record.values(name, row) for name in record.systems())]


def throughput_rows(metric):
    return [Row(workload.title, name, metric) for name, workload in THROUGHPUT.items()]


def fault_rows(metric):
    return [Row(title, name, metric) for name, title in FAULTS.items()]


RATES = Table("Requests per second", throughput_rows("per_second"), ",.0f")
CPU = Table("CPU time per request in µs, summed over all servers", throughput_rows("cpu_us"), ".0f")
LATENCIES = Table(
    "Latency in ms, with half writes at a fixed rate",
    [
        Row(f"{title}, {percentile}", "latency", f"{kind}_{percentile}_ms")
        for kind, title in (("set", "Write"), ("get", "Read"))
        for percentile in pauses.QUANTILES
    ],
    ".2f",
)
PAUSES = Table("Failover: longest pause in seconds", fault_rows("pause_s"), ".2f")
ERRORS = Table(f"Failover: failed writes, at {WRITES_PER_SECOND} writes per second", fault_rows("errors"), ",.0f")
# A median would hide a loss that occurs in few trials.
LOST = Table("Failover: acknowledged writes lost, in the worst trial", fault_rows("lost"), ",.0f", max)
TABLES = [RATES, LATENCIES, CPU, PAUSES, ERRORS, LOST]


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
    return f"{table.summarize(values):{table.style}}{pause_mark(record, system, row)}{spread}"


def markdown_table(table, record):
    if not (systems := table.systems(record)):
        return []
    lines = ["", f"### {table.title}", "", f"| | {' | '.join(systems)} |", "|---|" + "--:|" * len(systems)]
    for row in table.measured_rows(record):
        lines.append(f"| {row.title} | {' | '.join(cell(table, record, system, row) for system in systems)} |")
    return lines


def markdown(record):
    lines = ["# Benchmark run", "", *provenance(record), ""]
    lines.append("A cell has the median of the repeats, unless stated otherwise, and then their minimum and maximum.")
    if any("paused" in sample for sample in record.samples):
        lines.append(f"{PAUSE_MARK} marks a percentile that pauses of the machine affected.")
    else:
        lines.append("Pauses of the machine were not measured.")
    for profile in record.header["profiles"]:
        lines += ["", f"## {profile.capitalize()} profile", "", f"The idle machine had {conditions(record, profile)}."]
        for table in TABLES:
            lines += markdown_table(table, record.of_profile(profile))
    return "\n".join(lines) + "\n"
