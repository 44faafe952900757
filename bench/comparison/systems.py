"""Starts and inspects the systems under test. Server number N of a system runs on server machine number N.

There is a class for each kind of system: Quorate, etcd, and Valkey in several configurations. They have common methods,
through which the measurements start a system, find its leader and read its CPU time. The dictionaries at the end list
the rivals, which are the systems that Quorate is compared with.
"""

import base64
import json
import os
import re
from contextlib import contextmanager
from dataclasses import dataclass

from . import Failure
from .machines import wait_until

ETCD = "etcd, 3 members"
VALKEY_CLUSTER = "Valkey, Cluster, asynchronous"
WAIT = "Valkey, 3 servers, WAIT"
FSYNC = "Valkey, 1 server, fsync"
NO_PERSISTENCE = "Valkey, 1 server, no disk"
MASTER_NAME = "quorate"
KEYS_PER_MGET = 1000
# The newest cluster version, even if it is not released. An older build needs its own in this variable.
CLUSTER_VERSION: str = os.environ.get("QUORATE_CLUSTER_VERSION_MAX", "5")
FSYNC_ALWAYS = ("--appendonly", "yes", "--appendfsync", "always")


@dataclass(frozen=True)
class Configuration:
    """A build of Quorate and its flags. `program` is the binary's name on the machines."""

    name: str
    nodes: int
    binary: str
    flags: list
    program: str
    # Whether only the latency is measured, and neither throughput nor failover.
    latency_only: bool = False


class System:
    # The protocols of quorate-bench for the ordinary workloads, for the one over HTTP, and for routing by slot.
    protocol, http_protocol, cluster_protocol = "resp", None, None
    # Whether clients follow their writes with WAIT, and whether only the latency is measured.
    wait = latency_only = False
    # Whether Quorate's own clients can discover the nodes.
    has_discovery = False

    def __init__(self, machines, name, port, servers=3):
        self.machines, self.name, self.port = machines, name, port
        self.hosts = [machine.address for machine in machines.servers[:servers]]
        self.servers = []

    def endpoints(self, _protocol):
        """Returns the addresses over which clients spread their connections."""
        return [f"{host}:{self.port}" for host in self.hosts]

    def query(self, server, *command, port=None):
        """Sends a command from the server's own machine, so that a partition does not interfere."""
        cli = ("valkey-cli", "-h", self.hosts[server], "-p", port or self.port, "-2", "-e", "--json")
        reply = self.machines.servers[server].run(*cli, *command)
        try:
            return json.loads(reply)
        except ValueError:
            raise Failure(f"unexpected reply to {command[0]}: {reply.strip()[:200]}") from None

    def info(self, server, *command):
        """Returns a reply in the format of INFO, which valkey-cli does not convert to JSON."""
        return self.machines.servers[server].run("valkey-cli", "-h", self.hosts[server], "-p", self.port, *command)

    def flush(self):
        # By default, Valkey frees the memory later, and would meanwhile refuse writes under a low limit.
        self.query(0, "FLUSHALL", "SYNC")

    def wait_until(self, description, condition):
        return wait_until(f"{description} of {self.name}", condition, self.servers)

    def cpu_seconds(self):
        return sum(server.call("cpu_seconds") for server in self.servers)

    @contextmanager
    def cpu_limit(self, quota_us, period_us):
        """Gives each server only this much CPU time in each period."""
        try:
            for server in self.servers:
                server.call("limit_cpu", quota_us, period_us)
            yield
        finally:
            for server in self.servers:
                server.call("limit_cpu", None, period_us)

    def counters(self):
        """Returns totals of the whole cluster, whose increase is reported for each request."""
        return {}

    def layout(self):
        """Returns what a sample records about the cluster besides its size."""
        return {}

    def set_default_ttl(self, ttl_ms):
        """Makes the keys of all later writes expire, if the system has such a setting."""

    def primary(self):
        """Returns the host to which all Sentinels direct clients, or None if they disagree."""
        command = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)
        replies = [self.query(server, *command, port=self.sentinel_port) for server in range(len(self.hosts))]
        agreed = replies[0] and all(reply == replies[0] for reply in replies)
        return replies[0][0] if agreed else None

    def agreed_primary(self):
        """Waits until the Sentinels agree, and returns the number of the primary."""
        return self.hosts.index(self.wait_until("the primary", self.primary))

    def read(self, keys):
        """Returns the values of these keys at the primary, with None for a missing one."""
        primary, values = self.agreed_primary(), []
        for start in range(0, len(keys), KEYS_PER_MGET):
            values += self.query(primary, "MGET", *keys[start : start + KEYS_PER_MGET])
        return values


