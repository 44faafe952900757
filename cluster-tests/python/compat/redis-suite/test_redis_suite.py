"""Runs Redis's own tests against Quorate: those of Redis 7.0, and those of Redis 8.0 for hash field expiry.

REDIS_SOURCE and REDIS_8_SOURCE are unpacked source trees of the two versions; without them Debian's source packages
are fetched. REDIS_UNITS selects some test files, such as "functions scripting type/hash-field-expire".

These tests are left out:

    --ignore-encoding             each type has one representation; OBJECT ENCODING reports what Redis would choose
    -needs:debug, -needs:pfdebug  DEBUG is refused but for SLEEP, and PFDEBUG
    -needs:repl                   the tests read Redis's replication stream; Raft replicates here
    -needs:config-maxmemory       they depend on Redis's memory accounting
    CONFIG SET of encodings       these set Redis's compact encodings; such lines are removed from the tests
    hash field expiry             runs for one encoding, without the sections on encodings and replication, and without
                                  the lines that pause active expiry or count lazily expired fields
    skip.tsv, skip-acl.tsv        single tests, each with its reason
"""

import os
import re
import shutil
from collections import Counter
from pathlib import Path

import pytest

from support import HOST, ROOT
from support.prerequisites import debian_source, require, server_binary
from support.processes import free_port, run

# The tests know of no redirection, so one node must lead every slot. They write values of 4 MB.
pytestmark = pytest.mark.cluster(size=1, flags=["--value-max", "8MiB"])

HERE = Path(__file__).parent
FIELD_EXPIRY = "type/hash-field-expire"
ALL_UNITS = f"""
    type/string type/incr type/hash {FIELD_EXPIRY} type/list type/set type/zset type/stream type/stream-cgroups bitops
    bitfield hyperloglog geo dump sort pubsub expire keyspace scan protocol multi scripting functions tracking
""".split()
UNITS = os.environ.get("REDIS_UNITS", "").split() or ALL_UNITS
TAGS = "-needs:debug -needs:repl -needs:config-maxmemory -needs:pfdebug"
# The timeout for a test that prints nothing. Redis's own is 20 minutes.
QUIET_SECONDS_MAX = 120


@pytest.fixture
def copy_sources(module_testbed, testbed):
    """Returns a function that copies the sources of a version, because the tests write where they are."""
    require("tclsh")

    def copy(version):
        variable, release = {7: ("REDIS_SOURCE", "bookworm"), 8: ("REDIS_8_SOURCE", "trixie")}[version]
        source = module_testbed.directory / release
        if os.environ.get(variable):
            source = ROOT / os.environ[variable]
        elif not source.exists():
            debian_source(release, "redis", source, patched=version == 7)
        return shutil.copytree(source, testbed.directory / f"redis-{version}", symlinks=True)

    return copy


def sed(script, *files):
    run("sed", "-i", "-E", script, *files)


def skipped_tests(file, mode=None):
    # The columns are the test's name, the reason, and optionally the only mode in which the test is
    # skipped.
    rows = [line.split("\t") for line in (HERE / file).read_text().splitlines() if line and not line.startswith("#")]
    return [row[0] for row in rows if len(row) < 3 or row[2] == mode]


def run_units(testbed, suite, units, skipped, flags, env=None):
    """Returns the log of a successful run."""
    (suite / "skip").write_text("".join(f"{name}\n" for name in skipped))
    command = ["./runtest", "--timeout", QUIET_SECONDS_MAX, "--durable", "--skipfile", suite / "skip", *flags]
    for unit in units:
        command += ["--single", f"unit/{unit}"]
    process = testbed.start(suite.name, *command, cwd=suite, env=env)
    process.wait(None)
    log = re.sub(r"\x1b\[[0-9;]*m", "", process.output())
    counts = Counter(re.findall(r"(?m)^\[(ok|err|exception|skip|ignore)\]", log))
    print(f"{suite.name}: {dict(counts)}")
    if "All tests passed without errors" not in log or not counts["ok"]:
        errors = re.findall(r"(?m)^\[(?:err|exception|TIMEOUT)\](?:.*\n){1,6}", log)
        pytest.fail("".join(errors) or process.tail(), pytrace=False)
    return log


