"""Draws the README's charts as SVG. A chart has a column for each system and a row of bars for each result.

The results come from the record of a benchmark run (see record.py). machines.py defines the profiles.
"""

from dataclasses import replace
from html import escape
from statistics import median

from . import scaling, tables
from .failover import HTTP_SUFFIX, WRITES_PER_SECOND
from .systems import FSYNC, NO_PERSISTENCE, WAIT
from .workloads import CONNECTIONS

# The chart of throughput shows these workloads, and also the one that is worst for Quorate.
CHART_WORKLOADS = ("set", "get", "http", "zipf-set-pipeline")
# All sizes are in pixels. VALUE_WIDTH is the space for the text to the right of a bar.
WIDTH, MARGIN, LABEL_WIDTH, ROW_HEIGHT, BAR_HEIGHT, VALUE_WIDTH = 1000, 16, 275, 24, 14, 64
# The width for a throughput, followed by its multiple of that of the smallest cluster.
SCALING_VALUE_WIDTH = 92
# The names of the faults and their values are short, and that chart has the most columns.
FAILOVER_LABEL_WIDTH, FAILOVER_VALUE_WIDTH = 195, 48
# The chart has its own background, because a page's theme need not match the browser's. The bars' colours are from the
# Okabe-Ito palette, which is colour-blind safe.
STYLE = """
text { font: 13px "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.lead { font-size: 16px; font-weight: 600 } .heading { font-weight: 600 } .note { font-size: 12px; fill: #59636e }
.page { fill: #ffffff; stroke: #d1d9e0 } line { stroke: #d1d9e0 }
.quorate { fill: #0072b2 } .valkey { fill: #e69f00 } .etcd { fill: #009e73 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .note { fill: #9198a1 }
  .page { fill: #0d1117; stroke: #3d444d } line { stroke: #3d444d } .quorate { fill: #56b4e9 }
}
"""


class Chart:
    def __init__(self, title, systems, value_width=VALUE_WIDTH, label_width=LABEL_WIDTH, headings=None, lead=None):
        """`headings` has the lines above each column. By default, they are a system's product and its setting.

        `lead` is a headline and a sentence at the top, for a condition without which the bars would mislead.
        """
        self.title, self.systems, self.value_width, self.label_width = title, systems, value_width, label_width
        self.column_width = (WIDTH - 2 * MARGIN - label_width) // len(systems)
        self.elements, self.y = [], MARGIN + 12

        if lead:
            headline, explanation = lead
            self.text(MARGIN, headline, "lead", below=2)
            self.y += ROW_HEIGHT
            self.text(MARGIN, explanation)
            self.rule()
            self.y += ROW_HEIGHT

        headings = headings or [system.split(", ", 1) for system in systems]
        for column, (product, *settings) in enumerate(headings):
            self.text(self.left(column), product, "heading")
            for line, setting in enumerate(settings, 1):
                self.text(self.left(column), setting, "note", below=16 * line)
        self.y += 16 * (max(map(len, headings)) - 1)

    def left(self, column):
        return MARGIN + self.label_width + column * self.column_width

    def text(self, x, content, style="", below=0):
        self.elements.append(f'<text x="{x:.0f}" y="{self.y + below}" class="{style}">{escape(content)}</text>')

    def rule(self):
        self.y += 12
        self.elements.append(f'<line x1="{MARGIN}" x2="{WIDTH - MARGIN}" y1="{self.y}" y2="{self.y}"/>')

    def section(self, heading, rows, shared_scale=False):
        """Draws rows of (label, cells). A cell is a value and its text, or None."""
        if not rows:
            return
        self.rule()
        self.y += ROW_HEIGHT
        self.text(MARGIN, heading, "heading")
        largest = [max((cell[0] for cell in cells if cell), default=0) for _, cells in rows]
        for (label, cells), row_largest in zip(rows, largest):
            self.y += ROW_HEIGHT
            self.text(MARGIN, label.replace("`", ""))
            for column, cell in enumerate(cells):
                self.bar(column, cell, max(largest) if shared_scale else row_largest)

    def bar(self, column, cell, largest):
        x = self.left(column)
        if not cell:
            self.text(x, "–", "note")
            return
        value, text = cell
        if value > 0:
            width = max(1, value / largest * (self.column_width - self.value_width))
            style = self.systems[column].partition(",")[0].lower()
            box = f'x="{x}" y="{self.y - 12}" width="{width:.1f}" height="{BAR_HEIGHT}"'
            self.elements.append(f'<rect {box} class="{style}"/>')
            x += width + 5
        self.text(x, text)

    def svg(self, notes):
        self.rule()
        for note in notes:
            self.y += 18
            self.text(MARGIN, note, "note")
        height = self.y + MARGIN
        return "\n".join(
            [
                f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" role="img">',
                f"<title>{escape(self.title)}</title>",
                f"<style>{STYLE}</style>",
                f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6" class="page"/>',
                *self.elements,
                "</svg>\n",
            ]
        )


