"""Follows docs/operations/deployment.md on three machines with systemd (--hosts), which must not have Quorate installed.

Later tests use the cluster of the earlier ones.
"""

import secrets
import shlex
import subprocess

import pytest

from support.processes import run, wait_until

PACKAGE = "/tmp/quorate-test.deb"
BACKUPS = "/mnt/quorate-test-backups"
DROP_IN = "/etc/systemd/system/quorate.service.d"
# An address that a host gets only after the service was started. Its range is reserved for documentation.
LATE_ADDRESS = "192.0.2.107"
INSTALL = f"DEBIAN_FRONTEND=noninteractive apt-get install -qqy --reinstall {PACKAGE}"
RESET = f"""
    systemctl stop quorate || true
    ip address del {LATE_ADDRESS}/32 dev lo || true
    rm -rf /var/lib/quorate /var/lib/private/quorate {DROP_IN} {BACKUPS}
    systemctl daemon-reload"""


class Host:
    """A machine from --hosts, given as IP=COMMAND. Calling it runs a shell script there as root."""

    def __init__(self, specification):
        self.address, _, shell = specification.partition("=")
        self.prefix = shlex.split(shell)

    def __call__(self, script, status=0):
        return run(*self.prefix, "bash", "-es", input=script, status=status, timeout=120).stdout.strip()

    def unit(self, name):
        """Returns a property of the systemd unit."""
        return self(f"systemctl show -P {name} quorate")

    def configure_unit(self, line):
        self(f"mkdir -p {DROP_IN}; printf '[Service]\\n{line}\\n' >{DROP_IN}/test.conf; systemctl daemon-reload")

    def is_ready(self):
        """A minimal system has OpenSSL, but no curl."""
        request = r"printf 'GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n'"
        return " 200 OK" in self(f"{request} | openssl s_client -quiet -connect {self.address}:7070", None)

    def cli(self, arguments):
        credentials = "--ca-file /etc/quorate/ca.pem --token-file /etc/quorate/root-token"
        return self(f"quorate --endpoint https://{self.address}:7070 {credentials} {arguments}")


@pytest.fixture(scope="module")
def hosts(options):
    assert options.package and len(options.hosts or []) == 3, "this suite needs --package and three --hosts"
    hosts = [Host(specification) for specification in options.hosts]
    for host in hosts:
        host(f"for path in /usr/bin/quorate /etc/quorate /var/lib/quorate {DROP_IN}; do [[ ! -e $path ]]; done")
    try:
        for host in hosts:
            subprocess.run(
                [*host.prefix, "dd", "status=none", f"of={PACKAGE}"], input=options.package.read_bytes(), check=True
            )
            host(INSTALL)
        yield hosts
    finally:
        for host in hosts:
            host(f"{RESET}; apt-get purge -qqy quorate || true; rm -rf /etc/quorate {PACKAGE}; userdel quorate", None)


@pytest.fixture(params=[0, 1])
def single(request, hosts):
    """Two of the hosts, which may have different versions of systemd."""
    yield hosts[request.param]
    hosts[request.param](RESET)


def test_package_does_not_start_the_service(hosts):
    assert [host.unit("ActiveState") for host in hosts] == ["inactive"] * 3


def test_single_node_runs_in_the_sandbox_and_restarts(single):
    single("systemctl start quorate; quorate set greeting hello; systemctl reload quorate")
    assert single("redis-cli -e -p 7270 eval 'return 1' 0") == "1"
    single("systemctl kill -s KILL quorate", None)
    wait_until(
        "the node has restarted", lambda: single.unit("NRestarts") == "1" and single.unit("SubState") == "running"
    )
    assert single("quorate get greeting") == "hello"
    single("systemctl stop quorate")
    assert single.unit("Result") == "success"


def test_backups_go_to_a_directory(single):
    single.configure_unit(f"ReadWritePaths={BACKUPS}")
    single(f"install -d -o quorate {BACKUPS}; systemctl start quorate")
    single(f"quorate backup schedule {BACKUPS} --every 10s --keep 1d")
    wait_until("a backup exists", lambda: "keys" in single(f"quorate backup verify {BACKUPS}", None), interval=1)