def sum_of_groups(metrics, name):
    """Sums over Quorate's groups the value of the replica that is furthest ahead."""
    series = re.findall(rf"^{name}(\{{.*\}}) (\S+)$", metrics, re.MULTILINE)
    # A group has the same labels on every node. After sorting, `dict` keeps the last and thus largest value
    # of each.
    return sum(dict(sorted((labels, float(value)) for labels, value in series)).values())


class Quorate(System):
    http_protocol, cluster_protocol = "http", "resp-cluster"
    has_discovery = True
    HTTP_PORT, PEER_PORT, RESP_PORT, CLUSTER_PORT = 17071, 17171, 17271, 17371
    # Quorate's nodes serve the Sentinel commands themselves, on their ordinary RESP port.
    sentinel_port = RESP_PORT

    def __init__(self, machines, configuration):
        super().__init__(machines, configuration.name, self.RESP_PORT, configuration.nodes)
        self.configuration, self.latency_only = configuration, configuration.latency_only

    def start(self):
        seeds = ",".join(f"{host}:{self.PEER_PORT}" for host in self.hosts)
        for node, machine in enumerate(self.machines.servers[: len(self.hosts)], 1):
            host = machine.address
            command = (
                f"{self.configuration.program} serve --id {node} --data-dir data --seeds {seeds}"
                f" --bootstrap-expect {len(self.hosts)} --cluster-version-max {CLUSTER_VERSION}"
                f" --http {host}:{self.HTTP_PORT} --peer {host}:{self.PEER_PORT} --resp {host}:{self.RESP_PORT}"
                f" --resp-cluster {host}:{self.CLUSTER_PORT} --allow-insecure yes --protected-mode no"
            )
            self.servers.append(machine.start("quorate", *command.split(), *self.configuration.flags))
        self.wait_until("the start", lambda: self.replicated() and self.balanced_leaders())

    def cli(self, *command):
        options = ("--endpoint", f"{self.hosts[0]}:{self.HTTP_PORT}", "--output", "json")
        return self.machines.servers[0].run(self.configuration.program, *options, *command)

    def groups(self):
        # Group 0 has only metadata.
        return [group for group in json.loads(self.cli("group", "list"))["groups"] if group["id"] != 0]

    def layout(self):
        return {"groups": len(self.groups())}

    def set_default_ttl(self, ttl_ms):
        self.cli("namespace", "set", "default", "--default-ttl", f"{ttl_ms}ms")

    def limit_memory(self, limit_bytes):
        """Sets the limit of every node. The default policy evicts nothing."""
        self.query(0, "CONFIG", "SET", "maxmemory", limit_bytes, "maxmemory-policy", "volatile-s3-fifo")

        # Just after heavy writes, a node can be above a lower limit without any key to evict, and refuses writes.
        def is_within_limit():
            used = re.findall(r"^quorate_memory_bytes (\S+)$", self.metrics(), re.MULTILINE)
            return max(map(float, used)) < limit_bytes / 2

        self.wait_until("the release of the memory", is_within_limit)

    def metrics(self):
        return "\n".join(self.machines.client.call("http", f"http://{node}/metrics") for node in self.endpoints("http"))

    def evicted_keys(self):
        return sum_of_groups(self.metrics(), "quorate_evicted_total")

    def counters(self):
        text = self.metrics()
        # Frames are the messages between nodes, and entries are those of the Raft logs.
        return {
            "frames": sum(map(float, re.findall(r"^quorate_peer_frames_out_total (\S+)$", text, re.MULTILINE))),
            "entries": sum_of_groups(text, "quorate_group_applied_index"),
            "expired": sum_of_groups(text, "quorate_expired_total"),
        }

    def replicated(self):
        groups = self.groups()
        caught_up = groups and all(len(group["health"]["caught_up"]) == len(group["voters"]) for group in groups)
        return caught_up and self.primary()

    def leadership(self):
        """Returns a value that changes with every election."""
        return [(group["leader"], group["term"]) for group in self.groups()]

    def balanced_leaders(self):
        """Returns the server that leads each group, or None if the rebalancer will still move a leadership."""
        nodes = [group["leader"] for group in self.groups()]
        if not nodes or None in nodes:
            return None
        # Node ids count from 1, and server numbers from 0.
        leaders = [node - 1 for node in nodes]
        # A single group has settled when the nodes also name its leader as the Sentinel primary.
        if len(leaders) == 1:
            return leaders if self.hosts[leaders[0]] == self.primary() else None
        counts = [leaders.count(server) for server in range(len(self.hosts))]
        return leaders if max(counts) - min(counts) <= 1 else None

    def leader_host(self):
        """Returns the host for a client with one address."""
        return self.hosts[self.wait_until("balanced leaders", self.balanced_leaders)[0]]

    def endpoints(self, protocol):
        port = {"http": self.HTTP_PORT, "resp-cluster": self.CLUSTER_PORT}.get(protocol, self.port)
        return [f"{host}:{port}" for host in self.hosts]


