"""Helpers for tests of small hosts: a memory cgroup or a small file system for a node, and clients that fill them."""

import contextlib
import os
import random
from collections.abc import Iterator
from pathlib import Path

from support.cluster import Node
from support.prerequisites import require_root
from support.processes import run, wait_until
from support.resp import Connection, is_error

MIB = 1 << 20
PIPELINE_BYTES = 256 << 10
PIPELINE_COMMANDS_MAX = 1000
READ_PIPELINE_COMMANDS = 200
# Random bytes, so that neither values nor snapshots compress.
NOISE = random.Random(1).randbytes(16 * MIB)


class Container:
    """Starts a node, or another process, in a memory cgroup without swap."""

    def __init__(self, node, limit_mib):
        require_root("to create cgroups")
        self.node = node
        self.is_v1 = Path("/sys/fs/cgroup/memory").is_dir()
        parent = Path("/sys/fs/cgroup/memory" if self.is_v1 else "/sys/fs/cgroup")
        self.directory = parent / f"quorate-{os.getpid()}-{node.name}"
        self.directory.mkdir()
        node.testbed.callback(self.remove)
        if self.is_v1:
            files = {"memory.limit_in_bytes": limit_mib * MIB, "memory.swappiness": 0}
        else:
            files = {"memory.max": limit_mib * MIB, "memory.swap.max": 0}
        for name, value in files.items():
            (self.directory / name).write_text(str(value))
        node.command = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', self.directory / "cgroup.procs", *node.command]

    def kills(self):
        events = (self.directory / ("memory.oom_control" if self.is_v1 else "memory.events")).read_text()
        return int(dict(line.split() for line in events.splitlines())["oom_kill"])

    def remove(self):
        self.node.kill()
        wait_until("the cgroup is removed", lambda: self.directory.rmdir() is None)


@contextlib.contextmanager
def throttled(node: Node, percent: int) -> Iterator[None]:
    """Limits a running node to a part of one core. It must be in a `Container` on a system with cgroup v2."""
    if not Path("/sys/fs/cgroup/cpu").is_dir():
        limit = Path(f"/sys/fs/cgroup/quorate-{os.getpid()}-{node.name}/cpu.max")
        limit.write_text(f"{percent * 100} 10000")
        try:
            yield
        finally:
            limit.write_text("max")
        return

    directory = Path(f"/sys/fs/cgroup/cpu/quorate-{os.getpid()}-{node.name}")
    directory.mkdir()
    node.testbed.callback(wait_until, "the cgroup is removed", lambda: directory.rmdir() is None)
    node.testbed.callback(node.kill)
    (directory / "cpu.cfs_period_us").write_text("10000")
    (directory / "cpu.cfs_quota_us").write_text(str(percent * 100))
    (directory / "cgroup.procs").write_text(str(node.popen.pid))
    try:
        yield
    finally:
        (directory / "cpu.cfs_quota_us").write_text("-1")


def mount_volume(node, size_mib):
    """Gives a node a file system of this size."""
    require_root("to mount file systems")
    node.data.mkdir()
    run("mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "tmpfs", node.data)
    node.cluster.testbed.callback(run, "umount", node.data)
    node.cluster.testbed.callback(node.kill)


def value_of(number, size):
    # The prime spreads the values of consecutive numbers over the noise.
    start = number * 7919 % (len(NOISE) - size)
    return NOISE[start : start + size]


def write(port, numbers, size, keys=None, options=()):
    """Sets `key:N` for each number, modulo `keys`. Stops after the first pipeline with errors, and returns those."""
    depth = max(1, min(PIPELINE_BYTES // size, PIPELINE_COMMANDS_MAX))
    with Connection(port) as connection:
        for first in range(0, len(numbers), depth):
            batch = numbers[first : first + depth]
            replies = connection.pipeline_exact(
                [("SET", f"key:{n % keys if keys else n}", value_of(n, size), *options) for n in batch]
            )
            if errors := [reply for reply in replies if is_error(reply)]:
                return errors
    return []


def read(port, numbers):
    with Connection(port) as connection:
        for first in range(0, len(numbers), READ_PIPELINE_COMMANDS):
            connection.pipeline([("GET", f"key:{n}") for n in numbers[first : first + READ_PIPELINE_COMMANDS]])


def data_groups(node):
    return sorted({slots["group"] for slots in node.api("GET", "/v1/cluster")["slots"]})


def await_identical(nodes):
    """Waits until all replicas of each data group have the same applied index and the same hash of their data."""
    for group in data_groups(nodes[0]):

        def states(group=group):
            views = [node.api("GET", f"/v1/cluster/groups/{group}?local=true&digest=true") for node in nodes]
            return {(view["applied"], view["digest"]) for view in views}

        wait_until(f"the replicas of group {group} are identical", lambda: len(states()) == 1, interval=0.5)
        assert all(digest for _, digest in states())
