"""Follows docs/operations/deployment.md on the engine that `docker` uses. Its ports 7070-7072 and 7270-7272 must be free."""

import json
import secrets
import shutil

import pytest

from deployment.client import Client
from support import ROOT
from support.prerequisites import require
from support.processes import run, wait_until

# The HTTP port of each node on the host. Their Redis ports are 7270 to 7272, in the same order.
NODES = {"node-1": 7070, "node-2": 7071, "node-3": 7072}
# The limit of open files in deploy/compose.yml.
DOCUMENTED_FILES_MAX = 65536


def docker(*arguments, **options):
    return run("docker", *arguments, **options).stdout.strip()


def unique_name():
    return f"quorate-test-{secrets.token_hex(4)}"


@pytest.fixture(scope="module")
def host(options):
    """A client in the network of the engine's host."""
    require("docker")
    name = unique_name()
    try:
        docker("run", "-d", "--name", name, "--network", "host", options.client_image, "sleep", "infinity")
        yield Client("docker", "exec", "-i", name)
    finally:
        docker("rm", "-f", name, status=None)


class Compose:
    """The nodes of a copy of deploy/compose.yml, as a project of their own."""

    def __init__(self, directory, image, host):
        self.directory, self.image, self.host = directory, image, host
        self.flags = ["--project-name", unique_name(), "-f", directory / "compose.yml"]
        shutil.copy(ROOT / "deploy/compose.auth.yml", directory)
        # An engine without CAP_SYS_RESOURCE cannot raise the limit of open files.
        files_max = min(int(docker("run", "--rm", image, "sh", "-c", "ulimit -Hn")), DOCUMENTED_FILES_MAX)
        text = (ROOT / "deploy/compose.yml").read_text()
        (directory / "compose.yml").write_text(text.replace(f"nofile: {DOCUMENTED_FILES_MAX}", f"nofile: {files_max}"))

    def __call__(self, *arguments):
        return docker("compose", *self.flags, *arguments, env={"QUORATE_IMAGE": self.image})

    def up(self, *flags):
        self(*flags, "up", "-d", "--no-build", "--wait", *NODES)

    def greeting(self, *flags, port=7070):
        return self.host.curl(f"localhost:{port}/v1/raw/default/greeting", *flags)


@pytest.fixture(scope="module")
def compose(options, host, module_testbed):
    compose = Compose(module_testbed.directory, options.image, host)
    try:
        compose.up()
        compose.greeting("-X", "PUT", "-d", "hello")
        yield compose
    finally:
        compose("down", "--volumes")


def test_compose_serves_the_tour_of_the_readme(compose, host):
    def request(port, method, path, *body):
        return json.loads(host.curl("-X", method, f"localhost:{port}/v1/{path}", *body))

    assert request(7070, "PUT", "kv/default/user:42", "-d", '{"value":{"name":"Ann"},"ttl_ms":600000}')["created"]
    assert request(7071, "GET", "kv/default/user:42")["value"] == {"name": "Ann"}
    assert request(7072, "DELETE", "kv/default/user:42")["deleted"]

    leader = request(7070, "GET", "cluster/groups/1/voters")["leader"]
    # The port of the next node after the leader.
    other = 7070 + leader % 3
    compose("kill", f"node-{leader}")
    assert compose.greeting(port=other) == "hello"
    assert request(other, "DELETE", f"cluster/groups/1/voters/{leader}?wait=30s")["state"] == "done"
    compose.up()
    added = request(other, "POST", "cluster/groups/1/voters?wait=30s", "-d", json.dumps({"node": leader}))
    assert added["state"] == "done"
    assert request(other, "DELETE", "cluster/groups/1/placement")["placement"] == "automatic"


def test_compose_publishes_only_on_loopback(compose):
    services = json.loads(compose("config", "--format", "json"))["services"].values()
    assert {port["host_ip"] for service in services for port in service["ports"]} == {"127.0.0.1"}


def test_compose_lets_prometheus_scrape_the_nodes(compose, host):
    assert "quorate_" in host.curl("-H", "Host: node-1:7070", "localhost:7070/metrics")


def test_compose_fails_over_for_sentinel_clients_on_the_host(compose, host):
    address = compose("exec", "node-1", "redis-cli", "-p", 7270, "sentinel", "get-master-addr-by-name", "quorate")
    # The number of the master's node follows from its port. `other` is the port of the next node.
    master = int(address.split()[1]) - 7269
    other = 7270 + master % 3
    # Only the request that is in flight to the killed node can fail.
    with host.writing(f"sentinel://localhost:{other}", f"redis://localhost:{other}", may_fail=True):
        compose("kill", f"node-{master}")
        compose.up()


