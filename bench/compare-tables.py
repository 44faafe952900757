"""Prints the tables of bench/compare, and exits with 1 if a measurement failed. Argument: the file of samples."""

import sys
from collections import defaultdict
from statistics import median

TITLES = {
    "ioredis-50": "ioredis, 50 % writes",
    "ioredis-10": "ioredis, 10 % writes",
    "mset-10": "`MSET` of 10 keys",
    "set": "`SET`",
    "set-pipeline-16": "`SET`, pipeline 16",
    "get": "`GET`",
    "get-pipeline-16": "`GET`, pipeline 16",
    "mget-10": "`MGET` of 10 keys",
}
BASELINES = {"redis": "Redis with `appendfsync always`", "valkey-waitaof": "Valkey with two replicas and `WAITAOF`"}

with open(sys.argv[1]) as file:
    samples = [line.rstrip("\n").split("\t") for line in file]
systems = list(dict.fromkeys(system for system, _, _ in samples))
workloads = list(dict.fromkeys(workload for _, workload, _ in samples))
rates, cpu_us, failures = defaultdict(list), defaultdict(list), []
for system, workload, sample in samples:
    if sample == "failed":
        failures.append(f"{system}: {workload}")
        continue
    rate, cpu = map(float, sample.split())
    rates[system, workload].append(rate)
    cpu_us[system, workload].append(cpu)


def print_table(title, cell):
    print(f"\n{title}:\n")
    print("| Workload |", " | ".join(systems), "|")
    print("|---|" + "--:|" * len(systems))
    for workload in workloads:
        cells = (cell(system, workload) if rates[system, workload] else "-" for system in systems)
        print("|", TITLES[workload], "|", " | ".join(cells), "|")


def ratio(baseline, system, workload):
    if not rates[baseline, workload]:
        return "-"
    return f"{median(rates[system, workload]) / median(rates[baseline, workload]):.2f}"


def throughput(system, workload):
    values = rates[system, workload]
    spread = f" ±{(max(values) - min(values)) / 2 / median(values):.0%}" if len(values) > 1 else ""
    return f"{median(values):,.0f}{spread}"


for baseline, description in BASELINES.items():
    if baseline in systems:
        print_table(f"Throughput relative to {description}", lambda *cell: ratio(baseline, *cell))
print_table("Requests per second, ± half the range of the repeats", throughput)
print_table("CPU time per request in µs, summed over all servers", lambda *cell: f"{median(cpu_us[cell]):.1f}")
if failures:
    sys.exit("\nThe tables omit these failed measurements:\n" + "\n".join(failures))
