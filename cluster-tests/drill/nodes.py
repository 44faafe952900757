"""A three-node cluster with TLS and authentication, set up as in README.md and docs/operations/security.md, and a CLI wrapper."""

import os
import random
import socket
import ssl
import subprocess
import urllib.error
import urllib.request

from polling import TIMEOUT_SECONDS, Failure, until

NODES = (1, 2, 3)
# Below the kernel's ephemeral port range.
PORTS = range(12000, 30000)
# The node that gets its own small disk, and that disk's size. `doctor` requires a free GiB.
SMALL_DISK, SMALL_DISK_SIZE = 3, "4g"
# Limits small enough to fill disk and memory, and to trigger snapshots, within seconds.
LIMIT_FLAGS = ["--log-segment", "4MiB", "--snapshot-log", "1MiB", "--memory-max", "64MiB"]


def free_port():
    """Returns an unused port on 127.0.0.1."""
    while True:
        port = random.choice(PORTS)
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)):
                return port


class Node:
    """A node's directory, ports and process."""

    def __init__(self, cluster, number):
        self.cluster, self.number, self.process = cluster, number, None
        self.directory = cluster.directory / f"node-{number}"
        self.tls, self.data, self.log = self.directory / "tls", self.directory / "data", self.directory / "log"
        self.http, self.peer, self.resp = free_port(), free_port(), free_port()
        self.instance, self.url = f"127.0.0.1:{self.http}", f"https://127.0.0.1:{self.http}"

    def start(self):
        """Starts the node without waiting for it to be ready."""
        peers = ",".join(f"127.0.0.1:{node.peer}" for node in self.cluster.nodes)
        command = [
            self.cluster.binary, "serve", "--id", self.number, "--data-dir", self.data, "--http", self.instance,
            "--peer", f"127.0.0.1:{self.peer}", "--resp", f"127.0.0.1:{self.resp}", "--resp-cluster", "none",
            "--seeds", peers, "--bootstrap-expect", len(NODES), "--groups", len(NODES), "--auth", "yes",
            "--tls-cert", self.tls / f"node-{self.number}.pem", "--tls-key", self.tls / f"node-{self.number}.key",
            "--tls-ca", self.cluster.ca_path, "--root-token-file", self.cluster.root_token, *LIMIT_FLAGS,
        ]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([str(part) for part in command], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self):
        """kill -9."""
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def ready(self):
        """Whether /readyz succeeds."""
        try:
            with urllib.request.urlopen(f"{self.url}/readyz", timeout=2, context=self.cluster.tls_context) as response:
                return response.status == 200
        except urllib.error.HTTPError:
            return False

    def read_log(self):
        """Returns the node's entire log."""
        return self.log.read_text(errors="replace")


class Cluster:
    """The three nodes, their CA and their tokens."""

    def __init__(self, binary, directory, cleanup):
        self.binary, self.directory = binary, directory
        self.root_token, self.ca_path = directory / "root-token", directory / "certs" / "ca.pem"
        self.nodes = [Node(self, number) for number in NODES]
        self._make_secrets()
        for node in self.nodes:
            node.directory.mkdir()
            node.data.mkdir()
            if node.number == SMALL_DISK:
                mount = ["mount", "-t", "tmpfs", "-o", f"size={SMALL_DISK_SIZE}", "tmpfs", str(node.data)]
                subprocess.run(mount, check=True)
                cleanup.callback(subprocess.run, ["umount", "--lazy", str(node.data)])
            self.install_certificate(node, directory / "certs")
            cleanup.callback(node.kill)
            node.start()
        self.await_ready()
        self.tokens = {name: self._make_token(name, *rules) for name, rules in (
            ("app", ["~* +@all -@admin db=default"]), ("prometheus", ["metrics"]), ("ops", ["admin", "~* +@all -@admin"]))}
        self.token = self.tokens["ops"]

    def _make_secrets(self):
        subprocess.run([self.binary, "tls", "init", self.directory / "certs", "--nodes", str(len(NODES))], check=True,
                       stdout=subprocess.DEVNULL)
        make = 'umask 077; head -c 32 /dev/urandom | base64 > "$0"'
        subprocess.run(["sh", "-c", make, self.root_token], check=True)
        self.tls_context = ssl.create_default_context(cafile=self.ca_path)
        self.token = self.root_token

    def _make_token(self, name, *rules):
        allow = [part for rule in rules for part in ("--allow", rule)]
        path = self.directory / f"{name}-token"
        path.write_text(self.cli("token", "create", "--name", name, *allow))
        return path

    def install_certificate(self, node, certs):
        """Installs a node's certificate and key from the directory `certs`, replacing each file atomically."""
        node.tls.mkdir(exist_ok=True)
        for name in (f"node-{node.number}.key", f"node-{node.number}.pem"):
            (node.tls / "new").write_bytes((certs / name).read_bytes())
            (node.tls / "new").chmod(0o600)
            (node.tls / "new").rename(node.tls / name)

    def node(self, number):
        """The node of this id."""
        return self.nodes[number - 1]

    def await_ready(self):
        """Waits until every node serves."""
        for node in self.nodes:
            until(f"node {node.number} is ready", node.ready)

    def run(self, *arguments, at=1, token=None, within=()):
        """Runs the CLI against a node, by default with the operator token."""
        environment = {**os.environ, "QUORATE_ENDPOINT": self.node(at).url, "QUORATE_CA_FILE": str(self.ca_path),
                       "QUORATE_TOKEN_FILE": str(token or self.token)}
        command = [str(part) for part in (*within, self.binary, *arguments)]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)

    def cli(self, *arguments, **options):
        """Runs the CLI and returns its output. Raises `Failure` if it fails."""
        result = self.run(*arguments, **options)
        if result.returncode:
            raise Failure(f"quorate {' '.join(map(str, arguments))}: {result.stderr}")
        return result.stdout

    def wait_for_output(self, fragments, *arguments, **options):
        """Reruns a CLI command until its output contains all `fragments`, ignoring its exit code."""
        def shown():
            result = self.run(*arguments, **options)
            return all(fragment in result.stdout + result.stderr for fragment in fragments)
        until(f"`quorate {' '.join(map(str, arguments))}` shows {fragments}", shown)
