"""Draws the README's charts as SVG. A chart has a column for each system and a row of bars for each result."""

from html import escape
from statistics import median

from . import tables
from .failover import WRITES_PER_SECOND
from .performance import RATE_OF_RATIO
from .systems import BASELINE
from .workloads import CONNECTIONS

WIDTH, MARGIN, LABEL_WIDTH, ROW_HEIGHT, BAR_HEIGHT, VALUE_WIDTH = 900, 16, 215, 22, 14, 62
# The chart has its own background, because a page's theme need not match the browser's. The bars' colours are from the
# Okabe-Ito palette, which is colour-blind safe.
STYLE = """
text { font: 13px "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.heading { font-weight: 600 } .note { font-size: 12px; fill: #59636e }
.page { fill: #ffffff; stroke: #d1d9e0 } line { stroke: #d1d9e0 }
.quorate { fill: #0072b2 } .valkey { fill: #e69f00 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .note { fill: #9198a1 }
  .page { fill: #0d1117; stroke: #3d444d } line { stroke: #3d444d } .quorate { fill: #56b4e9 }
}
"""


class Chart:
    def __init__(self, title, systems):
        self.title, self.systems = title, systems
        self.column_width = (WIDTH - 2 * MARGIN - LABEL_WIDTH) // len(systems)
        self.elements, self.y = [], MARGIN + 12
        for column, system in enumerate(systems):
            product, _, setting = system.partition(", ")
            self.text(self.left(column), product, "heading")
            self.text(self.left(column), setting, "note", below=16)
        self.y += 16

    def left(self, column):
        return MARGIN + LABEL_WIDTH + column * self.column_width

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
            width = max(1, value / largest * (self.column_width - VALUE_WIDTH))
            style = "valkey" if self.systems[column].startswith("Valkey") else "quorate"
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


def table_rows(record, table, systems, label):
    """Returns a table's rows for Chart.section. `label` formats a value."""

    def cell(*key):
        values = record.values(*key)
        return (table.summarize(values), label(table.summarize(values))) if values else None

    rows = table.labelled_rows(record)
    return [(title, [cell(system, workload, metric) for system in systems]) for title, workload, metric in rows]


def source(record):
    header = record.header
    cores = header["machines"][0]["cores"]
    shared = f"all servers and clients share {cores} cores"
    placement = f"separate machines with {cores} cores" if header["separate_machines"] else shared
    valkey = header["versions"]["Valkey"]
    return f"Two runs of bench/compare on {header['date'][:10]} at {header['commit']}, Valkey {valkey}; {placement}."


def milliseconds(value):
    return f"{value:.{2 if value < 1 else 1 if value < 10 else 0}f} ms"


def performance(record):
    """Returns the chart of throughput and latency, or None if the record has no throughput."""
    systems = [system for system in tables.RATES.systems(record) if not system.endswith("at a follower")]
    if BASELINE not in systems:
        return None
    ratios = table_rows(record, tables.RATIOS, systems, "{:.2f}×".format)
    for (_, cells), (_, workload, ratio) in zip(ratios, tables.RATIOS.labelled_rows(record)):
        per_second = median(record.values(BASELINE, workload, RATE_OF_RATIO[ratio]))
        cells[systems.index(BASELINE)] = (1, f"{per_second / 1000:.0f}k/s")
    latencies = table_rows(record, tables.LATENCIES, systems, milliseconds)
    # A single client's tail says little, because a stall delays only one of its requests.
    latencies = [(label, cells) for label, cells in latencies if "one client, p99" not in label]

    chart = Chart("Throughput and latency of Quorate and Valkey", systems)
    heading = f"Throughput of {CONNECTIONS} concurrent clients, relative to Valkey with fsync always (higher is better)"
    chart.section(heading, ratios)
    chart.section("Latency (lower is better)", latencies)
    return chart.svg(
        [
            "Quorate has three nodes, and acknowledges a write when two have it on disk. Clients connect to a leader.",
            "Values are medians, and each row has its own scale. A dash marks a combination that is not measured.",
            source(record),
        ]
    )


def failover(record):
    """Returns the chart of failovers, or None if the record has none."""
    if not (systems := tables.PAUSES.systems(record)):
        return None
    chart = Chart("Failover of Quorate, and of Valkey with Sentinel", systems)
    for heading, table, label in (
        ("Longest pause after a fault of the primary (median)", tables.PAUSES, "{:.2f} s"),
        ("Writes that failed after a timeout of 1 s or with an error (median)", tables.ERRORS, "{:,.0f}"),
        ("Acknowledged writes that were lost (worst trial)", tables.LOST, "{:,.0f}"),
    ):
        chart.section(heading, table_rows(record, table, systems, label.format), shared_scale=True)
    return chart.svg(
        [
            f"Lower is better. The same ioredis client in Sentinel mode sends {WRITES_PER_SECOND} writes per second to "
            "three servers.",
            "A partitioned Valkey primary hardly pauses, because it keeps acknowledging writes that are then lost.",
            source(record),
        ]
    )