def table_rows(record, table, rows, systems, label):
    """Returns rows of a table for Chart.section. `label` formats a value."""

    def cell(system, row):
        if not (values := record.values(system, row)):
            return None
        value = table.summarize(values)
        return value, label(value) + tables.pause_mark(record, system, row) + tables.multiple(record, system, row)

    return [(row.title, [cell(system, row) for system in systems]) for row in rows]


def shows(systems, product):
    return any(system.startswith(product) for system in systems)


def source(record, systems):
    """Names the date, the machine and the versions of `systems`. Only the record has Quorate's commit."""
    header = record.header
    cores = header["machines"][0]["cores"]
    shared = f"all servers and clients share {cores} cores"
    placement = f"separate machines with {cores} cores" if header["separate_machines"] else shared

    # A version of Quorate has the form "0.1.0, commit 0123456789ab, profile dist".
    versions = header["versions"]
    builds = dict.fromkeys(
        version.rpartition(", ")[2] for name, version in versions.items() if name.startswith("Quorate")
    )
    products = [f"Quorate ({build})" for build in builds]
    products += [f"{name} {versions[name]}" for name in ("etcd", "Valkey") if name in versions and shows(systems, name)]
    return f"Measured on {header['date'][:10]} with {', '.join(products)}; {placement}."


def milliseconds(value):
    return f"{value:.{2 if value < 1 else 1 if value < 10 else 0}f} ms"


def thousands(value):
    return f"{value / 1000:.{1 if value < 10_000 else 0}f}k"


def throughput_rows(record):
    """Returns the rows of `CHART_WORKLOADS`, and the row in which Quorate is furthest behind Valkey without a disk."""
    measured = tables.RATES.measured_rows(record)
    # For each row, Quorate's lowest rate as a fraction of the rate of Valkey without a disk.
    shares = {}
    for row in measured:
        ceiling = record.values(NO_PERSISTENCE, row)
        for system in record.systems():
            if ceiling and system.startswith("Quorate") and (values := record.values(system, row)):
                shares[row] = min(shares.get(row, float("inf")), median(values) / median(ceiling))
    worst = min(shares, key=shares.get, default=None)
    rows = [row for row in measured if row.workload in CHART_WORKLOADS or row == worst]
    return [replace(row, title=f"{row.title} (worst)") if row == worst else row for row in rows]


def shared_cores_lead(record):
    """Explains why a larger cluster is slower on one machine. Returns None if each server had its own."""
    if record.header["separate_machines"]:
        return None
    cores = record.header["machines"][0]["cores"]
    return (
        f"Fixed CPU time: every cluster has the same {cores} cores, however many nodes it has",
        "More nodes add no CPU time here, but forward more requests and form smaller batches. A larger cluster can "
        "therefore be slower.",
    )


