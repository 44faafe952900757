"""The differential test: sends the same random commands to Quorate and to a reference server, Redis or Valkey.

generate.py makes the cases, which are sequences of commands, and compare.py runs them. If the servers differ in an
undocumented way, the test shrinks the case to the commands that are needed to show that, and prints how to replay it.
"""

import os
import random
import re
import shlex
import time
from collections import Counter

import pytest

from compat.differential import grammar, known
from compat.differential.compare import Servers, run_case
from compat.differential.display import show_command, show_reply
from compat.differential.generate import Case, generate_case, watched, words
from support import ROOT
from support.cluster import Cluster, Redis
from support.resp import Connection, call, is_error

DOCUMENT = ROOT / "docs/reference/redis-compatibility.md"
# Every command in these sections of the document must succeed at least once in a run of this many commands.
COVERED_SECTIONS = "Bitmap Generic Geo Hash Hyperloglog List Set Sorted-set Stream String Transactions".split()
COVERAGE_COMMANDS_MIN = 50_000
# These report replicas and syncs, and the Redis under test has neither.
NOT_COVERED = {"WAIT", "WAITAOF"}
PROGRESS_SECONDS = 30
# For each command that creates the key, writes that leave it as it was. Random cases rarely watch such a write.
NO_OP_WRITES = {
    "SET k 1": """APPEND k ''; SETRANGE k 0 ''; SETRANGE k 0 1; SET k 1; SET k 2 NX; SETNX k 2; GETSET k 1; MSET k 1; MSETNX k 2;
        INCRBY k 0; DECRBY k 0; INCRBYFLOAT k 0; SETBIT k 0 0; BITFIELD k INCRBY u8 0 0; BITFIELD k SET u8 0 49; BITOP OR k k;
        GETEX k; RENAME k k; RENAMENX k k; EXPIRE k 9000 XX; COPY absent k REPLACE""",
    "SET k 1 EXAT 4000000000": "EXPIREAT k 4000000000; GETEX k EXAT 4000000000; EXPIRE k 9000 NX; SET k 1 KEEPTTL",
    "RPUSH k 1": """LTRIM k 0 -1; LSET k 0 1; LREM k 0 2; LPOP k 0; RPOP k 0; LINSERT k BEFORE 2 3; LMOVE k k LEFT LEFT;
        RPOPLPUSH k k; SORT k STORE k""",
    "HSET k a 1": "HSET k a 1; HMSET k a 1; HSETNX k a 2; HINCRBY k a 0; HINCRBYFLOAT k a 0; HDEL k b",
    "SADD k a": "SADD k a; SREM k b; SMOVE k k a; SMOVE k other b; SUNIONSTORE k k; SINTERSTORE k k; SDIFFSTORE k k",
    "ZADD k 1 a": """ZADD k 1 a; ZADD k GT 0 a; ZADD k INCR 0 a; ZINCRBY k 0 a; ZREM k b; ZPOPMIN k 0; ZREMRANGEBYRANK k 1 2;
        ZREMRANGEBYSCORE k 2 3; ZUNIONSTORE k 1 k; ZRANGESTORE k k 0 -1""",
    "GEOADD k 1 1 a": "GEOADD k 1 1 a; GEOSEARCHSTORE k k FROMMEMBER a BYRADIUS 1 km",
    "PFADD k a": "PFADD k; PFADD k a; PFMERGE k; PFMERGE k k",
    "XADD k 1 a 1": "XTRIM k MAXLEN 1; XDEL k 2; XSETID k 1",
}


def signature(exchange):
    """Identifies a kind of difference, so that it is reported once and shrinking does not drift to another one."""

    def kind(reply):
        if is_error(reply):
            return re.sub(r"'.*'| script: .*|\d+", "", reply)
        return reply[0] if isinstance(reply, (str, list)) else "bulk"

    return exchange.name, kind(exchange.redis), kind(exchange.quorate)


def shrink(servers, case, difference):
    """Removes steps while the difference remains: first large blocks, then single steps (delta debugging)."""
    steps, size = case.steps, len(case.steps)
    while size > 1:
        size = (size + 1) // 2
        for start in reversed(range(0, len(steps), size)):
            candidate = steps[:start] + steps[start + size :]
            for found in run_case(servers, Case(case.protocol, candidate)).differences:
                if signature(found) == signature(difference):
                    steps, difference = candidate, found
                    break
    return steps, difference


def replay_command(options, seed):
    variables = [f"{name}='{os.environ[name]}' " for name in ("REDIS_SERVER", "DATA_GROUPS") if name in os.environ]
    return (
        "".join(variables)
        + f"cluster-tests/pytest compat/differential --nodes {options.nodes} --seed {seed} --commands 1"
    )


