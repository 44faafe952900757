"""Runs on every machine of a benchmark, and executes the requests of machines.py: one line of JSON each.

The agent owns everything that the benchmark creates on its machine. It removes all of that when its input ends, so
nothing is left behind even if bench/compare is killed or an SSH connection closes.
"""

import io
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
from contextlib import suppress
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
CGROUP_REMOVAL_S_MAX = 5


class Agent:
    def __init__(self, parent):
        self.root = Path(tempfile.mkdtemp(prefix="quorate-bench-", dir=parent))
        self.processes = {}
        self.cgroups = {}
        self.firewall_table = f"inet quorate_bench_{os.getpid()}"
        self.partitioned = False
        os.environ["PATH"] = f"{self.root}/bin:{os.environ['PATH']}:/usr/sbin:/sbin"

    def identify(self):
        """Returns the agent's process id, and the address at which SSH reached the machine."""
        connection = os.environ.get("SSH_CONNECTION", "").split()
        return {"pid": os.getpid(), "address": connection[2] if connection else None}

    def describe(self):
        lines = Path("/proc/cpuinfo").read_text().splitlines()
        return {
            "cpu": next((line.split(": ", 1)[1] for line in lines if line.startswith("model name")), "unknown"),
            "cores": len(os.sched_getaffinity(0)),
            "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30),
            "kernel": os.uname().release,
            "file_system": self.run(["df", "--output=fstype", "."]).split()[-1],
            "load_average": round(os.getloadavg()[0], 2),
        }

    def unpack(self, size):
        """Extracts the archive that follows the request."""
        with tarfile.open(fileobj=io.BytesIO(sys.stdin.buffer.read(size))) as tar:
            tar.extractall(self.root)
        # Otherwise the kernel writes the files back during the first measurements, and stalls the servers' syncs.
        os.sync()

    def run(self, command, timeout_s=15):
        """Runs a command to its end, and returns its output."""
        result = subprocess.run(
            command, cwd=self.root, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout_s
        )
        if result.returncode != 0:
            raise RuntimeError(f"{command[0]} failed: {(result.stderr or result.stdout).strip()[-500:]}")
        return result.stdout

    def http(self, url, body=None):
        """Sends a GET, or a POST with a body, and returns the response."""
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with without_proxy.open(url, body and body.encode(), timeout=5) as response:
            return response.read().decode()

    def start(self, name, command, files):
        """Starts a process in the directory `name`, which keeps its data from an earlier start."""
        directory = self.root / name
        directory.mkdir(exist_ok=True)
        for file, text in files.items():
            (directory / file).write_text(text)
        with open(directory / "stdout", "a") as stdout, open(directory / "stderr", "a") as stderr:
            self.processes[name] = subprocess.Popen(
                command, cwd=directory, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, start_new_session=True
            )

    def output(self, name):
        """Returns a process's output so far, or fails if the process has failed."""
        if status := self.processes[name].poll():
            raise RuntimeError(f"{name} exited with status {status}: {self.log(name)}")
        return (self.root / name / "stdout").read_text()

    def log(self, name):
        texts = ((self.root / name / file).read_text(errors="replace") for file in ("stdout", "stderr"))
        return "\n".join(line for text in texts for line in text.splitlines()[-8:])

    def wait(self, name, timeout_s):
        self.processes[name].wait(timeout_s)

    def signal(self, name, signal_name):
        # The process group includes the child with which Valkey rewrites its AOF.
        if self.processes[name].poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self.processes[name].pid, signal.Signals[signal_name])

    def remove(self, name):
        """Kills a process, and deletes its data."""
        if name in self.processes:
            self.signal(name, "SIGKILL")
            self.processes.pop(name).wait()
        if name in self.cgroups:
            remove_cgroup(self.cgroups.pop(name))
        shutil.rmtree(self.root / name, ignore_errors=True)

    def cpu_seconds(self, name):
        """Returns the CPU time of a process and its children."""
        seconds = 0
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):
                if os.getpgid(int(pid)) == self.processes[name].pid:
                    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
                    # These are cutime and cstime of proc_pid_stat(5), in clock ticks.
                    exited_children_s = sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")
                    # The expression is the id of the process's CPU clock, as clock_getcpuclockid(3)
                    # computes it. The ticks of /proc are too coarse for an idle server.
                    seconds += time.clock_gettime(~int(pid) << 3 | 2) + exited_children_s
        return seconds

    def limit_cpu(self, name, quota_us, period_us):
        """Limits a process and its future children to a CPU time in each period. A quota of None lifts the limit."""
        version_2 = (CGROUPS / "cgroup.controllers").exists()
        if name not in self.cgroups:
            cgroup = (CGROUPS if version_2 else CGROUPS / "cpu") / f"{self.root.name}-{name}"
            cgroup.mkdir()
            self.cgroups[name] = cgroup
            (cgroup / "cgroup.procs").write_text(str(self.processes[name].pid))
        if version_2:
            (self.cgroups[name] / "cpu.max").write_text(f"{quota_us or 'max'} {period_us}")
        else:
            (self.cgroups[name] / "cpu.cfs_period_us").write_text(str(period_us))
            (self.cgroups[name] / "cpu.cfs_quota_us").write_text(str(quota_us or -1))

    def drop_packets(self, addresses):
        """Silently drops packets from these addresses. SSH is exempt, so that the agent remains reachable."""
        ssh_port = os.environ.get("SSH_CONNECTION", "22").split()[-1]
        self.nft(
            f"add table {self.firewall_table};"
            f"add chain {self.firewall_table} input {{ type filter hook input priority 0; }};"
            f"add rule {self.firewall_table} input tcp sport {ssh_port} accept;"
            f"add rule {self.firewall_table} input tcp dport {ssh_port} accept;"
            f"add rule {self.firewall_table} input ip saddr {{ {', '.join(addresses)} }} drop"
        )
        self.partitioned = True

    def heal(self):
        if self.partitioned:
            self.nft(f"delete table {self.firewall_table}")
            self.partitioned = False

    def nft(self, script):
        self.run(([] if os.geteuid() == 0 else ["sudo", "-n"]) + ["nft", script])

    def reset(self):
        for name in list(self.processes):
            self.remove(name)
        self.heal()
        # A disk can be slow to free space, which must not delay the next system.
        os.sync()