def assert_skipped_tests_exist(skipped, log):
    unknown = [name for name in skipped if f"[skip]: {name.strip()}" not in log]
    assert not unknown, "the list of skipped tests names tests that do not exist"


@pytest.mark.parametrize("mode", ["plain", "cluster"])
def test_commands(testbed, copy_sources, cluster, mode):
    node = cluster.node(1)
    flags = ["--host", HOST, "--ignore-encoding", "--ignore-digest", "--tags", TAGS]
    flags += ["--port", node.resp] if mode == "plain" else ["--port", node.resp_cluster, "--cluster-mode"]
    units_by_suite = {}
    if units := [unit for unit in UNITS if unit != FIELD_EXPIRY]:
        suite = copy_sources(7)
        tests = suite / "tests/unit"
        encodings = r"(r|\$master|\$rd) config set [a-z-]*(ziplist|listpack|intset|compress|stream-node)[a-z-]* [^];]*"
        sed(f"s/{encodings}//", tests / "sort.tcl", *tests.glob("type/**/*.tcl"))
        # These tests publish on a second connection before the first has unsubscribed. Make them wait for the reply.
        sed(r"s/^ +p?unsubscribe (\$rd[0-9])$/&; \1 read/", tests / "pubsub.tcl")
        units_by_suite[suite] = units
    if FIELD_EXPIRY in UNITS:
        suite = copy_sources(8)
        file = suite / f"tests/unit/{FIELD_EXPIRY}.tcl"
        # Only the first section loses the tags that skip it.
        sed("0,/^start_server .*/s//start_server {} {/", file)
        sed(r"s/foreach type \{listpackex hashtable\}/foreach type {hashtable}/", file)
        sed(r"/r (config set|debug set-active-expire) |\[s expired_subkeys\]/d", file)
        units_by_suite[suite] = [FIELD_EXPIRY]

    skipped = skipped_tests("skip.tsv", mode)
    log = ""
    for suite, units in units_by_suite.items():
        # The harness applies each test file's settings with CONFIG SET. Ignore those that Quorate refuses.
        sed(r"s/^( {8})(r config set \$param \$val)/\1catch {\2}/", suite / "tests/support/server.tcl")
        log += run_units(testbed, suite, units, skipped, flags)
    if mode == "plain" and UNITS == ALL_UNITS:
        assert_skipped_tests_exist(skipped, log)


def test_acl(testbed, copy_sources):
    """These tests start their own servers from a redis.conf, so the binary takes the place of redis-server."""
    suite = copy_sources(7)
    (suite / "src/redis-server").unlink(missing_ok=True)
    (suite / "src/redis-server").symlink_to(server_binary())
    # The default file enables DEBUG and modules, which these tests do not need.
    (suite / "tests/assets/default.conf").write_text(f"bind {HOST}\n")
    # The harness waits for two lines of Redis's log. Make it wait for the port instead.
    harness = suite / "tests/support/server.tcl"
    sed(r"s/^proc wait_server_started .*/&\n    return 0/", harness)
    sed(r's/\[count_message_lines \$stdout "Ready to accept"\] > \$previous_ready_count/1/', harness)
    # Since Redis 7.2, which is the behaviour here, ACL LOAD closes only the connections of users that it removes.
    sed(r"/catch \{r ACL LIST\} e/,+1d", suite / "tests/unit/acl.tcl")
    # Two tests use MEMORY DOCTOR as an example of a subcommand.
    sed(r"s/MEMORY DOCTOR/MEMORY HELP/; s/memory\|doctor/memory|help/g", suite / "tests/unit/acl.tcl")

    skipped = skipped_tests("skip-acl.tsv")
    flags = ["--clients", 1, "--baseport", free_port(), "--portcount", 500]
    # Several servers run at once, so all other ports are left to the system.
    env = {"QUORATE_HTTP": f"{HOST}:0", "QUORATE_PEER": f"{HOST}:0", "QUORATE_RESP_CLUSTER": "none"}
    assert_skipped_tests_exist(skipped, run_units(testbed, suite, ["acl", "acl-v2", "auth"], skipped, flags, env))
