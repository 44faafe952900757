"""Runs the services in services/compose.yml with Quorate's image in place of Redis's. Then grows one node to three as
docs/guides/migrating-from-redis.md describes.

test_image.py starts this in new namespaces, with the arguments SCENARIO DIRECTORY BINARY [--reference].
"""

import hashlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

from compat.image.engine import DEPLOY, Container, Engine, until
from support.processes import is_listening, run

HERE = Path(__file__).resolve().parent
GUIDE = DEPLOY.parent / "docs/guides/migrating-from-redis.md"
# Whether the image contains the real Redis, which shows that the expectations are valid for it.
IS_REFERENCE = "--reference" in sys.argv


class Client:
    """redis-cli outside the container."""

    def __init__(self, *arguments):
        self.arguments = ["redis-cli", "--no-auth-warning", *map(str, arguments)]

    def __call__(self, *command):
        result = subprocess.run([*self.arguments, *map(str, command)], capture_output=True, text=True, timeout=60)
        return (result.stdout + result.stderr).strip()

    def expect(self, command, reply):
        actual = self(*command.split())
        assert re.fullmatch(reply, actual, re.DOTALL), f"{command}: expected {reply!r}, got {actual!r}"


def digests(files):
    return {file: (hashlib.sha256(file.read_bytes()).hexdigest(), file.stat().st_mtime_ns) for file in files}


def start(name, login=(), port=6379, user=999, has_password=False):
    """Starts a service, and checks what all have in common. Returns a client that is logged in.

    `login` are the arguments with which redis-cli logs in. Without a `port`, the service has only a Unix socket.
    `user` is the id under which the server must run: 999 is the image's `redis`.
    """

    def up():
        container = Container(engine, name, {**services[name], "image": "quorate"}, project)
        until(f"{name} is healthy", container.is_healthy)
        address = ["-h", container.address, "-p", port] if port else ["-s", engine.volume(name) / "redis.sock"]
        client = Client(*address, *login)
        # `redis-cli ping` also exits with 0 after LOADING.
        until(f"{name} serves", lambda: "LOADING" not in client("exists", "app:greeting"))
        if has_password:
            Client(*address).expect("get app:greeting", "NOAUTH.*")
        return container, client

    container, client = up()
    assert Path(f"/proc/{container.server()}").stat().st_uid == user, f"the server does not run as user {user}"
    # Besides the Redis ports, these are Quorate's own default ports, which must not be reachable.
    reachable = [other for other in (6379, 6380, 7070, 7170, 7270, 7370) if is_listening(other, container.address)]
    assert reachable == ([port] if port else []), f"open ports: {reachable}"
    client.expect("set app:greeting hello", "OK")
    until("the node has logged its warnings", lambda: IS_REFERENCE or "is ready." in container.log.read_text())
    container.stop()
    if not IS_REFERENCE:
        log = container.log.read_text()
        assert ("without a password" in log) == bool(port and not has_password), "wrong warning about the password"
        assert not has_password or login[-1] not in log, "the password is in the log"
    container, client = up()
    if not IS_REFERENCE:
        client.expect("get app:greeting", "hello")
    return client


def fill_volume(name, user, appendonly):
    """Lets the real Redis write to a volume. Returns the digests of its files."""
    volume, path = engine.volume(name), engine.directory / f"{name}.sock"
    redis = subprocess.Popen(
        [
            os.environ.get("REDIS_SERVER", "redis-server"),
            "--port",
            "0",
            "--unixsocket",
            path,
            "--dir",
            volume,
            "--save",
            "",
            "--appendonly",
            appendonly,
            "--appendfsync",
            "always",
        ],
        stdout=subprocess.DEVNULL,
        umask=0o077,
    )
    client = Client("-s", path)
    try:
        until("Redis is ready", lambda: client("ping") == "PONG")
        client("set", "visits", 1)
        client("save")
        client("eval", "for i = 1, 3000 do redis.call('set', 'key:' .. i, i, 'ex', 3600) end", 0)
        client("setrange", "large", 3 << 20, "x")
        client("function", "load", "#!lua name=lib\nredis.register_function('answer', function() return 42 end)")
        client("xadd", "events", "1-1", "field", "value")
        if appendonly == "yes":
            client("bgrewriteaof")
            until("Redis has rewritten its log", lambda: "aof_rewrite_in_progress:0" in client("info", "persistence"))
        for command in (
            "incr visits",
            "rpush jobs a b c",
            "lpop jobs",
            "zadd scores 1.5 ann",
            "sadd tags a",
            "-n 2 hset user name ann",
            "xgroup create events workers 0",
            "xreadgroup group workers w streams events >",
            "set gone 1 px 1",
        ):
            client(*command.split())
        if appendonly == "no":
            client("save")
    finally:
        redis.kill()
        redis.wait()
    if user:
        run("chown", "-R", f"{user}:{user}", volume)
        volume.chmod(0o700)
    return digests(file for file in volume.rglob("*") if file.is_file())


