"""Checks that Quorate starts with the stock configuration files of Redis 7, Redis 8 and Valkey 9.

Quorate must also recognize every directive that the real server lists in `CONFIG GET *`.
"""

from pathlib import Path

from support import TARGET
from support.prerequisites import debian_source, require, server_binary
from support.processes import run

# serve.sh PROGRAM FILE DIR COMMAND… starts a server from a configuration file, and prints its reply to the
# command. It runs in a new network namespace, where port 6379 is free.
SERVE = ["unshare", "--map-root-user", "--net", Path(__file__).with_name("serve.sh")]


def from_conda(package, version):
    prefix = TARGET / f"conda/{package}-{version}"
    if not (prefix / "bin").exists():
        require("micromamba")
        run("micromamba", "create", "--yes", "--prefix", prefix, "--channel", "conda-forge", f"{package}={version}")
    return prefix


def check(testbed, file, server):
    require("redis-cli", "ip", str(server))
    # Quorate is started under the name of the real server, as it is when it replaces that server.
    link = testbed.directory / Path(server).name
    link.symlink_to(server_binary())
    policy = run(*SERVE, link, file, testbed.directory / "node", "config", "get", "maxmemory-policy").stdout
    assert policy.split()[-1] == "noeviction"
    directives = run(*SERVE, server, file, testbed.directory / "reference", "config", "get", "*").stdout.splitlines()[
        ::2
    ]
    assert len(directives) > 100
    for name in directives:
        done = run(server_binary(), "config", "from-redis", "--", f"--{name}", 1, status=None)
        assert "unknown directive" not in done.stdout + done.stderr, name


def test_redis_7(testbed):
    source = debian_source("bookworm", "redis", testbed.directory / "source", patched=False)
    check(testbed, source / "redis.conf", "redis-server")


def test_redis_8(testbed):
    prefix = from_conda("redis-server", "8.8")
    # The file of conda-forge names this directory, and Redis changes to it before it reads the flags.
    (prefix / "var/db/redis").mkdir(parents=True, exist_ok=True)
    check(testbed, prefix / "etc/redis.conf", prefix / "bin/redis-server")


def test_valkey_9(testbed):
    # conda-forge's package has no valkey.conf.
    source = debian_source("sid", "valkey", testbed.directory / "source", patched=False)
    assert '#define VALKEY_VERSION "9.1.' in (source / "src/version.h").read_text(), "Debian has another version"
    check(testbed, source / "valkey.conf", from_conda("valkey-server", "9.1") / "bin/valkey-server")