class Etcd(System):
    # gRPC is etcd's native API, and is faster than its JSON gateway.
    protocol = http_protocol = "etcd"
    PEER_PORT = 16386

    def __init__(self, machines, name=ETCD, members=3, flags=()):
        super().__init__(machines, name, 16385, members)
        self.flags = flags

    def start(self):
        members = ",".join(f"{host}=http://{host}:{self.PEER_PORT}" for host in self.hosts)
        for machine in self.machines.servers[: len(self.hosts)]:
            client, peer = f"http://{machine.address}:{self.port}", f"http://{machine.address}:{self.PEER_PORT}"
            command = (
                f"etcd --name {machine.address} --data-dir data --initial-cluster {members} --log-level error"
                f" --listen-client-urls {client} --advertise-client-urls {client}"
                f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            )
            self.servers.append(machine.start("etcd", *command.split(), *self.flags))
        self.wait_until("the start", lambda: all(leader for leader, _ in self.leadership()))

    def statuses(self):
        urls = [f"http://{host}:{self.port}/v3/maintenance/status" for host in self.hosts]
        return [json.loads(self.machines.client.call("http", url, "{}")) for url in urls]

    def leadership(self):
        return [(status.get("leader"), status["raftTerm"]) for status in self.statuses()]

    def leader_host(self):
        for host, status in zip(self.hosts, self.statuses()):
            if status.get("leader") == status["header"]["member_id"]:
                return host
        raise Failure(f"{self.name} has no leader")

    def primary(self):
        return self.leader_host()

    def replicated(self):
        return len(set(self.leadership())) == 1 and self.primary()

    def read(self, keys):
        # The range from the byte 0 to the byte 0 means all keys.
        url = f"http://{self.hosts[self.agreed_primary()]}:{self.port}/v3/kv/range"
        reply = json.loads(self.machines.client.call("http", url, '{"key": "AA==", "range_end": "AA=="}'))
        stored = {base64.b64decode(pair["key"]): base64.b64decode(pair["value"]) for pair in reply.get("kvs", [])}
        return [stored[key.encode()].decode() if key.encode() in stored else None for key in keys]