def remove_cgroup(cgroup):
    """Waits for the children of a killed process, which can outlive it for a moment."""
    deadline = time.monotonic() + CGROUP_REMOVAL_S_MAX
    while (cgroup / "cgroup.procs").read_text() and time.monotonic() < deadline:
        time.sleep(0.01)
    cgroup.rmdir()


def serve(agent):
    """A request is an array of the name of a method of `Agent`, followed by its arguments."""
    for line in sys.stdin.buffer:
        method, *arguments = json.loads(line)
        try:
            response = {"result": getattr(agent, method)(*arguments)}
        except (OSError, RuntimeError, subprocess.TimeoutExpired) as error:
            response = {"error": str(error)}
        print(json.dumps(response), flush=True)


def main():
    stop_signals = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
    for number in stop_signals:
        signal.signal(number, lambda *_: sys.exit(1))
    try:
        agent = Agent(sys.argv[1])
    except OSError as error:
        sys.exit(f"cannot create a directory in {sys.argv[1]}: {error.strerror}; choose another --data-dir")
    try:
        with suppress(BrokenPipeError):
            serve(agent)
    finally:
        for number in stop_signals:
            signal.signal(number, signal.SIG_IGN)
        try:
            agent.reset()
        finally:
            shutil.rmtree(agent.root, ignore_errors=True)
    # A normal exit would try to flush a response that can no longer be delivered.
    os._exit(0)


if __name__ == "__main__":
    main()
