"""The data, the probe and the measurements of a case. Data is encoded once, so that Python is not the bottleneck.

A case is one test of this suite, and consists of named steps. The probe is a separate process that keeps writing and
reading small keys. Its longest request, the pause, shows how long a step has held up other clients.
"""

import binascii
import contextlib
import itertools
import multiprocessing
import os
import random
import re
import signal
import time
import traceback
from collections import namedtuple
from pathlib import Path

from support import ROOT
from support.cluster import Cluster, Redis, Testbed
from support.prerequisites import server_binary
from support.processes import Process
from support.resp import Connection, ReplyError, bulk, encode

MB = 1_000_000
MIB = 1 << 20
GROUPS = (1, 2, 3)
# The longest wait for one condition or CLI command, and for a whole case.
WAIT_SECONDS_MAX = 240
CASE_SECONDS_MAX = 900
PROBE_INTERVAL_SECONDS = 0.002
# A command has the wrong complexity if it takes this many times as long as on Redis, plus the allowance for replication.
SLOWDOWN_MAX = 10
REPLICATION_SECONDS = 1
# How often an operation is started after a kill has interrupted it.
ATTEMPTS_MAX = 5
# The lowest limit of open files with which the suite runs. One case opens 5,000 connections.
OPEN_FILES_MIN = 12_000


class CaseTimeout(BaseException):
    """Ends a case. It is not an `Exception`, so that a step does not catch it."""


def require(condition, message):
    if not condition:
        raise AssertionError(message)


def expect(actual, expected):
    if actual != expected:

        def shorten(value):
            return repr(value[:60] if isinstance(value, (bytes, bytearray, list)) else value)[:120]

        raise AssertionError(f"got {shorten(actual)}, expected {shorten(expected)}")


def describe(error):
    frames = [
        frame
        for frame in traceback.extract_tb(error.__traceback__)
        if Path(frame.filename).parent == Path(__file__).parent
    ]
    lines = ", ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames[1:])
    return f"{type(error).__name__}: {str(error)[:400]} (at {lines})"