def check_old_data(client, files):
    for command, reply in [
        ("get visits", "2"),
        ("lrange jobs 0 -1", "b\nc"),
        ("zscore scores ann", "1.5"),
        ("smembers tags", "a"),
        ("-n 2 hget user name", "ann"),
        ("ttl key:3000", "3[0-6]\\d\\d"),
        ("strlen large", str((3 << 20) + 1)),
        ("fcall answer 0", "42"),
        ("xpending events workers", "1\n1-1\n1-1\nw\n1"),
        ("exists gone", "0"),
        ("dbsize", "3007"),
    ]:
        client.expect(command, reply)
    if not IS_REFERENCE:
        # Quorate imports Redis's files at its first start, and keeps them with the suffix
        # `.before-quorate`.
        kept = [Path(re.sub(r"/(dump\.rdb$|appendonlydir(?=/))", r"/\1.before-quorate", str(file))) for file in files]
        assert list(digests(kept).values()) == list(files.values()), "a file of Redis has changed"


def no_command():
    start("no-command").expect("config get maxmemory-policy", ".*\nnoeviction")


def requirepass():
    start("requirepass", ["-a", "s3cret"], has_password=True).expect("flushdb", "OK")


def flags():
    client = start("flags")
    client.expect("config get maxmemory", f".*\n{256 << 20}")
    client.expect("config get maxmemory-policy", ".*\nallkeys-lru")


def shell():
    start("shell", ["-a", "two words"], port=6380, has_password=True)


def config_file():
    client = start("config-file", ["-a", "from-the-file"], has_password=True)
    for name, value in [
        ("maxmemory-policy", "volatile-lru"),
        ("timeout", "300"),
        ("tcp-keepalive", "60"),
        ("notify-keyspace-events", "xE"),
    ]:
        client.expect(f"config get {name}", f".*\n{value}")
    reporter = Client("-h", engine.addresses["config-file"], "--user", "reporter", "--pass", "reports")
    reporter.expect("exists app:greeting", "1")
    reporter.expect("del app:greeting", "NOPERM.*")


def acl_file():
    client = start("acl-file", ["--user", "app", "--pass", "app-password"], has_password=True)
    client.expect("get other", "NOPERM.*")
    client.expect("flushall", "NOPERM.*")


def unix_socket():
    start("unix-socket", port=None)
    assert (engine.volume("unix-socket") / "redis.sock").stat().st_mode & 0o777 == 0o770


def old_dump():
    files = fill_volume("old-dump", 1000, "no")
    check_old_data(start("old-dump", user=1000), files)


def old_append_only():
    files = fill_volume("old-append-only", None, "yes")
    check_old_data(start("old-append-only", ["-a", "s3cret"], has_password=True), files)


def hardened_valkey():
    start("hardened-valkey", user=1001)


def protected_mode():
    """The image's default must not override the directive."""
    container = Container(
        engine, "protected", {"command": "--protected-mode yes", "volumes": ["protected:/data"]}, project
    )
    until("the node serves its own container", lambda: container.exec("redis-cli", "dbsize").stdout.strip() == "0")
    Client("-h", container.address).expect("dbsize", "DENIED.*")


def growth():
    """Runs the Compose files and the commands of the guide, and then loses the first node."""

    def blocks(language):
        return re.findall(f"```{language}\n(.*?)```", GUIDE.read_text(), re.DOTALL)

    single, three = (yaml.safe_load(block)["services"] for block in blocks("yaml"))
    files = fill_volume("redis", 999, "yes")
    container = Container(engine, "redis", single["redis"], project)
    until("the single node is healthy", container.is_healthy)
    Client("-h", container.address, "-a", "s3cret").expect("set app:greeting hello", "OK")
    container.stop()

    prepare = next(block for block in blocks("sh") if "tls init" in block)
    run(
        "env",
        "-i",
        f"PATH={engine.image}/usr/bin:/usr/bin:/bin",
        "sh",
        "-ec",
        prepare.replace("sudo ", ""),
        cwd=project,
    )
    nodes = [Container(engine, name, service, project) for name, service in three.items()]
    for node in nodes:
        until(f"{node.name} is healthy", node.is_healthy)
    for line in next(block for block in blocks("sh") if "rebalance" in block).splitlines():
        result = nodes[0].exec(*line.removeprefix("docker compose exec redis ").split())
        assert result.returncode == 0, f"{line}: {result.stdout}{result.stderr}"
    assert not is_listening(7070, nodes[0].address), "the HTTP port is open"

    nodes[0].process.kill()
    for node in nodes[1:]:
        client = Client("-h", node.address, "-a", "s3cret")
        until(f"{node.name} accepts writes", lambda: client("set", "app:greeting", "again") == "OK")
        check_old_data(client, files)
        Client("-h", node.address).expect("get visits", "NOAUTH.*")


SERVICES = [
    no_command,
    requirepass,
    flags,
    shell,
    config_file,
    acl_file,
    unix_socket,
    old_dump,
    old_append_only,
    hardened_valkey,
]
QUORATE_ONLY = [protected_mode, growth]

if __name__ == "__main__":
    selected, directory, binary = sys.argv[1:4]
    os.umask(0o022)
    engine = Engine(binary, Path(directory))
    if IS_REFERENCE:
        # Redis's image changes this default when it compiles the server.
        engine.environment["VALKEY_EXTRA_FLAGS"] = "--protected-mode no"
    project = Path(shutil.copytree(HERE / "services", engine.directory / "project"))
    run("chmod", "-R", "a+rX", project)
    services = yaml.safe_load((project / "compose.yml").read_text())["services"]
    try:
        {scenario.__name__: scenario for scenario in SERVICES + QUORATE_ONLY}[selected]()
    finally:
        for started in engine.containers:
            print(f"--- {started.name}", *started.log.read_text().splitlines()[-12:], sep="\n", flush=True)
        engine.remove_containers()
