"""Polling with a timeout."""

import subprocess
import time

# Default timeout for readiness, commands, and every wait except those for alerts.
TIMEOUT_SECONDS = 60
POLL_SECONDS = 0.1


class Failure(Exception):
    """A drill did not observe what it expected."""


def until(what, condition, timeout_s=TIMEOUT_SECONDS):
    """Polls until `condition()` is truthy and returns its value. Connection and subprocess errors count as false."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            if found := condition():
                return found
        except (OSError, subprocess.SubprocessError):
            pass
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {timeout_s:.0f} s waiting until {what}")
        time.sleep(POLL_SECONDS)
