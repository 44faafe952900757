"""The cluster on which the alert drills run, and a wrapper for its CLI.

It has three nodes with TLS and authentication, set up as in README.md and docs/operations/security.md.
"""

import os
import ssl

from support.cluster import Cluster
from support.prerequisites import server_binary
from support.processes import WAIT_SECONDS_MAX, run, wait_until

NODES = (1, 2, 3)
# The node that gets its own small disk, and that disk's size. `doctor` requires a free GiB.
SMALL_DISK, SMALL_DISK_SIZE = 3, "4g"
# Limits small enough to fill disk and memory, and to trigger snapshots, within seconds.
LIMIT_FLAGS = ["--log-segment", "4MiB", "--snapshot-log", "1MiB", "--memory-max", "64MiB"]


class SecureCluster(Cluster):
    """The three running nodes, their CA and their tokens."""

    def __init__(self, testbed):
        self.directory = testbed.directory
        self.ca_path = self.directory / "certs/ca.pem"
        self.installed_certificates = self.directory / "tls"
        self.root_token = self.directory / "root-token"
        self.root_token.touch(0o600)
        self.root_token.write_text(os.urandom(32).hex())
        binary = server_binary(release=True)
        run(binary, "tls", "init", self.ca_path.parent, "--nodes", len(NODES))
        flags = ["--auth", "yes", "--tls-ca", self.ca_path, "--root-token-file", self.root_token, *LIMIT_FLAGS]
        tls = ssl.create_default_context(cafile=self.ca_path)
        super().__init__(testbed, groups=len(NODES), rebalance=True, binary=binary, flags=flags, tls=tls)
        small_disk = self.node(SMALL_DISK).data
        small_disk.mkdir()
        run("mount", "-t", "tmpfs", "-o", f"size={SMALL_DISK_SIZE}", "tmpfs", small_disk)
        testbed.callback(run, "umount", "--lazy", small_disk)
        for node in self.nodes:
            self.install_certificate(node, self.ca_path.parent)
            stem = self.installed_certificates / node.name
            node.command += ["--tls-cert", f"{stem}.pem", "--tls-key", f"{stem}.key"]
        self.start()
        # Unlike in `Cluster`, `token` is the path of a file with the token, which `run` passes to the CLI.
        self.token = self.root_token
        self.tokens = {
            name: self._make_token(name, *rules)
            for name, rules in (
                ("app", ["~* +@all -@admin -flushdb -flushall db=default"]),
                ("prometheus", ["metrics"]),
                ("ops", ["admin", "~* +@all -@admin"]),
            )
        }
        self.token = self.tokens["ops"]

    def _make_token(self, name, *rules):
        allow = [part for rule in rules for part in ("--allow", rule)]
        path = self.directory / f"{name}-token"
        path.write_text(self.cli("token", "create", "--name", name, *allow))
        return path

    def install_certificate(self, node, certs):
        """Installs a node's certificate and key from the directory `certs`, replacing each file atomically."""
        self.installed_certificates.mkdir(exist_ok=True)
        for name in (f"node-{node.id}.key", f"node-{node.id}.pem"):
            (self.installed_certificates / "new").write_bytes((certs / name).read_bytes())
            (self.installed_certificates / "new").chmod(0o600)
            (self.installed_certificates / "new").rename(self.installed_certificates / name)

    def run(self, *arguments, at=1, token=None, within=()):
        """Runs the CLI against node `at`, by default with the operator token. `within` is a command that wraps it."""
        environment = {
            "QUORATE_ENDPOINT": self.node(at).url,
            "QUORATE_CA_FILE": str(self.ca_path),
            "QUORATE_TOKEN_FILE": str(token or self.token),
        }
        return run(*within, self.binary, *arguments, env=environment, status=None, timeout=WAIT_SECONDS_MAX)

    def cli(self, *arguments, **options):
        """Runs the CLI and returns its output. It must succeed."""
        result = self.run(*arguments, **options)
        if result.returncode:
            raise AssertionError(f"quorate {' '.join(map(str, arguments))}: {result.stderr}")
        return result.stdout

    def wait_for_output(self, fragments, *arguments, **options):
        """Reruns a CLI command until its output contains all `fragments`, ignoring its exit code."""

        def shown():
            result = self.run(*arguments, **options)
            return all(fragment in result.stdout + result.stderr for fragment in fragments)

        wait_until(f"`quorate {' '.join(map(str, arguments))}` shows {fragments}", shown)
