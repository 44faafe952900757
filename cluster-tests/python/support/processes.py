"""Child processes, their ports, and waiting for them."""

import contextlib
import http.client
import itertools
import os
import random
import re
import signal
import socket
import subprocess
import time
from pathlib import Path

from support import HOST
from support.resp import ReplyError

WAIT_SECONDS_MAX = 60
# Ports are chosen below the kernel's ephemeral range, so that a restarted node finds its ports free.
PORTS = itertools.count(random.randrange(12_000, 28_000))
# However pytest ends, the kernel then kills the command.
DIE_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL"]


def free_port():
    """Returns an unused port that was not returned before."""
    for port in PORTS:
        with socket.socket() as listener, contextlib.suppress(OSError):
            listener.bind((HOST, port))
            return port


def is_listening(port, host=HOST):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def wait_until(what, condition, seconds=WAIT_SECONDS_MAX, interval=0.05):
    """Polls `condition` until it is true, and returns its value. Errors of the polled server count as false."""
    deadline = time.monotonic() + seconds
    last_error = ""
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except (OSError, http.client.HTTPException, subprocess.TimeoutExpired, ReplyError) as error:
            last_error = f" (last error: {error})"
        time.sleep(interval)
    raise AssertionError(f"timed out after {seconds:.0f} s: {what}{last_error}")


def environment(additions):
    return os.environ | {name: str(value) for name, value in (additions or {}).items()}


def run(*command, status=0, env=None, timeout=900, input="", cwd=None):
    """Runs a command, which must exit with `status` unless that is None. `env` is added to the environment."""
    command = list(map(str, command))
    done = subprocess.run(
        command,
        env=environment(env),
        timeout=timeout,
        input=input,
        cwd=cwd,
        capture_output=True,
        text=True,
        errors="replace",
    )
    assert status in (None, done.returncode), (
        f"{' '.join(command)} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    )
    return done


class Process:
    """A child process that can be restarted. It is killed with its descendants when its testbed ends."""

    def __init__(self, testbed, name, *command, env=None, cwd=None, stdin=subprocess.DEVNULL):
        self.testbed = testbed
        self.name = name
        self.command = list(command)
        self.env = dict(env or {})
        self.cwd = cwd
        self.stdin = stdin
        self.log = testbed.directory / f"{name}.log"
        self.log.touch()
        self.popen = None
        # The peak RSS in bytes before the last kill, which /proc no longer shows.
        self.earlier_peak = 0
        testbed.processes.append(self)
        testbed.callback(self.kill)

    def start(self):
        command = DIE_WITH_PARENT + list(map(str, self.command))
        with self.log.open("ab") as log:
            self.popen = subprocess.Popen(
                command,
                env=environment(self.env),
                cwd=self.cwd,
                stdin=self.stdin,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        return self

    def is_running(self):
        return self.popen is not None and self.popen.poll() is None

    def kill(self):
        if self.is_running():
            self.earlier_peak = self.peak_rss()
            os.killpg(self.popen.pid, signal.SIGKILL)
            self.popen.wait()
            self.popen = None

    def pause(self):
        self.popen.send_signal(signal.SIGSTOP)

    def resume(self):
        self.popen.send_signal(signal.SIGCONT)

    def stop(self):
        """Sends SIGTERM, and waits for a clean exit."""
        self.popen.terminate()
        self.finish()

    def wait(self, seconds=WAIT_SECONDS_MAX):
        return self.popen.wait(seconds)

    def finish(self, seconds=WAIT_SECONDS_MAX):
        """Waits for a successful exit, and returns the output."""
        status = self.wait(seconds)
        assert status == 0, f"{self.name} exited with {status}:\n{self.tail(40)}"
        return self.output()

    def wait_until(self, what, condition, seconds=WAIT_SECONDS_MAX):
        """Waits for a condition. The process must keep running meanwhile."""

        def check():
            assert self.is_running(), f"{self.name} has exited:\n{self.tail()}"
            return condition()

        return wait_until(f"{self.name} {what}", check, seconds)

    def output(self):
        return self.log.read_text(errors="replace")

    def tail(self, lines=15):
        return "\n".join(self.output().splitlines()[-lines:])

    def statistic(self, file, name):
        """Returns a number from a file in /proc/PID, or 0 if it is missing or the process does not run."""
        if not self.is_running():
            return 0
        match = re.search(rf"^{name}:\s*(\d+)", Path(f"/proc/{self.popen.pid}/{file}").read_text(), re.M)
        return int(match[1]) if match else 0

    def rss(self):
        return self.statistic("status", "VmRSS") * 1024

    def peak_rss(self):
        return max(self.earlier_peak, self.statistic("status", "VmHWM") * 1024)

    def reset_peak_rss(self):
        self.earlier_peak = 0
        if self.is_running():
            # Writing 5 resets VmHWM, the peak RSS.
            Path(f"/proc/{self.popen.pid}/clear_refs").write_text("5")

    def bytes_written(self):
        return self.statistic("io", "wchar")
