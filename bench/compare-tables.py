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

with open(sys.argv[1]) as file:
    samples = [line.rstrip("\n").split("\t") for line in file]
systems = list(dict.fromkeys(sample[0] for sample in samples)) + ["redis"]
workloads = list(dict.fromkeys(sample[1] for sample in samples))
rates, cpu_us, ratios, failures = defaultdict(list), defaultdict(list), defaultdict(list), []
for system, workload, sample, baseline in samples:
    if "failed" in (sample, baseline):
        failures.append(f"{system if sample == 'failed' else 'redis'}: {workload}")
        continue
    for name, measured in ((system, sample), ("redis", baseline)):
        rate, cpu = map(float, measured.split())
        rates[name, workload].append(rate)
        cpu_us[name, workload].append(cpu)
    ratios[system, workload].append(rates[system, workload][-1] / rates["redis", workload][-1])


def summary(values, style):
    if not values:
        return "-"
    spread = f" ({min(values):{style}}–{max(values):{style}})" if len(values) > 1 else ""
    return f"{median(values):{style}}{spread}"


def print_table(title, values, style, columns):
    print(f"\n{title}, as median (minimum–maximum):\n")
    print("| Workload |", " | ".join(columns), "|")
    print("|---|" + "--:|" * len(columns))
    for workload in workloads:
        cells = (summary(values[system, workload], style) for system in columns)
        print("|", TITLES[workload], "|", " | ".join(cells), "|")


def relative_to(rival):
    """Compares the systems through their ratios to Redis, because they are not measured next to the rival."""
    relative = defaultdict(list)
    for (system, workload), values in ratios.items():
        if of_rival := ratios.get((rival, workload)):
            relative[system, workload] = [value / median(of_rival) for value in values]
    return relative


print_table("Throughput relative to Redis with `appendfsync always`", ratios, ".2f", systems[:-1])
if "valkey-waitaof" in systems:
    title = "Throughput relative to Valkey with two replicas and `WAITAOF`"
    print_table(title, relative_to("valkey-waitaof"), ".2f", systems[:-1])
print_table("Requests per second", rates, ",.0f", systems)
print_table("CPU time per request in µs, summed over all servers", cpu_us, ".1f", systems)
if failures:
    sys.exit("\nThe tables omit these failed measurements:\n" + "\n".join(failures))
