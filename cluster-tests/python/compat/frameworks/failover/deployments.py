"""The two deployments that the failover test compares. Each has three nodes, which serve the Sentinel protocol."""

from support import HOST
from support.cluster import DATA_GROUPS, Cluster, Redis
from support.prerequisites import redis_server
from support.processes import Process, free_port, wait_until
from support.resp import call

# The default is 30 s, and the example in Redis's documentation uses 5 s.
DOWN_AFTER_MS = 1000
# After a split vote, the Sentinels wait twice this long. The default is 3 minutes.
FAILOVER_TIMEOUT_MS = 3000


class Deployment:
    def await_master(self):
        return wait_until("the Sentinels agree on a master with healthy replicas", self.healthy_master)

    def master(self):
        """Returns the node that all running Sentinels report, or nothing if they disagree."""
        ports = set()
        for node in self.nodes:
            if node.is_running():
                address = call(self.sentinel_port(node), "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "quorate")
                ports.add(int(address[1]) if address else None)
        return next((node for node in self.nodes if ports == {node.resp}), None)


class Quorate(Deployment):
    # Redis has no counterpart to these: its replicas reject writes, and it has no /readyz.
    extra_clients = ("node-1", "node-2", "node-3", "haproxy", "cluster")

    def __init__(self, testbed):
        self.cluster = Cluster(testbed)
        self.nodes = self.cluster.nodes
        for node in self.nodes:
            # The server's default, which the documented health check relies on.
            node.env["QUORATE_SHUTDOWN_DELAY"] = "3s"
        self.cluster.start()
        print(f"Quorate with {DATA_GROUPS} groups. Before each fault, its node becomes the leader of all groups.")

    def sentinel_port(self, node):
        return node.resp

    def ports(self, node):
        # Maps the ports in the guide's examples (Redis and Sentinel protocol, Redis Cluster, HTTP) to the
        # node's.
        return {"7270": node.resp, "7370": node.resp_cluster, "7070": node.http}

    def processes(self, node):
        return [node]

    def revive(self):
        self.cluster.start()

    def healthy_master(self):
        # `revive` has waited for /readyz.
        return self.master()

    def lead_from(self, node):
        """The worst case: the fault interrupts every group, including the meta group, which chooses the next master."""
        for group in range(DATA_GROUPS + 1):
            node.make_leader(group)


class RedisWithSentinel(Deployment):
    """A node is a server and a Sentinel, which fail at the same time, as they would on one machine."""

    extra_clients = ()

    def __init__(self, testbed):
        self.nodes = [Redis(testbed, "--appendonly", "yes", "--repl-diskless-sync-delay", 0) for _ in range(3)]
        self.commands = {node: node.command for node in self.nodes}
        self.sentinel_ports = {node: free_port() for node in self.nodes}
        self.sentinels = {}
        master = self.nodes[0]
        for node in self.nodes:
            file = node.data / "sentinel.conf"
            file.write_text(
                f"sentinel monitor quorate {HOST} {master.resp} 2\n"
                f"sentinel down-after-milliseconds quorate {DOWN_AFTER_MS}\n"
                f"sentinel failover-timeout quorate {FAILOVER_TIMEOUT_MS}\n"
            )
            flags = ["--sentinel", "--bind", HOST, "--port", self.sentinel_port(node)]
            self.sentinels[node] = Process(testbed, f"{node.name}-sentinel", redis_server(), file, *flags)
            self.start_server(node, master)
        # A Sentinel looks for replicas when it starts, and then only every 10 s.
        wait_until("the replicas are online", lambda: self.has_replicas(master))
        for sentinel in self.sentinels.values():
            sentinel.start()
        print(f"Redis with down-after-milliseconds {DOWN_AFTER_MS} and failover-timeout {FAILOVER_TIMEOUT_MS}.")

    def start_server(self, node, master):
        # A former primary starts as a replica, instead of accepting writes until a Sentinel demotes it.
        node.command = self.commands[node] + ([] if node is master else ["--replicaof", HOST, master.resp])
        node.start()

    def has_replicas(self, master):
        return call(master.resp, "INFO", "replication").count("state=online") == 2

    def sentinel_port(self, node):
        return self.sentinel_ports[node]

    def ports(self, node):
        # The examples find the master at port 7270. The clients of the other two ports are not run with
        # Redis.
        return {"7270": self.sentinel_port(node), "7370": 0, "7070": 0}

    def processes(self, node):
        return [node, self.sentinels[node]]

    def revive(self):
        master = wait_until("the Sentinels agree on a master", self.master)
        for node in self.nodes:
            if not node.is_running():
                self.start_server(node, master)
                self.sentinels[node].start()

    def healthy_master(self):
        """Another failover is possible once each Sentinel is connected to both replicas and both other Sentinels."""
        for port in self.sentinel_ports.values():
            peers = call(port, "SENTINEL", "REPLICAS", "quorate") + call(port, "SENTINEL", "SENTINELS", "quorate")
            if [peer[peer.index("flags") + 1] for peer in peers] != ["slave", "slave", "sentinel", "sentinel"]:
                return None
        master = self.master()
        return master if master and self.has_replicas(master) else None

    def lead_from(self, node):
        """Only the Sentinels choose the master."""
