"""Handles for the nodes that ../nodes.sh started, to kill them and to call their API directly."""

import http.client
import json
import os
import pathlib
import signal
import subprocess
import time

TIMEOUT_SECONDS = 30
POLL_SECONDS = 0.05


class Node:
    """A node by its HTTP port and its process."""

    def __init__(self, number, port, pid):
        self.number, self.port, self.pid, self.process, self.dead = number, port, pid, None, False
        self.console_port = port
        self.command = pathlib.Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]

    @property
    def console(self):
        return f"http://127.0.0.1:{self.console_port}/console"

    def request(self, method, path, body=None):
        """Sends a request and returns the status and the body, decoded if it is JSON."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=35)
        connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        text = response.read()
        return response.status, json.loads(text) if response.getheader("Content-Type", "").endswith("json") else text

    def make_leader(self, group):
        """Makes it the leader of a group."""
        until(lambda: self.request("PUT", f"/v1/cluster/groups/{group}/leader", {"node": self.number})[0] == 200)

    def kill(self):
        """kill -9."""
        os.kill(self.process.pid if self.process else self.pid, signal.SIGKILL)
        if self.process:
            self.process.wait()
            self.process = None
        self.dead = True

    def restart(self):
        """Starts it again and waits until it is ready."""
        self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                                        stderr=subprocess.DEVNULL)
        self.dead = False
        until(lambda: self.request("GET", "/readyz")[0] == 200)


def until(condition):
    """Polls until `condition()` is true. Connection errors count as false."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            if condition():
                return
        except (OSError, http.client.HTTPException):
            pass
        assert time.monotonic() < deadline, "a node was not ready in time"
        time.sleep(POLL_SECONDS)