class Elements:
    """About `count` distinct, incompressible elements of `size` bytes, in blocks that differ only in their number."""

    # An element begins with its name: the block's number in six digits, and its index in the block in four.
    # The templates have MARK in place of the block's number.
    MARK = b"<@@@@>"
    NAME_BYTES = 10
    BLOCK_BYTES = 500_000

    def __init__(self, count, size):
        self.per_block = max(1, min(10_000, self.BLOCK_BYTES // size, count))
        self.blocks = range(-(-count // self.per_block))
        self.count = len(self.blocks) * self.per_block
        self.size = size
        generator = random.Random(size)
        names = [self.MARK + b"%04d" % index for index in range(self.per_block)]
        values = [name + generator.randbytes(size - self.NAME_BYTES) for name in names]
        self.templates = {
            "names": b"".join(map(bulk, names)),
            "values": b"".join(map(bulk, values)),
            "fields": b"".join(bulk(name) + bulk(value) for name, value in zip(names, values)),
            # Scores are scattered, so that members are not inserted in order.
            "scores": b"".join(bulk(generator.randrange(1_000_000)) + bulk(value) for value in values),
        }

    def encoded(self, form, block):
        return self.templates[form].replace(self.MARK, b"%06d" % block)

    def values(self, block):
        return self.split(self.encoded("values", block))

    def split(self, body):
        # Cuts the values out of encoded bulk strings of equal size. Each ends 2 bytes before the next, at
        # its CRLF.
        stride = len(bulk(bytes(self.size)))
        return [body[end - self.size : end] for end in range(stride - 2, len(body), stride)]

    def all(self):
        return [value for block in self.blocks for value in self.values(block)]

    def write(self, connection, command, key):
        # `width` is the number of arguments per element.
        form, width = {"HSET": ("fields", 2), "ZADD": ("scores", 2)}.get(command, ("values", 1))
        count = width * self.per_block
        connection.stream(encode(command, key, count=count, body=self.encoded(form, block)) for block in self.blocks)

    def verify_list(self, connection, key, edits=None, tail=()):
        """`edits` maps indexes to the values that replaced them, and `tail` contains appended values."""
        expect(connection.call("LLEN", key), self.count + len(tail))
        edited = {}
        for index, value in (edits or {}).items():
            edited.setdefault(index // self.per_block, []).append((index % self.per_block, bulk(value)))
        for block in self.blocks:
            expected = bytearray(self.encoded("values", block))
            for index, value in edited.get(block, ()):
                expected[index * len(value) : (index + 1) * len(value)] = value
            first = block * self.per_block
            request = encode("LRANGE", key, first, first + self.per_block - 1)
            actual = connection.request_array(request, self.per_block, len(expected))
            require(actual == expected, f"{key} differs in the {self.per_block} elements from index {first}")
        expect(connection.call("LRANGE", key, self.count, -1), list(tail))

    def verify_hash(self, connection, key):
        expect(connection.call("HLEN", key), self.count)
        for block in self.blocks:
            expected = self.encoded("values", block)
            request = encode("HMGET", key, count=self.per_block, body=self.encoded("names", block))
            actual = connection.request_array(request, self.per_block, len(expected))
            require(actual == expected, f"{key} differs in block {block}")


def slot_of(key):
    return binascii.crc_hqx(key.encode(), 0) % 16384


def run_probe(port, keys, pipe):
    """Answers each message on `pipe` with the longest request and the errors since the previous message."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    parent = os.getppid()
    connection = None
    longest = 0
    errors = []
    for number, key in enumerate(itertools.cycle(keys)):
        value = b"%d" % number
        for command, expected in [(("SET", key, value), "OK"), (("GET", key), value)]:
            started = time.monotonic()
            try:
                connection = connection or Connection(port)
                expect(connection.call(*command), expected)
            except (AssertionError, ReplyError, OSError) as error:
                errors.append(f"{command[0]} {key}: {error}")
                connection = None
            longest = max(longest, time.monotonic() - started)
        if pipe.poll(PROBE_INTERVAL_SECONDS):
            pipe.recv()
            pipe.send((longest, errors))
            longest = 0
            errors = []
        if os.getppid() != parent:
            return


# The duration, the probe's longest request in seconds, the growth of the Raft terms, and the peak RSS in
# bytes.
Measurement = namedtuple("Measurement", "seconds pause elections rss")


class Server:
    """What a case does in the same way on Quorate and on Redis. Clients connect to the first process."""

    def __init__(self, case, name, processes, port):
        self.case = case
        self.name = name
        self.processes = processes
        self.port = port
        self.measurements = {}
        self.step_name = None
        self.probe = None

    def terms(self):
        return 0

    def connect(self):
        return Connection(self.port)

    def start_probe(self, keys):
        context = multiprocessing.get_context("fork")
        self.probe, pipe = context.Pipe()
        process = context.Process(target=run_probe, args=(self.port, keys, pipe), daemon=True)
        process.start()
        self.case.testbed.callback(process.join)
        self.case.testbed.callback(process.kill)
        self.longest_pause()

    def longest_pause(self):
        """Returns the probe's longest request since the previous call, and reports its errors."""
        self.probe.send(None)
        longest, errors = self.probe.recv()
        if errors:
            self.case.fail(f"{self.name}, {self.step_name}: the probe got {len(errors)} errors, first {errors[0]}")
        return longest

    def peak_rss(self):
        """Returns the highest RSS of any process since the previous call."""
        peak = max(process.peak_rss() for process in self.processes)
        for process in self.processes:
            process.reset_peak_rss()
        return peak

    @contextlib.contextmanager
    def step(self, name):
        """Yields a new connection. A failure is recorded, and the case continues with the next step."""
        self.step_name = name
        terms = self.terms()
        try:
            with self.connect() as connection:
                yield connection
        except Exception as error:
            self.case.fail(f"{self.name}, {name}: {describe(error)}")
        self.longest_pause()
        if elections := self.terms() - terms:
            self.case.fail(f"{self.name}, {name}: {elections} elections")

    @contextlib.contextmanager
    def measured(self):
        """Measures a part of the current step."""
        terms = self.terms()
        # These two calls reset the peak and the longest pause.
        self.peak_rss()
        self.longest_pause()
        started = time.monotonic()
        yield
        seconds = time.monotonic() - started
        # Followers apply a write, and memory is freed, after the reply.
        time.sleep(0.2)
        self.measurements[self.step_name] = Measurement(
            seconds, self.longest_pause(), self.terms() - terms, self.peak_rss()
        )


class MeasuredRedis(Server):
    def __init__(self, case, *flags):
        self.process = Redis(case.testbed, *flags).start()
        super().__init__(case, "Redis", [self.process], self.process.resp)

    def save(self):
        with self.connect() as connection:
            connection.call("SAVE")
        return self.process.dump


class MeasuredCluster(Server):
    """Has as many groups as nodes. Node N leads group N."""

    def __init__(self, case, name="node", size=3, flags=()):
        self.binary = server_binary(release=True)
        cluster = Cluster(
            case.testbed,
            name=name,
            size=size,
            groups=size,
            flags=flags,
            rebalance=True,
            binary=self.binary,
            timeout_s=WAIT_SECONDS_MAX,
        )
        self.nodes = cluster.start().nodes
        super().__init__(case, "Quorate", self.nodes, self.nodes[0].resp)
        case.clusters.append(self)
        self.cli("rebalance", "pause")
        for node, group in zip(self.nodes, GROUPS):
            node.make_leader(group)
        status = self.nodes[0].api("GET", "/v1/cluster")
        self.slots = status["slots"]
        self.rss_max = documented_rss_max(status["nodes"][0]["memory_max_bytes"])

    def terms(self):
        """Returns the sum of the highest term that any node has in each group."""
        highest = {}
        for node in self.nodes:
            for group, term in re.findall(
                r'^quorate_group_term\{group="(\d+)"\} (\d+)', node.api("GET", "/metrics").decode(), re.M
            ):
                highest[group] = max(highest.get(group, 0), int(term))
        require(len(highest) >= len(GROUPS), "the metrics lack the terms of the groups")
        return sum(highest.values())

    def peak_rss(self):
        peak = super().peak_rss()
        if peak > self.rss_max:
            self.case.fail(
                f"a node's RSS reached {peak // MIB} MiB, and the documented limit is {self.rss_max // MIB} MiB"
            )
        return peak

    def group_of(self, key, slots=None):
        return next(span["group"] for span in slots or self.slots if span["first"] <= slot_of(key) <= span["last"])

    def key_in(self, group, prefix):
        """Returns a key with this prefix whose slot belonged to the group when the cluster started."""
        return next(key for number in itertools.count() if self.group_of(key := f"{prefix}:{number}") == group)

    def owner_of(self, key):
        return self.group_of(key, self.nodes[0].api("GET", "/v1/cluster")["slots"])

    def start_cli(self, *args, node=None):
        endpoint = (node or self.nodes[0]).endpoint
        return Process(
            self.case.testbed, f"cli-{next(self.case.numbers)}", self.binary, "--endpoint", endpoint, *args
        ).start()

    def cli(self, *args, node=None):
        process = self.start_cli(*args, node=node)
        require(process.wait(WAIT_SECONDS_MAX) == 0, f"quorate {args[0]} failed: {process.output()[-300:]}")
        return process.output()


def documented_rss_max(memory_max):
    page = (ROOT / "docs/reference/limits.md").read_text()
    match = re.search(r"([\d.]+) × `--memory-max` \+ (\d+) MiB for the process", page)
    require(match, "docs/reference/limits.md does not state the size of the process")
    return int(float(match[1]) * memory_max) + int(match[2]) * MIB


class Case:
    """The processes, files and results of one case."""

    def __init__(self, testbed, scale):
        self.testbed = testbed
        self.directory = testbed.directory
        self.scale = scale
        self.numbers = itertools.count()
        self.clusters = []
        self.failures = []
        self.report = []

    def scaled(self, size):
        """Multiplies a size or count by --scale, which makes a run smaller and faster."""
        return max(2, int(size * self.scale))

    def fail(self, message):
        self.failures.append(message)

    @contextlib.contextmanager
    def probed_cluster(self):
        cluster = MeasuredCluster(self)
        cluster.start_probe([cluster.key_in(group, "probe") for group in GROUPS])
        terms = cluster.terms()
        yield cluster
        cluster.longest_pause()
        # Also covers the time between steps.
        require(cluster.terms() == terms, f"{cluster.terms() - terms} elections in total")

    def compare(self, steps):
        """Runs `steps(server, key)` on Redis and then on Quorate, where the node of the clients leads the key's group."""
        with Testbed(on_disk=True) as testbed:
            case = Case(testbed, self.scale)
            case.failures = self.failures
            reference = MeasuredRedis(case, "--appendonly", "yes", "--appendfsync", "always")
            reference.start_probe(["probe"])
            steps(reference, "heavy")
        with self.probed_cluster() as cluster:
            try:
                steps(cluster, cluster.key_in(1, "heavy"))
            finally:
                self.tabulate(cluster, reference)
        return cluster.measurements, reference.measurements

    def tabulate(self, cluster, reference=None):
        def cells(measurement):
            seconds, pause, elections, rss = measurement
            return f"{seconds:6.2f} s, pause {pause * 1000:5.0f} ms, {elections} elections, RSS {rss // MIB:4} MiB"

        for name, measurement in cluster.measurements.items():
            other = reference and reference.measurements.get(name)
            beside = f" | Redis {cells(other).replace(' 0 elections,', '')}" if other else ""
            self.report.append(f"{name:28} {cells(measurement)}{beside}")

    def check_nodes(self):
        for cluster in self.clusters:
            cluster.peak_rss()
            for node in cluster.nodes:
                if node.popen and not node.is_running():
                    self.fail(f"{node.name} exited with status {node.popen.returncode}")