def report(options, servers, seed, case, difference):
    print(f"\nDIFFERENCE in RESP{case.protocol}; replay with: {replay_command(options, seed)}")
    if not options.no_shrink:
        steps, difference = shrink(servers, case, difference)
        for step in steps:
            for command in step:
                print(f"    {show_command(command)}")
    print(f"  command: {show_command(difference.command)}{' (in a script)' if difference.in_script else ''}")
    print(f"  Redis:   {show_reply(difference.redis)}\n  Quorate: {show_reply(difference.quorate)}", flush=True)


def documented_commands(text):
    names = set()
    for section in text.split("\n## "):
        if section.split("\n")[0] in COVERED_SECTIONS:
            names.update(re.findall(r"^\| `(\w+)`", section, re.MULTILINE))
    return names - NOT_COVERED


def identify(redis):
    info = call(redis.resp, "INFO", "server")
    versions = {
        "valkey_version:9.1.": grammar.VALKEY_9,
        "redis_version:7.0.": grammar.REDIS_7,
        "redis_version:8.8.": grammar.REDIS_8,
    }
    for line, reference in versions.items():
        if line in info:
            return reference
    pytest.fail(f"set REDIS_SERVER to Redis 7.0, Redis 8.8 or Valkey 9.1, instead of:\n{info}")


def start_redis(testbed):
    # SORT ALPHA depends on the locale. Blocking commands time out at Redis's next tick, so ticks are frequent.
    redis = Redis(testbed, "--databases", 1024, "--hz", 500, env={"LC_ALL": "C"}).start()
    with Connection(redis.resp) as connection:
        connection.pipeline_exact([words(f"CONFIG SET {name} {value}") for _, _, name, value in known.REDIS_SETTINGS])
    return redis


def start_nodes(testbed, options):
    # With --reference, a second Redis takes Quorate's place.
    return [start_redis(testbed)] if options.reference else Cluster(testbed, size=options.nodes).start().nodes


def test_known_differences_are_documented():
    assert not list(known.check_documented(DOCUMENT.read_text()))


def test_watched_no_op_writes_match(testbed, options):
    redis = start_redis(testbed)
    servers = Servers(redis.resp, start_nodes(testbed, options)[0].resp, identify(redis))
    differing = []
    for create, writes in NO_OP_WRITES.items():
        for write in writes.split(";"):
            command = [word.encode() for word in shlex.split(write)]
            for difference in run_case(servers, Case(2, [[words(create)], watched(b"k", [command])])).differences:
                differing.append(f"{write.strip()}: Redis {difference.redis}, Quorate {difference.quorate}")
    assert not differing, "\n".join(differing)


def test_replies_and_state_match(testbed, options):
    redis = start_redis(testbed)
    nodes = start_nodes(testbed, options)
    servers = Servers(redis.resp, nodes[0].resp, identify(redis))
    seed = first_seed = random.randrange(10**9) if options.seed is None else options.seed
    print(f"{servers.reference}, seed {seed}", flush=True)
    compared, accepted, succeeded, reported = 0, Counter(), set(), set()
    started = last_progress = time.monotonic()
    while compared < options.commands and len(reported) < options.max_differences:
        case = generate_case(seed, servers.reference)
        try:
            result = run_case(servers, case)
            for difference in result.differences:
                if signature(difference) not in reported:
                    reported.add(signature(difference))
                    report(options, servers, seed, case, difference)
        except OSError as error:
            pytest.fail(f"a server crashed or hangs ({error}); replay with: {replay_command(options, seed)}")
        seed, compared = seed + 1, compared + result.compared
        accepted += result.known
        succeeded.update(name.decode() for name in result.succeeded)
        if time.monotonic() - last_progress > PROGRESS_SECONDS:
            last_progress = time.monotonic()
            print(f"{compared} commands compared", flush=True)

    print(
        f"\n{compared} commands in {seed - first_seed} cases from seed {first_seed}, {time.monotonic() - started:.0f} s"
    )
    print("documented differences:", ", ".join(f"{name} {count}" for name, count in accepted.most_common()) or "none")
    assert not reported, f"{len(reported)} kinds of difference that {DOCUMENT.name} does not list"
    own = grammar.command_names(servers.reference)
    for_other_references = set().union(*map(grammar.command_names, grammar.NEWER_TEMPLATES)) - own
    untested = (documented_commands(DOCUMENT.read_text()) | own) - for_other_references - succeeded
    if compared >= COVERAGE_COMMANDS_MIN:
        assert not untested, f"never succeeded, so grammar.py needs a template for: {' '.join(sorted(untested))}"
    # A panic in a worker fails only one request, which may have been in a part of a case that was not compared.
    for node in nodes:
        assert not re.findall(r".*panicked.*(?:\n.*){0,3}", node.output())
