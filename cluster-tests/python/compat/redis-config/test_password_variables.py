"""Checks that `redis-server` does not start without a password if a variable of another Redis image gives one."""

import pytest

from support import HOST
from support.cluster import Testbed
from support.prerequisites import server_binary
from support.processes import Process, free_port, is_listening, run, wait_until

PASSWORD = "s3cret"
VARIABLE = {"REDIS_PASSWORD": PASSWORD}


def start(testbed: Testbed, variables: dict[str, str], flags: list[str]) -> tuple[Process, str | None]:
    """Returns the server, and its reply to a client without a password. There is no reply if it has exited."""
    link, port = testbed.directory / "redis-server", free_port()
    link.symlink_to(server_binary())
    (testbed.directory / "closed.acl").write_text(f"user default on >{PASSWORD} ~* +@all\n")
    (testbed.directory / "open.acl").write_text(f"user app on >{PASSWORD} ~* +@all\n")

    env = {"QUORATE_HTTP": "none", **variables}
    server = testbed.start("node", link, "--bind", HOST, "--port", port, *flags, env=env, cwd=testbed.directory)
    wait_until("the server listens or exits", lambda: is_listening(port) or not server.is_running())
    return server, run("redis-cli", "-h", HOST, "-p", port, "ping").stdout if server.is_running() else None


@pytest.mark.parametrize(
    ("name", "value", "flags"),
    [
        ("REDIS_PASSWORD", PASSWORD, []),
        ("REDIS_PASSWORD", PASSWORD, ["--requirepass", ""]),
        ("REDIS_PASSWORD", PASSWORD, ["--aclfile", "open.acl"]),
        ("REDIS_PASSWORD", PASSWORD, ["--user", "default", "on", "nopass", "+@all"]),
        ("VALKEY_PASSWORD", PASSWORD, []),
        ("REDIS_PASSWORD_FILE", "password.txt", []),
        ("REDIS_ARGS", f"--appendonly yes --requirepass {PASSWORD}", []),
        ("REDIS_ARGS", f"--user default on >{PASSWORD} +@all", []),
        ("REDIS_EXTRA_FLAGS", "--aclfile closed.acl", []),
    ],
)
def test_an_unused_password_stops_the_start(testbed: Testbed, name: str, value: str, flags: list[str]) -> None:
    server, reply = start(testbed, {name: value}, flags)
    assert reply is None and server.wait() == 2
    assert f"${name}" in server.output() and "env_file" in server.output() and PASSWORD not in server.output()


@pytest.mark.parametrize(
    ("variables", "flags", "expected"),
    [
        (VARIABLE, ["--requirepass", PASSWORD], "NOAUTH"),
        (VARIABLE, ["--aclfile", "closed.acl"], "NOAUTH"),
        (VARIABLE, ["--user", "default", "off"], "NOAUTH"),
        (VARIABLE | {"QUORATE_REQUIREPASS": PASSWORD}, [], "NOAUTH"),
        ({"REDIS_PASSWORD": ""}, [], "PONG"),
        ({"REDIS_PASSWORD": "null"}, [], "PONG"),
        ({"REDIS_ARGS": '--requirepass "" --appendonly yes'}, [], "PONG"),
    ],
)
def test_other_servers_start(testbed: Testbed, variables: dict[str, str], flags: list[str], expected: str) -> None:
    server, reply = start(testbed, variables, flags)
    assert reply and reply.startswith(expected), server.output()
