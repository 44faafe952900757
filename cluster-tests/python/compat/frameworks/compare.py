"""Compares the test outcomes that `outcomes.py` recorded on Redis and on Quorate.

`check` fails if a test passed on Redis but not on Quorate, unless a rule in expected-failures.tsv allows that. It
also fails if a rule there or in skipped.tsv no longer matches any test. Rules for all suites are only checked if
`*` is among its `names`, which states that every suite was run.
"""

import json
import re
from pathlib import Path
from typing import NamedTuple


class Rule(NamedTuple):
    """A line of skipped.tsv or expected-failures.tsv."""

    suite: str
    pattern: str
    reason: str

    def matches(self, suite, text):
        return self.suite in (suite, "*") and re.search(self.pattern, text, re.MULTILINE) is not None


def read_rules(file):
    text = (Path(__file__).parent / file).read_text()
    return [Rule(*line.split("\t")) for line in text.splitlines() if line and not line.startswith("#")]


EXPECTED_FAILURES, SKIPPED = read_rules("expected-failures.tsv"), read_rules("skipped.tsv")


class Suite:
    """The outcomes of a suite's tests, and the rules that matched them."""

    def __init__(self, directory, name):
        # `lines` are the rules that matched. `failed` has a message for each test whose failure no rule
        # allows.
        self.name, self.lines, self.expected_failures, self.failed = name, set(), 0, {}
        redis, quorate = (self.read(Path(directory) / server / f"{name}.outcomes") for server in ("redis", "quorate"))
        for test in redis:
            self.lines |= {line for line in SKIPPED if line.matches(name, test)}
        self.passed = [test for test, record in redis.items() if record["outcome"] == "passed"]
        for test in self.passed:
            self.check(test, quorate.get(test, {"outcome": "not run", "failure": ""}))

    @staticmethod
    def read(file):
        records = map(json.loads, file.read_text().splitlines()) if file.exists() else []
        return {record["name"]: record for record in records}

    def check(self, test, record):
        if record["outcome"] == "passed":
            return
        if lines := {line for line in EXPECTED_FAILURES if line.matches(self.name, f"{test}\n{record['failure']}")}:
            self.expected_failures += 1
            self.lines |= lines
        else:
            end = "".join(f"\n    {line}" for line in record["failure"].splitlines()[-5:])
            self.failed[test] = f"{self.name}: passed on Redis, {record['outcome']} on Quorate: {test}{end}"

    def row(self):
        passed = len(self.passed)
        return f"{self.name:<14}{passed:>17}{passed - self.expected_failures - len(self.failed):>19}{self.expected_failures:>9}"


def check(directory, *names):
    suites = [Suite(directory, name) for name in names if name != "*"]
    problems = [problem for suite in suites for problem in suite.failed.values()]
    problems += [f"{suite.name}: no test passed on Redis" for suite in suites if not suite.passed]
    needed = {line for suite in suites for line in suite.lines}
    for line in EXPECTED_FAILURES + SKIPPED:
        if line.suite in names and line not in needed:
            problems.append(f"this line is no longer needed: {' | '.join(line)}")
    print("", f"{'suite':<14}{'passed on Redis':>17}{'passed on Quorate':>19}{'xfail':>9}", sep="\n")
    print(*(suite.row() for suite in suites), sep="\n")
    assert not problems, "\n".join(problems)