class Valkey(System):
    def __init__(self, machines, name, port, flags, replicas=0, wait=False):
        super().__init__(machines, name, port)
        self.flags, self.replicas, self.wait = flags, replicas, wait

    def start(self):
        for server, machine in enumerate(self.machines.servers[: 1 + self.replicas]):
            command = ["valkey-server", "valkey.conf", "--bind", machine.address, "--port", self.port, *self.flags]
            # Sentinel stores a server's role in this file, so the role must not be on the command line.
            settings = ['save ""', "protected-mode no", "repl-diskless-sync-delay 0"]
            if server > 0:
                settings.append(f"replicaof {self.hosts[0]} {self.port}")
            files = {"valkey.conf": "\n".join(settings) + "\n"}
            self.servers.append(machine.start(f"valkey-{self.port}", *command, files=files))
            self.wait_until("the start", lambda server=server: self.query(server, "PING"))
        self.wait_until("the replicas", lambda: self.replicates_from(0))

    def replicates_from(self, primary):
        """Returns whether all other servers are connected replicas of this one."""
        expected = ["slave", self.hosts[primary], self.port, "connected"]
        replicas = (server for server in range(len(self.servers)) if server != primary)
        return all(self.query(server, "ROLE")[:4] == expected for server in replicas)

    def limit_memory(self, limit_bytes):
        """Sets the limit of the primary, whose evictions the replicas follow. The default policy evicts nothing."""
        self.query(0, "CONFIG", "SET", "maxmemory", limit_bytes, "maxmemory-policy", "allkeys-lru")

    def evicted_keys(self):
        return int(re.search(r"evicted_keys:(\d+)", self.info(0, "INFO", "stats"))[1])

    def leadership(self):
        return None

    def leader_host(self):
        return self.hosts[0]

    def endpoints(self, _protocol):
        # Replicas refuse writes, and their reads can be stale.
        return [f"{self.hosts[0]}:{self.port}"]


class ValkeyWithSentinel(Valkey):
    sentinel_port = 16390
    # After a split vote, the Sentinels wait twice this long. The default of three minutes would dominate the result.
    FAILOVER_TIMEOUT_MS = 10_000

    def __init__(self, machines, down_after_s):
        super().__init__(machines, f"Valkey, Sentinel, down after {down_after_s} s", 16382, FSYNC_ALWAYS, replicas=2)
        self.down_after_s = down_after_s

    def start(self):
        super().start()
        for machine in self.machines.servers[: len(self.hosts)]:
            settings = [
                f"bind {machine.address}",
                f"port {self.sentinel_port}",
                # The last number is the quorum: two of the three Sentinels must find the primary down.
                f"sentinel monitor {MASTER_NAME} {self.hosts[0]} {self.port} 2",
                f"sentinel down-after-milliseconds {MASTER_NAME} {self.down_after_s * 1000}",
                f"sentinel failover-timeout {MASTER_NAME} {self.FAILOVER_TIMEOUT_MS}",
            ]
            files = {"sentinel.conf": "\n".join(settings) + "\n"}
            machine.start("sentinel", "valkey-server", "sentinel.conf", "--sentinel", files=files)
        self.wait_until("the Sentinels", lambda: all(map(self.sentinel_knows_all, range(3))))

    def sentinel_knows_all(self, server):
        reply = self.query(server, "SENTINEL", "MASTER", MASTER_NAME, port=self.sentinel_port)
        fields = dict(zip(reply[::2], reply[1::2]))
        return fields["num-slaves"] == fields["num-other-sentinels"] == "2"

    def replicated(self):
        primary = self.primary()
        return primary and self.replicates_from(self.hosts.index(primary))


