"""Summarizes records as Markdown."""

from collections.abc import Callable
from dataclasses import dataclass
from statistics import median

from .failover import FAULTS, WRITES_PER_SECOND
from .workloads import LATENCY, THROUGHPUT, WORKLOADS

# Two values agree if the larger exceeds the smaller by at most this fraction.
TOLERANCE = 0.2
PERCENTILES = {"p50_ms": "p50", "p99_ms": "p99", "p999_ms": "p99.9"}


@dataclass(frozen=True)
class Table:
    title: str
    # Each row is a workload, a metric, and a suffix for the workload's title.
    rows: list
    style: str
    summarize: Callable = median

    def labelled_rows(self, record):
        """Yields the label, the workload and the metric of each row for which the record has samples."""
        for workload, metric, suffix in self.rows:
            if any(record.values(system, workload, metric) for system in record.systems()):
                title = FAULTS.get(workload) or WORKLOADS[workload].title.format(**record.header["settings"])
                yield title + suffix, workload, metric

    def systems(self, record):
        return [name for name in record.systems() if any(record.values(name, *row[:2]) for row in self.rows)]


def rows(workloads, metric):
    return [(workload, metric, "") for workload in workloads]


RATIOS = Table(
    "Throughput relative to Valkey with `appendfsync always`",
    [*rows(THROUGHPUT, "ratio"), ("get-beside-set", "writes_ratio", ": the writers")],
    ".2f",
)
RATES = Table(
    "Requests per second",
    [*rows(THROUGHPUT, "per_second"), ("get-beside-set", "writes_per_second", ": the writers")],
    ",.0f",
)
CPU = Table("CPU time per request in µs, summed over all servers", rows(THROUGHPUT, "cpu_us"), ".1f")
LATENCIES = Table(
    "Latency in ms",
    [(workload, metric, f", {name}") for workload in LATENCY for metric, name in PERCENTILES.items()]
    + [("get-beside-set", "p99_ms", ", p99")],
    ".3f",
)
PAUSES = Table("Failover: longest pause in seconds", rows(FAULTS, "pause_s"), ".2f")
ERRORS = Table(f"Failover: failed writes, at {WRITES_PER_SECOND} writes per second", rows(FAULTS, "errors"), ",.0f")
# A median would hide a loss that occurs in few trials.
LOST = Table("Failover: acknowledged writes lost, in the worst trial", rows(FAULTS, "lost"), ",.0f", max)
TABLES = [RATIOS, RATES, CPU, LATENCIES, PAUSES, ERRORS, LOST]


def provenance(record):
    header = record.header
    commit = header["commit"] + (" with uncommitted changes" if header["modified"] else "")
    machines = dict.fromkeys(
        "{cores} cores of {cpu}, {memory_gib} GiB, Linux {kernel}, {file_system}".format(**machine)
        for machine in header["machines"]
    )
    placement = "Four SSH hosts" if header["separate_machines"] else "One machine for all servers and clients"
    return [
        f"- Command: `{header['command']}`, at commit {commit}",
        f"- Started at {header['date']}, and took {header['duration_s'] / 60:.1f} minutes",
        f"- {placement}: {'; '.join(machines)}",
        "- Versions: " + "; ".join(f"{name}: {version}" for name, version in header["versions"].items()),
        *(
            f"- **Failed**: {sample['system']}, {sample['workload']}: {sample['failure'].splitlines()[0]}"
            for sample in record.failures()
        ),
    ]


def markdown_table(table, record, cell):
    """Returns the lines of a table. `cell` takes the system, the workload and the metric."""
    systems = table.systems(record)
    if not systems:
        return []
    lines = ["", f"## {table.title}", "", f"| | {' | '.join(systems)} |", "|---|" + "--:|" * len(systems)]
    for label, workload, metric in table.labelled_rows(record):
        lines.append(f"| {label} | {' | '.join(cell(system, workload, metric) for system in systems)} |")
    return lines


def of_run(record):
    lines = ["# Benchmark run", "", *provenance(record), ""]
    lines.append("A cell has the median of the repeats, unless stated otherwise, and then their minimum and maximum.")
    for table in TABLES:

        def cell(*key, table=table):
            if not (values := record.values(*key)):
                return "-"
            spread = f" ({min(values):{table.style}}–{max(values):{table.style}})" if len(set(values)) > 1 else ""
            return f"{table.summarize(values):{table.style}}{spread}"

        lines += markdown_table(table, record, cell)
    return "\n".join(lines) + "\n"


def of_two_runs(first, second, pooled):
    """Shows both values of every result, and whether they agree."""
    details, summary = [], ["", f"| Table | Results that agree within {TOLERANCE * 100:.0f} % |", "|---|--:|"]
    for table in TABLES:
        agreements = []

        def cell(*key, table=table, agreements=agreements):
            pair = [table.summarize(values) if (values := run.values(*key)) else None for run in (first, second)]
            if pair == [None, None]:
                return "-"
            agreements.append(None not in pair and max(pair) <= min(pair) * (1 + TOLERANCE))
            text = " / ".join("-" if value is None else f"{value:{table.style}}" for value in pair)
            return f"{text} ✓" if agreements[-1] else f"**{text}** ✗"

        details += markdown_table(table, pooled, cell)
        if agreements:
            summary.append(f"| {table.title} | {sum(agreements)} of {len(agreements)} |")
    lines = ["# Two benchmark runs", "", "First run:", "", *provenance(first), "", "Second run:", ""]
    legend = f"A cell has both runs' values, and ✓ if the larger is at most {TOLERANCE * 100:.0f} % above the smaller."
    return "\n".join([*lines, *provenance(second), *summary, "", legend, *details]) + "\n"
