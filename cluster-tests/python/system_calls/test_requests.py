"""Counts the system calls that each kind of request costs, by tracing real nodes with strace.

The test sends requests one at a time, and counts the calls of all nodes during each. Nodes also make calls for periodic
work, such as heartbeats and checks of the free disk space. The test subtracts an allowance for that work, which grows
with the request's duration, so a busy machine makes it more lenient and cannot fail it. Periodic work comes in bursts,
so the test judges the request at the lower quartile. It therefore detects only calls that most requests make.
"""

import bisect
import contextlib
import http.client
import itertools
import json
import re
import secrets
import ssl
import time
from collections import Counter
from pathlib import Path

import pytest

from support.cluster import Cluster
from support.prerequisites import require, server_binary
from support.processes import run
from support.resp import Connection

# The first requests of a kind may start threads, compile a script or grow buffers.
WARMUP_REQUESTS, COUNTED_REQUESTS = 5, 40

# The most system calls of one request, summed over all nodes, by the size of the cluster. On one node, a read takes 3
# and a write 10. A script also passes to a Lua thread and back, and the wake-ups for that vary with the scheduling.
READ_CALLS_MAX = {1: 4, 3: 13}
WRITE_CALLS_MAX = {1: 13, 3: 50}
SCRIPT_CALLS_MAX = {1: 26, 3: 72}

# The allowances for the periodic work of one node. Its most frequent lookups are three for the disk, every 50 ms.
PERIODIC_CALLS_PER_SECOND_MAX = 500
PERIODIC_LOOKUPS_PER_SECOND_MAX = 120

# These calls resolve a path or list a directory. No request needs one, because the log's file is already open.
LOOKUP = re.compile(r"open|stat|access|readlink|getdents|getcwd|xattr")

# A typical script: the counter of a rate limiter.
LIMITER = "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('expire',KEYS[1],60) end return n"
LIBRARY = f"#!lua name=limits\nredis.register_function('limit', function(KEYS) {LIMITER} end)"


def create_token(node):
    """Returns an ordinary token, so that requests pass the same checks as those of an application."""
    created = node.api("POST", "/v1/tokens", {"name": "application", "allow": ["~* &* +@all"]})
    node.await_success("GET", f"/v1/tokens/{created['id']}")
    return created["token"]


class Client(contextlib.ExitStack):
    """One HTTP connection and one Redis connection to a node. A request that fails raises an exception."""

    def __init__(self, node):
        super().__init__()
        tls = node.cluster.tls
        token = create_token(node) if node.cluster.token else None
        if tls:
            self.web = http.client.HTTPSConnection(node.endpoint, timeout=node.cluster.timeout_s, context=tls)
        else:
            self.web = http.client.HTTPConnection(node.endpoint, timeout=node.cluster.timeout_s)
        self.callback(self.web.close)
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}

        self.redis = self.enter_context(Connection(node.resp, text=True, tls=tls))
        if token:
            self.redis.call("AUTH", token)

        self.redis.call("SET", "present", 1)
        self.redis.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        self.sha = self.redis.call("SCRIPT", "LOAD", LIMITER)

    def http(self, method, path, body=None, headers=()):
        self.web.request(method, path, body and json.dumps(body), {**self.headers, **dict(headers)})
        response = self.web.getresponse()
        text = response.read()
        assert response.status < 300, f"{method} {path}: {response.status} {text}"


def set_operation(key):
    return {"op": "set", "key": key, "value": 1}


# Each of these returns the method, the path and the body of a write to a new key.
HTTP_WRITES = {
    "PUT": lambda key: ("PUT", f"/v1/kv/default/{key}", {"value": 1, "ttl_ms": 600_000}),
    "PATCH": lambda key: ("PATCH", f"/v1/kv/default/{key}", {"op": "incr", "init": 0}),
    "txn": lambda key: ("POST", "/v1/txn", {"compare": [{"key": key, "present": False}], "then": [set_operation(key)]}),
    "batch": lambda key: ("POST", "/v1/batch", {"operations": [set_operation(key), set_operation(f"{key}-2")]}),
    "lock": lambda key: ("PUT", f"/v1/locks/default/{key}", {"owner": "test", "ttl_ms": 600_000}),
}


def http_write(build):
    return lambda client, key: client.http(*build(key))


def idempotent_http_write(build):
    return lambda client, key: client.http(*build(key), {"Idempotency-Key": key})


