"""Clusters of real nodes, Redis servers for comparison, and the testbed that owns their files and processes."""

import contextlib
import http.client
import json
import os
import shutil
import tempfile
from pathlib import Path

from support import HOST, NEWEST_VERSION
from support.prerequisites import redis_server, server_binary
from support.processes import WAIT_SECONDS_MAX, Process, free_port, is_listening, run
from support.resp import Connection, ReplyError

# The default number of groups that store keys. Group 0, the meta group, exists in addition.
DATA_GROUPS = int(os.environ.get("DATA_GROUPS", 3))
# A file system in memory, which a testbed uses if it has this much free space.
MEMORY = "/dev/shm"
MEMORY_FREE_BYTES_MIN = 4 << 30


def memory_is_usable():
    if "TMPDIR" in os.environ or not os.access(MEMORY, os.W_OK):
        return False
    return shutil.disk_usage(MEMORY).free > MEMORY_FREE_BYTES_MIN and not os.statvfs(MEMORY).f_flag & os.ST_NOEXEC


class Testbed(contextlib.ExitStack):
    """A temporary directory and the processes that use it. It prefers memory, because a shared disk can stall."""

    # Keeps pytest from collecting this class because of its name.
    __test__ = False

    def __init__(self, on_disk=False):
        super().__init__()
        parent = MEMORY if not on_disk and memory_is_usable() else None
        self.directory = Path(tempfile.mkdtemp(prefix="quorate-", dir=parent))
        self.callback(shutil.rmtree, self.directory, ignore_errors=True)
        self.processes = []

    def start(self, name, *command, **options):
        return Process(self, name, *command, **options).start()


class Redis(Process):
    """A Redis, or the server that REDIS_SERVER names. It saves only on request."""

    def __init__(self, testbed, *flags, env=None):
        self.resp = free_port()
        self.data = testbed.directory / f"redis-{self.resp}"
        self.data.mkdir()
        self.dump = self.data / "dump.rdb"
        # The hyphen makes the IPv6 address optional.
        flags = ["--port", self.resp, "--bind", HOST, "-::1", "--save", "", "--dir", self.data, *flags]
        super().__init__(testbed, self.data.name, redis_server(), *flags, env=env)

    def start(self):
        super().start()
        self.wait_until("is ready", self.is_ready)
        return self

    def is_ready(self):
        if not is_listening(self.resp):
            return False
        with Connection(self.resp) as connection:
            [reply] = connection.pipeline_exact([["PING"]])
        return not reply.startswith("-LOADING")


class Node(Process):
    """`http`, `peer`, `resp` and `resp_cluster` are its ports. Changes to `command` and `env` apply at its next start."""

    def __init__(self, cluster, number):
        name = f"{cluster.name}-{number}"
        self.cluster = cluster
        self.id = number
        self.data = cluster.testbed.directory / name
        self.http, self.peer, self.resp, self.resp_cluster = (free_port() for _ in range(4))
        self.endpoint = f"{HOST}:{self.http}"
        self.url = f"{'https' if cluster.tls else 'http'}://{self.endpoint}"
        command = [cluster.binary, "serve", "--id", number, "--data-dir", self.data, "--http", self.endpoint]
        command += ["--peer", f"{HOST}:{self.peer}", "--resp", f"{HOST}:{self.resp}"]
        command += ["--resp-cluster", f"{HOST}:{self.resp_cluster}"]
        # The node stops at once on SIGTERM, instead of serving on for a while.
        super().__init__(cluster.testbed, name, *command, env={"QUORATE_SHUTDOWN_DELAY": 0})
        if cluster.opts_in:
            self.env["QUORATE_CLUSTER_VERSION_MAX"] = NEWEST_VERSION

    def request(self, method, path, body=None, headers=()):
        """Sends an HTTP request. Returns the status and the body, decoded if it is JSON."""
        if self.cluster.tls:
            connection = http.client.HTTPSConnection(
                self.endpoint, timeout=self.cluster.timeout_s, context=self.cluster.tls
            )
        else:
            connection = http.client.HTTPConnection(self.endpoint, timeout=self.cluster.timeout_s)
        headers = {"Content-Type": "application/json", **dict(headers)}
        if self.cluster.token:
            headers["Authorization"] = f"Bearer {self.cluster.token}"
        with contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            data = response.read()
        return response.status, json.loads(data) if "json" in response.getheader("Content-Type", "") else data

    def api(self, method, path, body=None, headers=()):
        """Returns the body of a successful response, or raises `ReplyError`."""
        status, reply = self.request(method, path, body, headers)
        if status >= 300:
            raise ReplyError(f"{method} {path}: {status} {reply!s:.300}")
        return reply

    def await_success(self, method, path, body=None):
        self.wait_until(
            f"accepts {method} {path}", lambda: self.api(method, path, body) is not None, self.cluster.timeout_s
        )

    def await_ready(self):
        self.await_success("GET", "/readyz")

    def restart(self):
        """Starts a killed or stopped node, and waits until it is ready."""
        self.start().await_ready()

    def replica(self, group):
        """Returns the state of this node's own replica of the group, such as its leader and its log indexes."""
        return self.api("GET", f"/v1/cluster/groups/{group}?local=true")

    def stored_version(self) -> int:
        """Returns the version of the data directory, which follows the cluster version."""
        return json.loads((self.data / "node.json").read_text())["format_version"]

    def make_leader(self, group):
        # A transfer is refused until the node has caught up with the leader.
        def leads():
            self.api("PUT", f"/v1/cluster/groups/{group}/leader", {"node": self.id})
            return self.replica(group)["leader"] == self.id

        self.wait_until(f"leads group {group}", leads, self.cluster.timeout_s)

    def cli(self, *arguments, **options):
        """Runs the command line against this node. The options are those of `run`."""
        return run(self.cluster.binary, "--endpoint", self.url, "--timeout", "60s", *arguments, **options)


class Cluster:
    """Nodes on loopback. Rebalancing is off by default, so that leaders stay where a test puts them.

    With `opts_in`, they allow the newest cluster version, which an older binary does not know.
    """

    def __init__(
        self,
        testbed,
        *,
        size=3,
        groups=DATA_GROUPS,
        flags=(),
        rebalance=False,
        name="node",
        binary=None,
        opts_in=True,
        tls=None,
        token=None,
        timeout_s=WAIT_SECONDS_MAX,
    ):
        self.testbed = testbed
        self.name = name
        self.binary = binary or server_binary()
        self.opts_in = opts_in
        self.tls = tls
        self.token = token
        self.timeout_s = timeout_s
        self.nodes = [Node(self, number) for number in range(1, size + 1)]
        self.seeds = ",".join(f"{HOST}:{node.peer}" for node in self.nodes)
        for node in self.nodes:
            node.command += ["--seeds", self.seeds, "--bootstrap-expect", size, "--groups", groups]
            node.command += ["--rebalance", "yes" if rebalance else "no", *flags]

    def start(self):
        """Starts the nodes that are not running, and waits until all are ready."""
        for node in self.nodes:
            if not node.is_running():
                node.start()
        self.await_ready()
        return self

    def await_ready(self):
        for node in self.nodes:
            node.await_ready()

    def node(self, number):
        return self.nodes[number - 1]

    def add(self):
        """Returns another node, which joins when it starts."""
        node = Node(self, len(self.nodes) + 1)
        node.command += ["--seeds", self.seeds]
        self.nodes.append(node)
        return node

    def join(self):
        """Starts another node, and waits until it has joined."""
        node = self.add()
        node.restart()
        return node
