"""Prints what each client saw during each kind of fault.

Each client appends its events to a file of its name in EVENTS_DIR. Times are seconds since the epoch, and the id of an
operation is the time at which it began.

    TIME enqueued ID        the server acknowledged a job
    TIME done ID            a worker ran the job
    TIME done ID VALUE      an increment returned this value
    TIME error ID MESSAGE   the library raised an error to the producer or the application

The columns are:

    errors       operations that raised an error, after the library's own retries
    lost         acknowledged increments that disappeared, and acknowledged jobs that had not run by the end. This includes jobs
                 that a framework would recover later: BullMQ within a minute, Celery after its visibility timeout of an hour
    duplicated   additional runs of a job, and additional increments. An operation that failed may take effect once
    pause        the longest time between two `done` events. It includes the client's pace: 20 ms for `sentinel` and `surviving`,
                 and 100 ms for the others

The row `surviving` combines the clients `node-N`, which are connected to one node each, for the faults that spared their node.
"""

import re
from collections import Counter, defaultdict, namedtuple
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

MESSAGE_CHARS_MAX = 90

# A fault lasts until the clients have recovered. `nodes` are the names of the nodes that it hit.
Fault = namedtuple("Fault", "start end kind nodes")
Event = namedtuple("Event", "time kind id detail")


@dataclass
class Row:
    errors: Counter = field(default_factory=Counter)
    lost: int = 0
    duplicated: int = 0
    pause_seconds: float = 0


def read_lines(path):
    """Splits each line into words. The clients are still running, so the last line may be incomplete."""
    return [line.split() for line in Path(path).read_text().split("\n")[:-1]]


def count_jobs(events, row_at):
    runs = Counter(event.id for event in events if event.kind == "done")
    for event in events:
        if event.kind == "enqueued" and event.id not in runs:
            row_at(event.id).lost += 1
    for id_, count in runs.items():
        row_at(id_).duplicated += count - 1


def count_increments(events, row_at):
    # `value` is the last value returned. Each of the `failures` since then may have incremented the
    # counter.
    value, failures = 0, 0
    for event in events:
        if event.kind == "error":
            failures += 1
            continue
        surplus = int(event.detail) - (value + 1)
        row_at(event.time).lost += max(0, -surplus)
        row_at(event.time).duplicated += max(0, surplus - failures)
        value, failures = int(event.detail), 0


def add_client(directory, client, faults, rows):
    lines = read_lines(directory / client)
    events = [Event(float(time), kind, float(id_), " ".join(detail)) for time, kind, id_, *detail in lines]
    name, node = ("surviving", client) if client.startswith("node-") else (client, None)
    # An unnamed `Row()` discards what is counted in it: here, a fault of the client's own node.
    faults = [(fault, Row() if node in fault.nodes else rows[name, fault.kind]) for fault in faults]

    # A time belongs to the first fault that had not ended by then. Times after the last fault are
    # discarded.
    def row_at(time):
        return next((row for fault, row in faults if time <= fault.end), Row())

    count = count_jobs if any(event.kind == "enqueued" for event in events) else count_increments
    count(events, row_at)
    for event in events:
        # HAProxy's client can start before HAProxy listens.
        if event.kind == "error" and event.time >= faults[0][0].start:
            row_at(event.time).errors[re.sub(r"\d+", "N", event.detail)[:MESSAGE_CHARS_MAX]] += 1
    for earlier, later in pairwise(sorted(event.time for event in events if event.kind == "done")):
        for fault, row in faults:
            if fault.start <= later <= fault.end:
                row.pause_seconds = max(row.pause_seconds, later - earlier)


def show(directory, faults, clients):
    rows = defaultdict(Row)
    for client in clients:
        add_client(directory, client, faults, rows)
    line = "{:10} {:16} {:>6} {:>5} {:>10} {:>9}  {}".format
    print(line("client", "fault", "errors", "lost", "duplicated", "pause", "most frequent error"))
    for (name, kind), row in rows.items():
        message = max(row.errors, key=row.errors.get, default="")
        pause = f"{row.pause_seconds * 1000:.0f} ms"
        print(line(name, kind, row.errors.total(), row.lost, row.duplicated, pause, message).rstrip())
