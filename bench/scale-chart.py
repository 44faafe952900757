#!/usr/bin/env python3
"""Prints the table of `bench/scale nodes`, and draws its chart: scale-chart.py NODES.TSV CHART.SVG."""

import collections
import math
import pathlib
import statistics
import sys

WORKLOADS = {"set": "SET", "get": "GET", "set -P 16": "SET, pipeline 16", "mset": "MSET of 10 keys"}
# From the Okabe-Ito palette: colour-blind safe, and legible on light and dark pages.
COLOURS = ["#0072b2", "#e69f00", "#009e73", "#cc79a7"]
PANEL_WIDTH, LEFT, PLOT_WIDTH, TOP, PLOT_HEIGHT = 400, 70, 290, 35, 220


def read(path):
    """Returns the µs of each run, by port, workload and number of nodes. A run in which a client failed or timed out is None."""
    runs = collections.defaultdict(list)
    for line in path.read_text().splitlines():
        port, workload, nodes, cost = line.split("\t")
        runs[port, workload, int(nodes)].append(None if cost == "failed" else float(cost))
    return runs


def cell(costs):
    if None in costs:
        return f"failed in {costs.count(None)} of {len(costs)} runs"
    spread = f" ({min(costs):.1f} to {max(costs):.1f})" if len(costs) > 1 else ""
    return f"{statistics.median(costs):.1f}{spread}"


def chart(runs, ports, sizes):
    """One panel for each port. Both have the same logarithmic axis of requests per second."""
    rates = {key: 1e6 / statistics.median(costs) for key, costs in runs.items() if None not in costs}
    low, high = math.floor(math.log10(min(rates.values()))), math.ceil(math.log10(max(rates.values())))
    parts = []

    def text(x, y, content, anchor="middle", colour="#888"):
        parts.append(f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{colour}">{content}</text>')

    def y_of(rate):
        return TOP + PLOT_HEIGHT * (high - math.log10(rate)) / (high - low)

    for panel, port in enumerate(ports):
        left = panel * PANEL_WIDTH + LEFT
        x_of = {size: left + PLOT_WIDTH * at / max(1, len(sizes) - 1) for at, size in enumerate(sizes)}
        text(left + PLOT_WIDTH / 2, 18, f"{port.capitalize()} port: implied requests per second")
        for rate in (10**power for power in range(low, high + 1)):
            parts.append(f'<path d="M{left} {y_of(rate):.0f}h{PLOT_WIDTH}" stroke="#888" stroke-dasharray="4"/>')
            text(left - 8, y_of(rate) + 4, f"{rate:,}", "end")
        for size, x in x_of.items():
            text(x, TOP + PLOT_HEIGHT + 18, f"{size} nodes")
        for workload, colour in zip(WORKLOADS, COLOURS):
            points = [
                (x, y_of(rates[port, workload, size])) for size, x in x_of.items() if (port, workload, size) in rates
            ]
            line = " ".join(f"{x:.0f},{y:.0f}" for x, y in points)
            parts.append(f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>')
            parts.extend(f'<circle cx="{x:.0f}" cy="{y:.0f}" r="3" fill="{colour}"/>' for x, y in points)
    for at, (name, colour) in enumerate(zip(WORKLOADS.values(), COLOURS)):
        text(LEFT + 170 * at, TOP + PLOT_HEIGHT + 46, f"● {name}", "start", colour)
    box = f"0 0 {len(ports) * PANEL_WIDTH} {TOP + PLOT_HEIGHT + 56}"
    return f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{box}" font-family="sans-serif" font-size="13">{"".join(parts)}</svg>\n'


def main():
    source, target = map(pathlib.Path, sys.argv[1:])
    runs = read(source)
    ports, sizes = list(dict.fromkeys(key[0] for key in runs)), sorted({key[2] for key in runs})
    print(f"| Port | Nodes | {' | '.join(WORKLOADS.values())} |\n|---|--:|{'--:|' * len(WORKLOADS)}")
    for port in ports:
        for size in sizes:
            print(
                f"| {port.capitalize()} | {size} | {' | '.join(cell(runs[port, workload, size]) for workload in WORKLOADS)} |"
            )
    target.write_text(chart(runs, ports, sizes))


if __name__ == "__main__":
    main()
