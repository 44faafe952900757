"""Takes a large list through every operation that moves data, and kills a node in the middle of each.

The operations are a follower's catch-up, a snapshot, a restart, a slot migration, a backup and a restore. The list must
be intact afterwards. `test_survival` in test_large_values.py runs this.
"""

import contextlib
import itertools
import random
import shutil
import sys
import threading
import time

from large_values.case import ATTEMPTS_MAX, MIB, WAIT_SECONDS_MAX, Elements, MeasuredCluster, expect, require, slot_of
from support.processes import wait_until
from support.resp import REPLY_SECONDS_MAX, Connection, ReplyError


class Survival:
    """One list goes through all operations. In each, a node is killed when a quarter of the list is processed."""

    def __init__(self, case):
        self.case = case
        self.cluster = MeasuredCluster(case)
        self.elements = Elements(case.scaled(10_000_000), 50)
        self.quarter = self.elements.count * self.elements.size // 4
        self.key = self.cluster.key_in(1, "survivor")
        self.group = 1
        # The expected changes to the list: overwritten elements by index, and appended elements.
        self.edits = {}
        self.tail = []
        self.notes = []
        self.backups = case.directory / "backups"
        self.idle_rss = self.cluster.nodes[0].rss()

    def run(self):
        for phase in [self.load, self.catch_up, self.snapshot, self.restart, self.migration, self.backup, self.restore]:
            started = time.monotonic()
            self.notes = []
            outcome = "FAILED after"
            try:
                phase()
                outcome = "took"
            finally:
                summary = f"{outcome} {time.monotonic() - started:5.1f} s, RSS {self.cluster.peak_rss() // MIB:4} MiB"
                self.case.report.append("; ".join([f"{phase.__name__:10} {summary}", *self.notes]))

    def verify(self, node):
        """Compares every element. The node becomes the leader first, so that its own replica is read."""
        node.make_leader(self.group)
        with Connection(node.resp) as connection:
            self.elements.verify_list(connection, self.key, self.edits, self.tail)

    def kill_midway(self, victim, is_midway, has_ended):
        wait_until(
            "the middle of the operation", lambda: has_ended() or is_midway(), interval=0.01, seconds=WAIT_SECONDS_MAX
        )
        if has_ended():
            self.notes.append("ended before the kill")
            if self.case.scale >= 1:
                self.case.fail(f"an operation ended before {victim.name} was killed")
        victim.kill()

    def writes_a_quarter(self, node):
        before = node.bytes_written()
        return lambda: node.bytes_written() - before > self.quarter

    def finish(self, first, *command, node=None, is_done=lambda: False):
        """Waits for a CLI command, and repeats it if the kill has made it fail, as an operator would."""
        process = first
        for _ in range(ATTEMPTS_MAX):
            if process.wait(WAIT_SECONDS_MAX) == 0:
                return
            self.notes.append(f"failed with {process.output().strip()[-160:]!r}")
            self.await_idle()
            if is_done():
                return
            process = self.cluster.start_cli(*command, node=node)
        require(process.wait(WAIT_SECONDS_MAX) == 0, f"quorate {command[0]} keeps failing: {process.output()[-300:]}")

    def await_idle(self):
        for node in self.cluster.nodes:
            node.await_ready()

        def operations():
            return self.cluster.nodes[0].api("GET", "/v1/operations")["operations"]

        wait_until(
            "operations to end",
            lambda: all(operation["state"] != "running" for operation in operations()),
            interval=0.5,
            seconds=WAIT_SECONDS_MAX,
        )

    def take_snapshot(self, node):
        """Waits until the node has a snapshot of all writes so far."""
        applied = node.replica(self.group)["applied"]

        def is_taken():
            node.api("POST", f"/v1/cluster/groups/{self.group}/snapshot")
            return (node.replica(self.group)["snapshot"] or 0) >= applied

        wait_until("a snapshot", is_taken, interval=0.5, seconds=WAIT_SECONDS_MAX)

    def load(self):
        """The third node is down, so that it needs a snapshot afterwards."""
        leader, _, follower = self.cluster.nodes
        last = follower.replica(self.group)["log_last"]
        follower.kill()
        with self.cluster.connect() as connection:
            self.elements.write(connection, "RPUSH", self.key)
        self.take_snapshot(leader)
        if self.case.scale >= 1:
            # Wait until the leader's log no longer has the entries that the follower needs next, with a
            # margin of 10.
            wait_until(
                "the log to be purged",
                lambda: (leader.replica(self.group)["log_first"] or sys.maxsize) > last + 10,
                seconds=WAIT_SECONDS_MAX,
            )

    def catch_up(self):
        leader, _, follower = self.cluster.nodes
        committed = leader.replica(self.group)["committed"]

        def has_caught_up():
            return (follower.replica(self.group)["applied"] or 0) >= committed

        follower.start()
        wait_until("the follower to start", lambda: follower.replica(self.group), seconds=WAIT_SECONDS_MAX)
        self.kill_midway(follower, self.writes_a_quarter(follower), has_caught_up)
        follower.start()
        wait_until("the follower to catch up", has_caught_up, interval=0.2, seconds=WAIT_SECONDS_MAX)
        self.verify(follower)

    def snapshot(self):
        node = self.cluster.nodes[1]
        node.make_leader(self.group)
        self.take_snapshot(node)
        # The next snapshot has something to add, and a restart must replay it if that snapshot is lost.
        self.edits[0] = b"s" * self.elements.size
        with Connection(node.resp) as connection:
            connection.call("LSET", self.key, 0, self.edits[0])
        applied = node.replica(self.group)["applied"]
        is_midway = self.writes_a_quarter(node)
        request = self.cluster.start_cli("group", "snapshot", self.group, node=node)
        self.kill_midway(node, is_midway, lambda: (node.replica(self.group)["snapshot"] or 0) >= applied)
        request.kill()
        node.start().await_ready()
        self.verify(node)
        self.take_snapshot(node)

    def restart(self):
        for node in self.cluster.nodes:
            node.kill()
        for node in self.cluster.nodes:
            node.start()
        victim = self.cluster.nodes[1]

        def is_ready():
            with contextlib.suppress(OSError, ReplyError):
                return victim.api("GET", "/readyz") is not None

        self.kill_midway(victim, lambda: victim.rss() > self.idle_rss + self.quarter, is_ready)
        victim.start()
        for node in self.cluster.nodes:
            node.await_ready()
        self.verify(victim)

    def migration(self):
        survivor, destination, source = self.cluster.nodes
        source.make_leader(1)
        destination.make_leader(2)
        command = ["slots", "move", slot_of(self.key), slot_of(self.key), "--to", 2]
        with Writer(survivor.resp, self.key, self.elements, self.edits) as writer:
            is_midway = self.writes_a_quarter(destination)
            first = self.cluster.start_cli(*command)
            self.kill_midway(source, is_midway, lambda: not first.is_running())
            source.start()
            self.finish(first, *command, is_done=lambda: self.cluster.owner_of(self.key) == 2)
        self.notes.append(
            f"{len(writer.acknowledged)} appends, {writer.errors} errors, pause {writer.longest * 1000:.0f} ms"
        )
        wait_until(
            "the slot to have its new owner", lambda: self.cluster.owner_of(self.key) == 2, seconds=REPLY_SECONDS_MAX
        )
        self.group = 2
        with self.cluster.connect() as connection:
            self.tail = connection.call("LRANGE", self.key, self.elements.count, -1)
        require(writer.acknowledged, "no write succeeded during the migration")
        require(len(set(self.tail)) == len(self.tail), "a write was applied twice")
        expect([value for value in self.tail if value not in writer.unknown], writer.acknowledged)
        source.await_ready()
        self.verify(source)

    def backup(self):
        node = self.cluster.nodes[2]
        command = ["backup", "create", self.backups]
        first = self.cluster.start_cli(*command, node=node)
        self.kill_midway(node, lambda: first.bytes_written() > self.quarter, lambda: not first.is_running())
        node.start()
        self.finish(first, *command, node=node)
        # An interrupted backup must not be listed.
        expect(self.cluster.cli("backup", "list", self.backups).count("-full-"), 1)
        self.cluster.cli("backup", "verify", self.backups)

    def restore(self):
        for node in self.cluster.nodes:
            node.kill()
            shutil.rmtree(self.case.directory / node.name)
        self.cluster = MeasuredCluster(self.case, "restored")
        self.group = 1
        leader, survivor, _ = self.cluster.nodes
        command = ["backup", "restore", self.backups]
        lengths = set()

        def observe():
            with contextlib.suppress(OSError, ReplyError), Connection(survivor.resp) as connection:
                lengths.add(connection.call("LLEN", self.key))

        with Repeated(observe, interval=0.05):
            is_midway = self.writes_a_quarter(leader)
            first = self.cluster.start_cli(*command, node=survivor)
            self.kill_midway(leader, is_midway, lambda: not first.is_running())
            leader.start()
            self.finish(first, *command, node=survivor)
        partial = lengths - {0, self.elements.count + len(self.tail)}
        require(not partial, f"a partly restored list was visible, with lengths {sorted(partial)[:5]}")
        leader.await_ready()
        self.verify(leader)


