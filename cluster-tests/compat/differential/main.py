"""Runs random cases on a reference server and on Quorate, shrinks those that differ, and prints how to replay them."""

import argparse
import os
import random
import re
import sys
import time
from collections import Counter
from pathlib import Path

import grammar
import known
from compare import run_case
from generate import Case, generate_case, words
from resp import Connection, execute, is_error, show_command, show_reply

DOCUMENT = Path(__file__).resolve().parents[3] / "docs" / "reference" / "redis-compatibility.md"
# Every command in these sections of the document must succeed at least once in a run of this many commands.
COVERED_SECTIONS = "Bitmap Generic Geo Hash Hyperloglog List Set Sorted-set Stream String Transactions".split()
COVERAGE_COMMANDS_MIN = 50_000
# These report replicas and syncs, and the Redis under test has neither.
NOT_COVERED = {"WAIT", "WAITAOF"}
PROGRESS_SECONDS = 30


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--redis", type=int, required=True, help="port of a Redis 7.0, Redis 8.8 or Valkey 9.1 (all its data is deleted)")
    parser.add_argument("--quorate", type=int, required=True, help="port of a Quorate node (all its data is deleted)")
    parser.add_argument("--commands", type=int, default=100_000, help="commands to compare (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="seed of the first case (default: random)")
    parser.add_argument("--max-differences", type=int, default=10, help="stop after this many (default: %(default)s)")
    parser.add_argument("--no-shrink", action="store_true", help="print only the command whose replies differ")
    return parser.parse_args()


def signature(exchange):
    """Identifies a kind of difference, so that it is reported once and shrinking does not drift to another one."""

    def kind(reply):
        if is_error(reply):
            return re.sub(r"'.*'| script: .*|\d+", "", reply)
        return reply[0] if isinstance(reply, (str, list)) else "bulk"

    return exchange.name, kind(exchange.redis), kind(exchange.quorate)


def shrink(options, case, difference):
    """Removes steps while the difference remains: first large blocks, then single steps (delta debugging)."""
    steps, size = case.steps, len(case.steps)
    while size > 1:
        size = (size + 1) // 2
        for start in reversed(range(0, len(steps), size)):
            candidate = steps[:start] + steps[start + size :]
            for found in run_case(options, Case(case.protocol, candidate)).differences:
                if signature(found) == signature(difference):
                    steps, difference = candidate, found
                    break
    return steps, difference


def replay_command(seed):
    variables = [f"{name}='{os.environ[name]}' " for name in ("REDIS_SERVER", "QUORATE_NODES", "DATA_GROUPS") if name in os.environ]
    return "".join(variables) + f"cluster-tests/compat/differential/run --seed {seed} --commands 1"


def report(options, seed, case, difference):
    print(f"\nDIFFERENCE in RESP{case.protocol}; replay with: {replay_command(seed)}")
    if not options.no_shrink:
        steps, difference = shrink(options, case, difference)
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
    [[info]] = execute([redis], [words("INFO server")])
    if b"valkey_version:" in info:
        return grammar.VALKEY_9
    return grammar.REDIS_7 if b"redis_version:7.0." in info else grammar.REDIS_8


def main():
    options, document = parse_options(), DOCUMENT.read_text()
    failures = [f"{DOCUMENT.name}: {problem}" for problem in known.check_documented(document)]
    with Connection("Redis", options.redis) as redis:
        execute([redis], [words(f"CONFIG SET {name} {value}") for _, _, name, value in known.REDIS_SETTINGS])
        options.reference = identify(redis)

    print(f"{options.reference}, seed {options.seed}", flush=True)
    seed, compared, accepted, succeeded, reported = options.seed, 0, Counter(), set(), set()
    started = last_progress = time.monotonic()
    while compared < options.commands and len(reported) < options.max_differences:
        case = generate_case(seed, options.reference)
        try:
            result = run_case(options, case)
            for difference in result.differences:
                if signature(difference) not in reported:
                    reported.add(signature(difference))
                    report(options, seed, case, difference)
        except OSError as error:
            sys.exit(f"FAILED: a server crashed or hangs ({error}); replay with: {replay_command(seed)}")
        seed, compared = seed + 1, compared + result.compared
        accepted += result.known
        succeeded.update(name.decode() for name in result.succeeded)
        if time.monotonic() - last_progress > PROGRESS_SECONDS:
            last_progress = time.monotonic()
            print(f"{compared} commands compared", flush=True)

    print(f"\n{compared} commands in {seed - options.seed} cases from seed {options.seed}, {time.monotonic() - started:.0f} s")
    print("documented differences:", ", ".join(f"{name} {count}" for name, count in accepted.most_common()) or "none")
    if reported:
        failures.append(f"{len(reported)} kinds of difference that {DOCUMENT.name} does not list")
    own = grammar.command_names(options.reference)
    for_other_references = set().union(*map(grammar.command_names, grammar.NEWER_TEMPLATES)) - own
    untested = (documented_commands(document) | own) - for_other_references - succeeded
    if untested and compared >= COVERAGE_COMMANDS_MIN:
        failures.append(f"never succeeded, so grammar.py needs a template for: {' '.join(sorted(untested))}")
    if failures:
        sys.exit("\n".join(f"FAILED: {failure}" for failure in failures))
    print("no other differences")


if __name__ == "__main__":
    main()
