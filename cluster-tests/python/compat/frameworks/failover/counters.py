"""The clients that increment a counter, each in a thread: Django's cache, and redis-py with each way to reach the cluster.

Usage: counters.py HAPROXY_PORT PORT,PORT,PORT CLIENT…      (ignores the names of other clients)

test_failover.py runs this program, and writes the modules `settings`, `sentinel_client` and `cluster_client` from
the examples in the documentation. A probe is a client that increments more often, or waits longer, in order to
measure a pause.
"""

import os
import sys
from threading import Thread

import redis
from django.core.cache import cache
from events import PACE_SECONDS, repeat
from redis.backoff import NoBackoff
from redis.retry import Retry
from sentinel_client import client as sentinel_client

# Short enough to measure a pause of 100 ms.
PROBE_PACE_SECONDS = 0.02
# Longer than the outage, so that every error comes from the server.
PROBE_TIMEOUT_SECONDS = 30

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
haproxy_port, node_ports, *clients = sys.argv[1:]


def connect(port):
    """A client that reports every error, instead of retrying."""
    return redis.Redis("127.0.0.1", int(port), retry=Retry(NoBackoff(), 0), socket_timeout=PROBE_TIMEOUT_SECONDS)


def increment_in_django(key):
    # Django sends reads to a replica, if the Sentinels list one.
    if cache.get(key) is None:
        cache.add(key, 0, timeout=None)
    return cache.incr(key)


def start(name, increment, pace_seconds):
    Thread(target=repeat, args=(name, lambda id_: ("done", id_, increment(name)), pace_seconds)).start()


start("django", increment_in_django, PACE_SECONDS)
start("sentinel", sentinel_client.incr, PROBE_PACE_SECONDS)
for node, port in enumerate(node_ports.split(","), 1):
    if f"node-{node}" in clients:
        start(f"node-{node}", connect(port).incr, PROBE_PACE_SECONDS)
if "haproxy" in clients:
    start("haproxy", connect(haproxy_port).incr, PACE_SECONDS)
if "cluster" in clients:
    # The import connects, which fails on Redis.
    from cluster_client import client as cluster_client

    start("cluster", cluster_client.incr, PACE_SECONDS)
