"""Paces the Python clients and records their events, in the format that report.py describes."""

import os
import time

PACE_SECONDS = 0.1


def record(client, *fields):
    with open(f"{os.environ['EVENTS_DIR']}/{client}", "a") as events:
        events.write(" ".join(map(str, (f"{time.time():.6f}", *fields))) + "\n")


def repeat(client, operation, pace_seconds=PACE_SECONDS):
    """Calls `operation` with a new id forever, and records the event that it returns."""
    while True:
        id_ = f"{time.time():.6f}"
        try:
            record(client, *operation(id_))
        except Exception as error:
            record(client, "error", id_, type(error).__name__, *str(error).split())
        time.sleep(pace_seconds)