def test_unit_keeps_trying_until_its_address_appears(hosts):
    host = hosts[2]
    try:
        host.configure_unit(f"Environment=QUORATE_HTTP={LATE_ADDRESS}:7070 QUORATE_ALLOW_INSECURE=yes")
        host("systemctl start quorate", status=1)
        # The unit restarts after 2 s.
        wait_until("40 s of attempts have failed", lambda: int(host.unit("NRestarts")) >= 20, 120, interval=1)
        host(f"ip address add {LATE_ADDRESS}/32 dev lo")
        wait_until("the node runs", lambda: host.unit("SubState") == "running", 15)
    finally:
        host(RESET)


@pytest.fixture(scope="module")
def cluster(hosts):
    """Starts the nodes one after another, as a configuration manager does."""
    names = " ".join(f"--host {host.address}" for host in hosts)
    hosts[0](f"quorate tls init /etc/quorate/issued --nodes 3 {names}")
    token, seeds = secrets.token_hex(24), ",".join(f"{host.address}:7170" for host in hosts)
    for id, host in enumerate(hosts, 1):
        issued = {"ca.pem": "ca.pem", "node.pem": f"node-{id}.pem", "node.key": f"node-{id}.key"}
        files = {name: hosts[0](f"cat /etc/quorate/issued/{source}") for name, source in issued.items()}
        for name, text in (files | {"root-token": token}).items():
            host(f"install -m 0640 -g quorate <(echo '{text}') /etc/quorate/{name}")
        # Adapt the packaged configuration: set the host's address, enable the commented settings, and set
        # id and seeds.
        edits = f's/127.0.0.1/{host.address}/; s/^#([a-z])/\\1/; s/^id = 1/id = {id}/; s/^seeds.*/seeds = "{seeds}"/'
        host(f"sed -i -E '{edits}' /etc/quorate/quorate.toml; systemctl enable --now quorate")
    wait_until("the cluster has formed", lambda: all(host.is_ready() for host in hosts))
    hosts[0].cli("set greeting hello")
    return hosts


def test_restart_returns_when_the_node_is_ready(cluster):
    for host in cluster:
        host("systemctl restart quorate")
        assert host.is_ready()


def test_stopped_cluster_starts_one_node_after_another(cluster):
    for host in cluster:
        host("systemctl stop quorate")
    cluster[0]("systemctl start quorate")
    assert "waits for a quorum" in cluster[0].unit("StatusText")
    for host in cluster[1:]:
        host("systemctl start quorate")
    assert cluster[2].cli("get greeting") == "hello"


def test_restart_blocks_while_the_peers_reject_the_node(cluster):
    """Otherwise a wrong certificate would be rolled out to every node."""
    host = cluster[2]
    host(f"cd /etc/quorate; quorate tls init other --nodes 1 --host {host.address}; cp -p ca.pem ca.good")
    try:
        host(
            "cd /etc/quorate; for type in pem key; do cp -p node.$type $type.good; cat other/node-1.$type >node.$type; done"
        )
        # 124 is the status of `timeout` when the command has not ended in time.
        host("cd /etc/quorate; cat other/ca.pem >ca.pem; timeout 10 systemctl restart quorate", status=124)
        assert host.unit("ActiveState") == "activating"
    finally:
        host(
            "cd /etc/quorate; mv ca.good ca.pem; mv pem.good node.pem; mv key.good node.key; systemctl restart quorate"
        )


def test_upgrade_keeps_the_process_and_purge_keeps_the_data(cluster):
    host = cluster[1]
    pid = host.unit("MainPID")
    host(INSTALL)
    assert host.unit("MainPID") == pid
    host(f"apt-get purge -qqy quorate; [[ ! -e /proc/{pid} && -e /var/lib/quorate/node.json ]]")