def test_compose_survives_new_addresses(compose):
    compose("down")
    for node in ("node-3", "node-1", "node-2"):
        compose("up", "-d", "--no-build", node)
    compose.up()
    assert compose.greeting() == "hello"


def test_compose_requires_tokens_with_the_second_file(compose):
    token, file = secrets.token_hex(24), compose.directory / "root-token"
    file.touch(0o600)
    file.write_text(token)
    # The nodes run as user 65532.
    docker("run", "--rm", "-v", f"{file}:/root-token", compose.image, "chown", 65532, "/root-token")
    certs = compose.directory / "certs"
    certs.mkdir(0o755)
    issue = "quorate tls init /certs && chown 65532 /certs/*"
    docker("run", "--rm", "-v", f"{certs}:/certs", compose.image, "sh", "-c", issue)
    compose.up("-f", compose.directory / "compose.auth.yml")
    assert "NOAUTH" in compose("exec", "node-1", "redis-cli", "-p", 7270, "get", "greeting")
    assert compose.greeting("-H", f"Authorization: Bearer {token}") == "hello"
    nodes = json.loads(host.curl("-H", f"Authorization: Bearer {token}", "localhost:7070/v1/cluster/nodes"))["nodes"]
    assert all(node["certificate_expires_ms"] for node in nodes)


class Container:
    """A container, with a volume of the same name."""

    def __init__(self, image):
        self.image, self.name = image, unique_name()

    def start(self, *flags, command=(), image=None):
        docker("run", "-d", "--name", self.name, *flags, image or self.image, *command)

    def redis(self, *arguments, **options):
        return docker("exec", "-i", self.name, "redis-cli", *arguments, **options)

    def wait(self, *flags):
        wait_until("the server responds", lambda: self.redis(*flags, "ping", status=None) == "PONG", interval=0.3)

    def write(self, count, size, keys):
        """Sends `count` writes, which cycle through `keys` keys."""
        script = f"v=$(printf %0{size}d 0); for ((n = 0; n < {count}; n++)); do echo SET $((n % {keys})) $v; done"
        output = docker("exec", self.name, "bash", "-c", f"({script}) | redis-cli --pipe", status=None)
        assert docker("inspect", "-f", "{{.State.OOMKilled}}", self.name) == "false"
        assert f"errors: 0, replies: {count}" in output, output[-500:]

    def http_address(self):
        return docker("port", self.name, 7070)


@pytest.fixture
def container(options):
    container = Container(options.image)
    yield container
    docker("rm", "-f", "--volumes", container.name, status=None)
    docker("volume", "rm", container.name, status=None)


# Consent is QUORATE_ALLOW_INSECURE, which lets HTTP listen beyond loopback without TLS and tokens.
def test_single_node_serves_http_with_consent(container, host):
    settings = ["-e", "QUORATE_HTTP=0.0.0.0:7070", "-e", "QUORATE_ALLOW_INSECURE=yes"]
    container.start("-p", "127.0.0.1::7070", *settings)
    container.wait()
    url = f"{container.http_address()}/v1/kv/default/user:42"
    assert json.loads(host.curl("-X", "PUT", url, "-d", '{"value":"Ann"}'))["created"]
    assert container.redis("get", "user:42") == "Ann"


def test_http_port_is_closed_without_consent_and_the_log_says_why(container, host):
    container.start("-p", "127.0.0.1::7070")
    container.wait()
    assert host.curl(f"{container.http_address()}/v1/cluster") == ""
    assert "QUORATE_HTTP=0.0.0.0:7070" in run("docker", "logs", container.name).stderr


def test_image_replaces_redis_on_its_volume(container, options):
    flags = ["-m", "256m", "-v", f"{container.name}:/data", "-w", "/data", "-e", "REDISCLI_AUTH=s3cret"]
    command = ["redis-server", "--appendonly", "yes", "--requirepass", "s3cret"]
    container.start(*flags, command=command, image=options.redis_image)
    container.wait()
    container.write(2000, size=3, keys=2000)
    # The second container has another host name, and finds Quorate's own files.
    for _ in range(2):
        docker("stop", container.name)
        docker("rm", container.name)
        container.start(*flags, command=command)
        container.wait()
        assert (container.redis("dbsize"), container.redis("get", 7)) == ("2000", "000")


def test_node_evicts_within_the_memory_limit(container):
    container.start("-m", "128m", command=["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"])
    container.wait()
    container.write(64_000, size=4000, keys=64_000)
    container.redis("set", "last", "write")
    docker("kill", container.name)
    docker("start", container.name)
    container.wait()
    assert container.redis("get", "last") == "write"


def test_files_in_a_tmpfs_count_as_memory(container):
    container.start("-m", "128m", "--tmpfs", "/data", command=["--save", ""])
    container.wait()
    container.write(20_000, size=10_000, keys=100)
