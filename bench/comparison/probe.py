"""Measures the machine itself. Runs on the machines of a benchmark.

probe.py pauses          prints the start and the length in seconds of each pause, until it is killed
probe.py sync            prints the median time of a small write with fdatasync, in seconds
probe.py round-trip HOST prints the median time in which HOST refuses a connection, in seconds
"""

import os
import socket
import sys
import tempfile
import time
from statistics import median

# A pause is a wake-up from a sleep of SLEEP_S that comes at least PAUSE_S_MIN late.
SLEEP_S, PAUSE_S_MIN = 0.002, 0.002
SAMPLES = 200
# Nothing listens on the port of the discard service.
CLOSED_PORT = 9


def watch_cpu(cpu):
    """No ordinary process can delay a real-time one, so a late wake-up means that the CPU itself was stopped."""
    os.sched_setaffinity(0, {cpu})
    while True:
        due = time.monotonic() + SLEEP_S
        time.sleep(SLEEP_S)
        if (late_s := time.monotonic() - due) >= PAUSE_S_MIN:
            os.write(sys.stdout.fileno(), f"{due} {late_s}\n".encode())


def pauses():
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(50))
    except PermissionError:
        print("unprivileged")
        return
    print("watching", flush=True)
    first, *others = os.sched_getaffinity(0)
    for cpu in others:
        if os.fork() == 0:
            watch_cpu(cpu)
    watch_cpu(first)


def print_median_time(action):
    times_s = []
    for _ in range(SAMPLES):
        started = time.monotonic()
        action()
        times_s.append(time.monotonic() - started)
    print(median(times_s))


def sync():
    with tempfile.TemporaryFile(dir=".") as file:

        def write():
            os.pwrite(file.fileno(), bytes(4096), 0)
            os.fdatasync(file.fileno())

        print_median_time(write)


def round_trip(host):
    def connect():
        with socket.socket() as client:
            client.connect_ex((host, CLOSED_PORT))

    print_median_time(connect)


if __name__ == "__main__":
    {"pauses": pauses, "sync": sync, "round-trip": round_trip}[sys.argv[1]](*sys.argv[2:])