class Repeated(contextlib.AbstractContextManager):
    """Calls a function in another thread, repeatedly, until the block ends."""

    def __init__(self, function, interval):
        self.stopped = threading.Event()
        self.error = None
        self.thread = threading.Thread(target=self.repeat, args=(function, interval), daemon=True)

    def repeat(self, function, interval):
        try:
            function()
            while not self.stopped.wait(interval):
                function()
        except Exception as error:
            self.error = error

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, kind, *_):
        self.stopped.set()
        if kind is None:
            self.thread.join()
            if self.error:
                raise self.error


class Writer(Repeated):
    """Appends to a list, and overwrites elements all over it, which it records in `edits`."""

    def __init__(self, port, key, elements, edits):
        super().__init__(self.write, interval=0.01)
        self.port = port
        self.key = key
        self.elements = elements
        self.edits = edits
        self.connection = None
        self.numbers = itertools.count()
        self.acknowledged = []
        # The values of failed appends, which may or may not have been applied.
        self.unknown = set()
        self.errors = 0
        self.longest = 0

    def succeeds(self, *command):
        started = time.monotonic()
        try:
            self.connection = self.connection or Connection(self.port)
            self.connection.call(*command)
            return True
        except (OSError, ReplyError):
            self.connection = None
            self.errors += 1
            return False
        finally:
            self.longest = max(self.longest, time.monotonic() - started)

    def write(self):
        value = b"%0*d" % (self.elements.size, next(self.numbers))
        if self.succeeds("RPUSH", self.key, value):
            self.acknowledged.append(value)
        else:
            self.unknown.add(value)
        # An index gets only one new value, so a failed attempt that is applied late changes nothing.
        index = random.randrange(self.elements.count)
        if index not in self.edits:
            wait_until(
                "LSET to succeed", lambda: self.succeeds("LSET", self.key, index, value), seconds=WAIT_SECONDS_MAX
            )
            self.edits[index] = value