def performance(record, profile):
    """Returns the chart of throughput and latency in one profile, or None if the record has no throughput."""
    record = record.of_profile(profile)
    # The single Valkey without a disk shows the upper limit. The single Valkey with a disk is only in the tables.
    if not (systems := [system for system in tables.RATES.systems(record) if system != FSYNC]):
        return None
    rates = throughput_rows(record)
    latencies = tables.LATENCIES.measured_rows(record)

    title = f"Throughput and latency of Quorate, etcd and Valkey, in the {profile} profile"
    chart = Chart(title, systems, lead=shared_cores_lead(record))
    heading = f"Requests per second from {CONNECTIONS} connections (higher is better)"
    chart.section(heading, table_rows(record, tables.RATES, rates, systems, thousands))
    heading = f"Latency at {record.header['settings']['rate']:,} requests per second (lower is better)"
    chart.section(heading, table_rows(record, tables.LATENCIES, latencies, systems, milliseconds), shared_scale=True)

    acknowledgements = ["Quorate and etcd acknowledge a write when two servers have it on disk."]
    if WAIT in systems:
        acknowledgements.append("With WAIT, Valkey has it on one disk and in a replica's memory.")
    if shows(systems, "etcd"):
        acknowledgements.append("etcd always uses gRPC.")
    is_marked = any(tables.pause_mark(record, system, row) for system in systems for row in latencies)
    return chart.svg(
        [
            f"The {profile} profile, with {tables.conditions(record, profile)}. Each throughput has its own scale.",
            " ".join(acknowledgements),
            *([f"{tables.PAUSE_MARK} Pauses of the machine affected this percentile."] if is_marked else []),
            source(record, systems),
        ]
    )


def with_client(system):
    """Returns the name of a system in the failover trials, followed by that of its client."""
    if system.endswith(HTTP_SUFFIX):
        return system
    return f"{system}, {'gRPC' if system.startswith('etcd') else 'ioredis'}"


def failover(record):
    """Returns the chart of failovers, or None if the record has none."""
    if not (systems := tables.PAUSES.systems(record)):
        return None
    systems.sort(key=lambda system: (not system.endswith(HTTP_SUFFIX), system.startswith("Valkey")))
    headings = [with_client(system).split(", ") for system in systems]
    title = "Failover of Quorate, of etcd, and of Valkey with Sentinel"
    chart = Chart(title, systems, FAILOVER_VALUE_WIDTH, FAILOVER_LABEL_WIDTH, headings=headings)
    for heading, table, label in (
        ("Longest pause after a fault of the primary (median)", tables.PAUSES, "{:.2f} s"),
        ("Writes that failed after a timeout of 1 s or with an error (median)", tables.ERRORS, "{:,.0f}"),
        ("Acknowledged writes that were lost (worst trial)", tables.LOST, "{:,.0f}"),
    ):
        chart.section(
            heading, table_rows(record, table, table.measured_rows(record), systems, label.format), shared_scale=True
        )

    partition = "A partitioned Valkey primary hardly pauses, because it keeps acknowledging writes that are then lost."
    return chart.svg(
        [
            f"Lower is better. A Node.js client sends {WRITES_PER_SECOND} writes per second to the node that fails, or "
            "with etcd to all members.",
            *([partition] if shows(systems, "Valkey") else []),
            source(record, systems),
        ]
    )


def throughput_by_nodes(record, profile):
    """Returns the chart of the scaling experiment in one profile, or None if the record has no throughput."""
    record = record.of_profile(profile)
    rates = tables.scaling_tables(record)[0]
    if not (systems := rates.systems(record)):
        return None

    settings = record.header["settings"]
    percent = settings["cpu_percent"]
    lead = (
        f"Growing CPU time: each node brings its own {percent} % of a core, as a further machine would",
        "A larger cluster has more CPU time here, so it can be faster. The limit is low, so compare the multiples "
        "rather than the rates.",
    )
    title = "Throughput by number of nodes, with the same CPU limit for each"
    chart = Chart(title, systems, SCALING_VALUE_WIDTH, lead=lead)

    measured = {row.workload for row in rates.measured_rows(record)}
    for name, workload in scaling.WORKLOADS.items():
        rows = [
            replace(row, title=f"{row.title}, {nodes * percent / 100:.2f} cores in total")
            for nodes, row in zip(settings["nodes"], tables.scaling_rows(record, "", name, "per_second"))
            if row.workload in measured
        ]
        heading = f"{workload.title}: requests per second (higher is better)"
        chart.section(heading, table_rows(record, rates, rows, systems, thousands), shared_scale=True)
    return chart.svg([*tables.scaling_notes(record), source(record, systems)])


def write(record, directory):
    """Draws every chart for which the record has samples."""
    kind, draw = ("scaling", throughput_by_nodes) if tables.is_scaling(record) else ("performance", performance)
    drawn = {f"{kind}-{profile}.svg": draw(record, profile) for profile in record.header["profiles"]}
    for name, svg in {**drawn, "failover.svg": failover(record)}.items():
        if svg:
            (directory / name).write_text(svg)