class ValkeyCluster(System):
    """Shards of a primary and two replicas, so that each key has as many copies as in Quorate."""

    protocol = cluster_protocol = "resp-cluster"
    COPIES, SLOTS, BUS_PORT = 3, 16384, 16384

    def __init__(self, machines, nodes):
        super().__init__(machines, VALKEY_CLUSTER, 16383, nodes)
        self.shards = nodes // self.COPIES

    def start(self):
        for server, machine in enumerate(self.machines.servers[: len(self.hosts)]):
            command = (
                f"valkey-server --bind {machine.address} --port {self.port} --protected-mode no --cluster-enabled yes"
                f" --cluster-port {self.BUS_PORT} --cluster-announce-ip {machine.address} --repl-diskless-sync-delay 0"
            )
            self.servers.append(machine.start("valkey-cluster", *command.split(), "--save", "", *FSYNC_ALWAYS))
            self.wait_until("the start", lambda: self.query(server, "PING"))
        self.form_shards()
        self.wait_until("the replicas", lambda: all(map(self.ready, range(len(self.hosts)))))

    def form_shards(self):
        """The first servers become the primaries. `valkey-cli --cluster create` refuses fewer than three."""
        for shard in range(self.shards):
            first, end = (self.SLOTS * number // self.shards for number in (shard, shard + 1))
            self.query(shard, "CLUSTER", "SET-CONFIG-EPOCH", shard + 1)
            self.query(shard, "CLUSTER", "ADDSLOTSRANGE", first, end - 1)
        for server in range(len(self.hosts)):
            for host in self.hosts[:server]:
                self.query(server, "CLUSTER", "MEET", host, self.port, self.BUS_PORT)
        for server in range(self.shards, len(self.hosts)):
            primary = self.query(server % self.shards, "CLUSTER", "MYID")
            self.wait_until("a replica", lambda: self.query(server, "CLUSTER", "REPLICATE", primary))

    def ready(self, server):
        # The fourth element of a replica's ROLE is the state of its link to the primary.
        replicates = server < self.shards or self.query(server, "ROLE")[3] == "connected"
        return replicates and "cluster_state:ok" in self.info(server, "CLUSTER", "INFO")

    def layout(self):
        return {"groups": self.shards}

    def counters(self):
        replies = (self.info(primary, "INFO", "stats") for primary in range(self.shards))
        return {"expired": sum(int(re.search(r"expired_keys:(\d+)", reply)[1]) for reply in replies)}

    def leadership(self):
        return [self.query(server, "ROLE")[0] for server in range(len(self.hosts))]


RIVALS = {
    "etcd": Etcd,
    "wait": lambda machines: Valkey(machines, WAIT, 16381, FSYNC_ALWAYS, replicas=2, wait=True),
    "fsync": lambda machines: Valkey(machines, FSYNC, 16379, FSYNC_ALWAYS),
    "no-disk": lambda machines: Valkey(machines, NO_PERSISTENCE, 16380, ()),
}
# Each returns None if the system has no comparable layout with this many nodes.
SCALING_RIVALS = {
    "etcd": lambda machines, nodes: Etcd(machines, "etcd, no TTLs", nodes),
    "cluster": lambda machines, nodes: None if nodes % ValkeyCluster.COPIES else ValkeyCluster(machines, nodes),
}
# The tuned etcd draws its election timeouts from 300 to 600 ms, which is close to Quorate's default of 300 to 500 ms.
# etcd recommends a tenth of the timeout for its heartbeats.
ETCD_RIVALS = {
    "etcd": lambda machines: Etcd(machines, "etcd, default, timeout 1 s"),
    "etcd-tuned": lambda machines: Etcd(
        machines, "etcd, tuned, timeout 0.3 s", flags=("--election-timeout", 300, "--heartbeat-interval", 30)
    ),
}
SENTINEL_RIVALS = {
    "sentinel-5s": lambda machines: ValkeyWithSentinel(machines, 5),
    "sentinel-1s": lambda machines: ValkeyWithSentinel(machines, 1),
}
