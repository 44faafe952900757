"""The machines of a benchmark: one for each server, and one for the clients.

Each machine runs agent.py, either through SSH or in a local network namespace. Nothing else differs between the two.
"""

import io
import itertools
import json
import re
import shlex
import subprocess
import sys
import tarfile
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from . import Failure, Fatal

SOURCE = Path(__file__).parent
# The agent may have to finish a request before it notices that its input has ended.
CLEANUP_TIMEOUT_S = 60
# This allows for a second election among Valkey's Sentinels.
WAIT_TIMEOUT_S = 40
# A profile is the network under which a benchmark runs. "local" uses the machine as it is, and "emulated" delays all
# packets through relay.py, as between availability zones.
PROFILES = ("local", "emulated")
# Jumbo frames, as in the networks of cloud providers.
EMULATED_MTU = 9000


class Machine:
    def __init__(self, name, launch, data_dir):
        """`launch` converts a command into one that runs it on the machine."""
        self.name = name
        self.address = None
        source = (SOURCE / "agent.py").read_bytes()
        command = launch(["python3", "-c", f"import sys; exec(sys.stdin.buffer.read({len(source)}))", data_dir])
        # In its own session, the agent does not receive the terminal's Ctrl-C before it can be shut down in order.
        self.agent = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        self.agent.stdin.write(source)

    def call(self, method, *arguments, payload=b""):
        """Calls a method of the agent, which must read the payload from its input."""
        try:
            self.agent.stdin.write(json.dumps([method, *arguments]).encode() + b"\n")
            self.agent.stdin.write(payload)
            self.agent.stdin.flush()
            response = json.loads(self.agent.stdout.readline())
        except (BrokenPipeError, ValueError):
            raise Fatal(f"no connection to {self.name}; see bench/README.md for what a machine needs") from None
        if "error" in response:
            raise Failure(f"{self.name}: {response['error']}")
        return response["result"]

    def run(self, *command):
        return self.call("run", [str(argument) for argument in command])

    def start(self, name, *command, files=None):
        self.call("start", name, [str(argument) for argument in command], files or {})
        return Process(self, name, command)

    def close(self):
        with suppress(BrokenPipeError):
            self.agent.stdin.close()
        self.agent.stdout.close()
        try:
            self.agent.wait(CLEANUP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.agent.terminate()


class Process:
    def __init__(self, machine, name, command):
        self.machine, self.name, self.command = machine, name, command

    def call(self, method, *arguments):
        return self.machine.call(method, self.name, *arguments)

    def finish(self, timeout_s):
        """Waits for the process to succeed, and returns its output."""
        try:
            self.call("wait", timeout_s)
            output = self.call("output")
        except Failure:
            self.call("remove")
            raise
        self.call("remove")
        return output

    def restart(self):
        """Starts the process again with its data, after it has been signalled to exit."""
        self.call("wait", 30)
        self.machine.start(self.name, *self.command)


class Machines:
    def __init__(self, machines, separate):
        self.all = machines
        *self.servers, self.client = machines
        # The physically distinct machines. Namespaces share one machine.
        self.distinct = machines if separate else [self.client]

    def conditions(self):
        """Measures the median time of a server's sync, and of a round trip between two servers."""
        one, other = self.servers[:2]
        round_trip_s = float(one.run("python3", "probe.py", "round-trip", other.address))
        sync_s = float(one.run("python3", "probe.py", "sync"))
        return {"sync_ms": round(sync_s * 1000, 3), "round_trip_ms": round(round_trip_s * 1000, 3)}

    def install(self, files):
        """Copies files to every machine. `files` maps a path in the agent's directory to a local path."""
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w", dereference=True) as tar:
            for destination, source in files.items():
                tar.add(source, destination, filter=owned_by_root)
        payload = archive.getvalue()
        for machine in self.all:
            machine.call("unpack", len(payload), payload=payload)

    def partition(self, machine, others):
        """Drops all packets between a machine and the others, in both directions."""
        machine.call("drop_packets", [other.address for other in others])
        for other in others:
            other.call("drop_packets", [machine.address])

    def heal(self):
        for machine in self.all:
            machine.call("heal")

    def reset(self):
        """Kills all processes, deletes their data and ends a partition."""
        for machine in self.all:
            machine.call("reset")


def owned_by_root(member):
    """An agent that runs as root restores a file's owner, and no other user exists in a user namespace."""
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    return member


@contextmanager
def connect(hosts, ssh, data_dir, servers, emulated):
    """Yields the machines, and cleans up on them afterwards.

    Without `hosts`, they are local network namespaces for this many servers, with an emulated network or direct links.
    """
    with ExitStack() as cleanup:

        def add(name, launch):
            machine = Machine(name, launch, data_dir)
            cleanup.callback(machine.close)
            return machine

        if hosts:
            machines = [over_ssh(add, ssh, host) for host in hosts]
        else:
            machines = in_namespaces(add, servers)
            if emulated:
                link_through_relay(machines, cleanup)
            else:
                link_directly(machines)
        yield Machines(machines, separate=bool(hosts))


def over_ssh(add, ssh, host):
    destination, _, address = host.partition("=")
    options = ["-T", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=10"]
    machine = add(destination, lambda command: [*shlex.split(ssh), *options, "--", destination, shlex.join(command)])
    identity = machine.call("identify")
    machine.address = address or identity["address"]
    if not re.fullmatch(r"\d+(\.\d+){3}", machine.address or ""):
        raise Fatal(f"{machine.address} is not an IPv4 address; give the host as {destination}=ADDRESS")
    return machine


def in_namespaces(add, servers):
    names = [*(f"server-{number}" for number in range(1, servers + 1)), "client"]
    machines = [add(name, lambda command: ["unshare", "--net", *command]) for name in names]
    for number, machine in enumerate(machines, 1):
        machine.address = f"10.0.0.{number}"
        machine.run("ip", "link", "set", "lo", "up")
        machine.run("ip", "address", "add", machine.address, "dev", "lo")
    return machines


def link_directly(machines):
    """Links every pair of namespaces, because a bridge would add CPU time to each packet."""
    for one, other in itertools.combinations(machines, 2):
        pid = other.call("identify")["pid"]
        one.run("ip", "link", "add", "name", other.name, "type", "veth", "peer", "name", one.name, "netns", pid)
    for one, other in itertools.permutations(machines, 2):
        one.run("ip", "link", "set", "dev", other.name, "up")
        one.run("ip", "route", "add", other.address, "dev", other.name, "src", one.address)


def link_through_relay(machines, cleanup):
    devices = [f"{machine.name}={machine.address}" for machine in machines]
    command = ["unshare", "--net", sys.executable, SOURCE / "relay.py", *devices]
    relay = cleanup.enter_context(
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
    )
    if not relay.stdout.readline():
        raise Fatal("the emulated profile needs access to /dev/net/tun; use --profiles local without it")
    for machine in machines:
        move = ["ip", "link", "set", "dev", machine.name, "netns", str(machine.call("identify")["pid"])]
        machine.run("nsenter", f"--net=/proc/{relay.pid}/ns/net", *move)
        machine.run("ip", "link", "set", "dev", machine.name, "mtu", EMULATED_MTU, "txqueuelen", 10_000, "up")
        machine.run("ip", "route", "add", "10.0.0.0/24", "dev", machine.name, "src", machine.address)


def wait_until(description, condition, processes):
    """Returns the first true result of `condition`, and fails early if one of the processes has failed.

    A Failure of the condition counts as false, since a server may be starting.
    """
    deadline, reason = time.monotonic() + WAIT_TIMEOUT_S, ""
    while time.monotonic() < deadline:
        for process in processes:
            # This call raises a Failure if the process has failed.
            process.call("output")
        try:
            if result := condition():
                return result
            reason = ""
        except Failure as failure:
            reason = f": {failure}"
        time.sleep(0.1)
    raise Failure(f"timed out after {WAIT_TIMEOUT_S} s waiting for {description}{reason}")
