"""Prints the table of `bench/tasks` from the output of `perf script`.

Usage: tasks-table.py DIRECTORY LEADER_PID
"""

import re
import sys
from collections import Counter
from pathlib import Path

WORKLOADS = ["SET", "GET"]
FOLLOWERS = 2
WAL = "WAL writer"
SCHEDULER = "Scheduler and socket polling"
OTHER = "Other"

# A name, the number of tasks among which the leader divides the work (None if it can use every thread), and a pattern for
# the functions in which these tasks start.
TASKS = [
    ("Client connections", None, r"quorate_redis_server::"),
    ("Proposal batcher", 1, r"quorate_group::propose::"),
    ("Read index rounds", 1, r"quorate_group::read::"),
    ("Raft core", 1, r"openraft::core::raft_core::|openraft::engine::"),
    ("State machine", 1, r"openraft::core::sm::|raft_store::state_machine::"),
    (
        "Replication and heartbeats",
        FOLLOWERS,
        r"openraft::replication::|openraft::core::heartbeat::|quorate_group::replication::",
    ),
    ("Peer links", FOLLOWERS, r"quorate_net::transport::(link|inbound|connection|frame)::"),
    (WAL, 1, None),
    (SCHEDULER, None, None),
    (OTHER, None, None),
]


def task_of(thread, frames):
    """Returns the task of a sample. Kernel time counts towards the task that made the system call."""
    if thread == "wal":
        return WAL
    for frame in reversed(frames):
        for name, _, pattern in TASKS:
            if pattern and re.search(pattern, frame):
                return name
    in_runtime = any("tokio::runtime::scheduler::" in frame for frame in frames)
    in_task = any("tokio::runtime::task::" in frame for frame in frames)
    return SCHEDULER if in_runtime and not in_task else OTHER


def measure(directory, workload, leader_pid):
    """Returns the µs per request by task, on the leader and on one follower."""
    requests = int((directory / f"{workload}.requests").read_text())
    leader, follower = Counter(), Counter()
    for sample in (directory / f"{workload}.stacks").read_text().strip().split("\n\n"):
        header, *frames = sample.strip().splitlines()
        thread, pid, period_ns = header.rsplit(maxsplit=2)
        micros = int(period_ns) / 1000 / requests
        if pid == leader_pid:
            leader[task_of(thread, frames)] += micros
        else:
            follower[task_of(thread, frames)] += micros / FOLLOWERS
    return leader, follower


def print_row(*cells):
    print("| " + " | ".join(cells) + " |")


def main():
    directory, leader_pid = Path(sys.argv[1]), sys.argv[2]
    results = [measure(directory, workload, leader_pid) for workload in WORKLOADS]
    columns = [column for result in results for column in result]
    roles = [f"`{workload}`, {role}" for workload in WORKLOADS for role in ("leader", "follower")]
    print_row("CPU time per request, µs", "Tasks on the leader", *roles)
    print("|---" * (2 + len(columns)) + "|")
    for name, count, _ in TASKS:
        print_row(name, str(count or "many"), *(f"{column[name]:.2f}" for column in columns))
    print_row("Total", "", *(f"{sum(column.values()):.2f}" for column in columns))
    print()
    for workload, (leader, _) in zip(WORKLOADS, results):
        micros, name = max((leader[name] / count, name) for name, count, _ in TASKS if count)
        ceiling = float(f"{1e6 / micros:.2g}")
        print(
            f"- `{workload}`: the busiest single task ({name}) takes {micros:.2f} µs, a ceiling of {ceiling:,.0f} requests per second."
        )


if __name__ == "__main__":
    main()