READS = {
    "HTTP GET": lambda client, _: client.http("GET", "/v1/kv/default/present"),
    "GET": lambda client, _: client.redis.call("GET", "present"),
}
WRITES = {
    **{f"HTTP {name}": http_write(build) for name, build in HTTP_WRITES.items()},
    **{f"HTTP {name}, idempotent": idempotent_http_write(build) for name, build in HTTP_WRITES.items()},
    "SET": lambda client, key: client.redis.call("SET", key, 1, "EX", 600),
    "MULTI": lambda client, key: client.redis.pipeline([["MULTI"], ["INCR", key], ["EXPIRE", key, 600], ["EXEC"]]),
}
SCRIPTS = {
    "EVAL": lambda client, key: client.redis.call("EVAL", LIMITER, 1, key),
    "EVALSHA": lambda client, key: client.redis.call("EVALSHA", client.sha, 1, key),
    "FCALL": lambda client, key: client.redis.call("FCALL", "limit", 1, key),
}
KINDS = {
    kind: (send, calls_max)
    for senders, calls_max in ((READS, READ_CALLS_MAX), (WRITES, WRITE_CALLS_MAX), (SCRIPTS, SCRIPT_CALLS_MAX))
    for kind, send in senders.items()
}


def create_cluster(testbed, size, secure):
    # The number of threads decides how many wake-ups a request needs, so it must not depend on the machine.
    cluster = Cluster(testbed, size=size, groups=1, flags=["--threads", 1])
    if secure:
        certificates, token_file = testbed.directory / "certs", testbed.directory / "root-token"
        run(server_binary(), "tls", "init", certificates, "--nodes", size)
        cluster.tls = ssl.create_default_context(cafile=certificates / "ca.pem")
        cluster.token = secrets.token_hex(24)
        token_file.touch(0o600)
        token_file.write_text(cluster.token)

        for node in cluster.nodes:
            stem = certificates / f"node-{node.id}"
            node.command += ["--tls-ca", certificates / "ca.pem", "--tls-cert", f"{stem}.pem"]
            node.command += ["--tls-key", f"{stem}.key", "--auth", "yes", "--root-token-file", token_file]

    return cluster


@contextlib.contextmanager
def traced(cluster):
    """Starts the nodes. After the block, the yielded list has the Unix time and the name of each system call."""
    require("strace")
    calls = []
    for node in cluster.nodes:
        # Unlike attaching to a process, tracing a child needs no privileges.
        node.command = ["strace", "-f", "-qq", "-ttt", "-s0", "-o", f"{node.data}.trace", *node.command]

    cluster.start()
    yield calls

    for node in cluster.nodes:
        node.kill()
        lines = re.findall(r"^\d+ +([\d.]+) (\w+)\(", Path(f"{node.data}.trace").read_text(), re.MULTILINE)
        calls += [(float(moment), name) for moment, name in lines]
    calls.sort()


def send_requests(client, send):
    """Returns the Unix times at which the counted requests began, followed by that at which the last one ended."""
    moments = []
    for _ in range(WARMUP_REQUESTS + COUNTED_REQUESTS):
        moments.append(time.time())
        send(client, secrets.token_hex(8))

    return [*moments[WARMUP_REQUESTS:], time.time()]


def cost(calls, moments, periodic_per_second):
    """Returns how many calls a typical request made beyond the allowance for periodic work, and all of its calls."""
    requests = []
    for start, end in itertools.pairwise(moments):
        during = calls[bisect.bisect(calls, (start,)) : bisect.bisect(calls, (end,))]
        requests.append((len(during) - periodic_per_second * (end - start), [name for _, name in during]))

    excess, names = sorted(requests)[len(requests) // 4]
    return excess, Counter(names)


@pytest.mark.parametrize("secure", [False, True], ids=["unencrypted", "tls-and-token"])
@pytest.mark.parametrize("size", [1, 3], ids=["one-node", "follower-of-three"])
def test_requests_make_few_system_calls_and_no_file_lookups(testbed, size, secure):
    cluster = create_cluster(testbed, size, secure)
    with traced(cluster) as calls:
        cluster.node(1).make_leader(1)
        # The last node: the leader in a cluster of one, and a follower in a cluster of three.
        with Client(cluster.node(size)) as client:
            moments = {kind: send_requests(client, send) for kind, (send, _) in KINDS.items()}

    lookups = [(moment, name) for moment, name in calls if LOOKUP.search(name)]
    assert lookups, "a node opens files when it starts, so the trace is incomplete"

    problems = []
    for kind, (_, calls_max) in KINDS.items():
        excess, names = cost(lookups, moments[kind], size * PERIODIC_LOOKUPS_PER_SECOND_MAX)
        if excess > 0:
            problems.append(f"{kind} looks up files: {dict(names)}")

        excess, names = cost(calls, moments[kind], size * PERIODIC_CALLS_PER_SECOND_MAX)
        print(f"{kind}: {names.total()} system calls")
        assert names, f"the trace has no system call for {kind}"
        if excess > calls_max[size]:
            problems.append(f"{kind} makes more than {calls_max[size]} system calls: {dict(names)}")

    assert not problems, "\n".join(problems)
