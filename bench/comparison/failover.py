"""Injects a fault into the primary of a new cluster while a client writes to it, and checks every acknowledged write.

For each fault, `measure` returns the client's metrics, such as its longest pause and its errors, and the number of
acknowledged writes that were lost. The primary is the server to which the Sentinels direct clients. Quorate's nodes
serve the Sentinel protocol themselves. In etcd, it is the leader.
"""

import json
import random
import time

from .machines import wait_until
from .systems import MASTER_NAME

# The title of each fault in the tables. "partition" cuts the primary off from the other servers, and
# "isolate" from the client too.
FAULTS = {
    "kill": "Killed",
    "pause": "Paused",
    "partition": "Partitioned, client reaches it",
    "isolate": "Partitioned, also from the client",
    "stop": "Stopped gracefully",
}
DEFAULT_FAULTS = ["kill", "pause", "partition"]
# ioredis in Sentinel mode, the HTTP client of Quorate's Node.js package, and a Node.js client for etcd's gRPC API.
CLIENTS = ["ioredis", "http", "grpc"]
HTTP_SUFFIX = ", HTTP client"
SIGNALS = {"kill": "SIGKILL", "pause": "SIGSTOP", "stop": "SIGTERM"}
WRITES_PER_SECOND = 500
# A Quorate node that has just started does not vote for one lease duration, which would prolong the failover.
BEFORE_FAULT_S = 0.6
# How long the load continues after the first write to a new primary, and then after the fault has been
# undone.
AFTER_FAILOVER_S, AFTER_HEALING_S = 0.5, 1


def system_name(system, client_name):
    """Returns the name under which the results of a system with this client are recorded."""
    return system.name + (HTTP_SUFFIX if client_name == "http" else "")


def measure(machines, system, fault, client_name):
    system.start()
    victim = system.agreed_primary()
    start_client = {"ioredis": start_ioredis, "http": start_http_client, "grpc": start_grpc}[client_name]
    client = start_client(machines, system, victim)
    wait_until("the first acknowledged write", lambda: acknowledging_hosts(client), [client])
    # The random part keeps the fault from always having the same phase in a Sentinel's one-second period.
    time.sleep(BEFORE_FAULT_S + random.random())
    # A slow response makes the HTTP client leave its node for a while, and the fault would then miss the client.
    wait_until("a write to the primary", lambda: acknowledging_hosts(client)[-1] == system.hosts[victim], [client])

    # SIGUSR2 announces the fault, so that the client forgets its earlier pauses.
    client.call("signal", "SIGUSR2")
    inject(machines, system, victim, fault)
    wait_until("a write to a new primary", lambda: acknowledging_hosts(client)[-1] != system.hosts[victim], [client])
    time.sleep(AFTER_FAILOVER_S)
    heal(machines, system, victim, fault)
    time.sleep(AFTER_HEALING_S)

    # SIGTERM makes the client print its results, as a last line of JSON.
    client.call("signal", "SIGTERM")
    metrics = json.loads(client.finish(15).splitlines()[-1])
    acknowledged = metrics.pop("acknowledged")
    return {**metrics, "acknowledged": len(acknowledged), "lost": count_lost(system, acknowledged)}


def start_ioredis(machines, system, victim):
    # ioredis believes the first Sentinel that replies. The one beside a partitioned Valkey primary still names that
    # primary, so listing it first would make Valkey lose writes for as long as the partition lasts.
    hosts = sorted(system.hosts, key=lambda host: host == system.hosts[victim])
    arguments = (WRITES_PER_SECOND, MASTER_NAME, system.sentinel_port, *hosts)
    return machines.client.start("client", "node", "../ioredis-failover.js", *arguments)


def start_http_client(machines, system, victim):
    # The client prefers its first endpoint, so the fault hits the client's own node.
    endpoints = system.endpoints("http")
    endpoints.insert(0, endpoints.pop(victim))
    return machines.client.start("client", "node", "../http-failover.js", WRITES_PER_SECOND, *endpoints)


def start_grpc(machines, system, victim):
    arguments = (WRITES_PER_SECOND, system.hosts[victim], *system.endpoints(system.protocol))
    return machines.client.start("client", "node", "../etcd-failover.js", *arguments)


def acknowledging_hosts(client):
    """Returns the servers that have acknowledged the client's writes, in order. The client prints each change."""
    return client.call("output").splitlines()


def inject(machines, system, victim, fault):
    if fault in SIGNALS:
        system.servers[victim].call("signal", SIGNALS[fault])
        return
    machine = machines.servers[victim]
    others = machines.all if fault == "isolate" else machines.servers
    machines.partition(machine, [other for other in others if other is not machine])


def heal(machines, system, victim, fault):
    if fault == "pause":
        system.servers[victim].call("signal", "SIGCONT")
    elif fault in SIGNALS:
        system.servers[victim].restart()
    else:
        machines.heal()


def count_lost(system, acknowledged):
    if count_missing(system, acknowledged) == 0:
        return 0
    # A write is only lost once the old primary has rejoined without it. Sentinel takes about 10 s to arrange that.
    system.wait_until("the return of the old primary", system.replicated)
    return count_missing(system, acknowledged)


def count_missing(system, acknowledged):
    values = system.read([f"write:{number}" for number in acknowledged])
    return sum(value != str(number) for number, value in zip(acknowledged, values, strict=True))
