"""Runs a case, which is a generated sequence of commands, on Quorate and on the reference server (Redis or Valkey).

It compares the replies, also those inside transactions and scripts, and then the final contents of both servers. A
difference is accepted only if known.py or versions.py describes it. test_differential.py calls `run_case`.

A reply keeps its RESP type: a bulk string is `bytes`, an aggregate is a list that begins with its type character
(`["*", b"a"]`), and any other reply is its line (`":1"`, `"+OK"`, `"-ERR ..."`).
"""

import time
from collections import Counter
from dataclasses import dataclass, field

from compat.differential.generate import BATCH_SCRIPT, CALL_SCRIPTS, FUNCTION_NAMES, SCRIPT_LIBRARY, words
from compat.differential.grammar import REDIS_8, VALKEY_9
from compat.differential.known import KNOWN
from compat.differential.versions import VERSION_DIFFERENCES
from support.resp import Connection, encode, is_error

# The generator selects no other database.
DATABASES = (b"0", b"1")
# Quorate converts between the wall clock and group time (a group's replicated clock), which may shift a
# time by this much.
CLOCK_TOLERANCE_MS = 1000
FUNCTION_NOT_FOUND = "-ERR Function not found"
SCRIPT_OF_FUNCTION = {name: script for script, name in FUNCTION_NAMES.items()}
READ_VALUE = {
    "+string": "GET",
    "+hash": "HGETALL",
    "+list": "LRANGE 0 -1",
    "+set": "SMEMBERS",
    "+zset": "ZRANGE 0 -1 WITHSCORES",
    "+stream": "XINFO FULL COUNT 0",
}


@dataclass
class Exchange:
    """A command and the replies of both servers."""

    command: list
    redis: object
    quorate: object
    in_script: bool
    # An upper limit for the time between the executions of any two commands of the case.
    elapsed_ms: int
    previous: "Exchange"

    @property
    def name(self):
        return self.command[0].decode("latin-1").upper()

    @property
    def upper(self):
        return [argument.upper() for argument in self.command]


@dataclass
class Result:
    # The exchanges whose replies differ in a way that is not known.
    differences: list = field(default_factory=list)
    # The number of generated commands that were compared.
    compared: int = 0
    # How often each known difference was accepted.
    known: Counter = field(default_factory=Counter)
    # The names of the commands that returned something other than an error.
    succeeded: set = field(default_factory=set)


def script_of(command):
    """Returns the script that a command runs, directly or as a function of `SCRIPT_LIBRARY`."""
    if len(command) > 2 and command[0] in (b"EVAL", b"EVAL_RO"):
        return command[1]
    if len(command) > 2 and command[0] in (b"FCALL", b"FCALL_RO"):
        return SCRIPT_OF_FUNCTION.get(command[1].removesuffix(b"_ro"))


@dataclass
class Servers:
    """The ports of both servers, and the version of the reference."""

    redis: int
    quorate: int
    reference: str


def run_case(servers, case):
    commands = [command for step in case.steps for command in step]
    setup = [
        [b"FLUSHALL"],
        words("FUNCTION FLUSH"),
        [b"FUNCTION", b"LOAD", SCRIPT_LIBRARY],
        [b"HELLO", b"%d" % case.protocol],
    ]
    with Connection(servers.redis) as redis, Connection(servers.quorate) as quorate:
        comparison = Comparison([redis, quorate], servers.reference)
        for replies in comparison.execute(setup):
            if any(is_error(reply) for reply in replies):
                raise ConnectionError(f"cannot start a case: {replies}")
        comparison.run(commands)
        # The commands that compare the final contents do not count as generated ones.
        compared = comparison.result.compared
        comparison.compare_state()
        comparison.result.compared = compared
        return comparison.result


class Comparison:
    def __init__(self, connections, reference):
        self.connections = connections
        self.reference = reference
        self.result = Result()
        self.started = time.monotonic()
        self.elapsed_ms = 0
        # The commands of the open transaction.
        self.queued = []
        self.previous = None
        self.has_diverged = False

    def execute(self, commands):
        """Lets both servers work at the same time, and returns the replies of each."""
        redis, quorate = self.connections
        quorate.send(b"".join(encode(*command) for command in commands))
        if self.reference == VALKEY_9:
            # Valkey 9.1.0 sometimes stops replying in the middle of these pipelines.
            expected = [redis.pipeline_exact([command])[0] for command in commands]
        else:
            expected = redis.pipeline_exact(commands)
        return expected, [quorate.read_exact() for _ in commands]

    def run(self, commands):
        """Executes and compares commands. Returns Redis's replies, or nothing if the data may differ by now."""
        if self.has_diverged:
            return []
        redis, quorate = self.execute(commands)
        self.elapsed_ms = int((time.monotonic() - self.started) * 1000) + CLOCK_TOLERANCE_MS
        for command, *replies in zip(commands, redis, quorate):
            self.result.compared += 1
            self.compare(command, *replies, in_script=False)
            if replies[0] == "+QUEUED":
                self.queued.append(command)
            elif command[0] in (b"EXEC", b"DISCARD"):
                self.queued = []
            if self.has_diverged:
                return []
        return redis

    def compare_state(self):
        # Shrinking may have removed the end of a transaction.
        self.run([[b"DISCARD"]])
        for database in DATABASES:
            listing = self.run([[b"SELECT", database], words("KEYS *")])
            keys = sorted(listing[1][1:]) if listing else []
            reads = []
            for key, kind in zip(keys, self.run([[b"TYPE", key] for key in keys])):
                name, *arguments = words("PFCOUNT" if key.startswith(b"hll") else READ_VALUE[kind])
                reads += [[name, *([b"STREAM"] if name == b"XINFO" else []), key, *arguments], [b"PTTL", key]]
            hashes = [(read[1], reply) for read, reply in zip(reads, self.run(reads)) if read[0] == b"HGETALL"]
            if self.reference == REDIS_8:
                self.run([[b"HPTTL", key, b"FIELDS", b"%d" % (len(reply) // 2), *reply[1::2]] for key, reply in hashes])
        self.run([words("FUNCTION LIST WITHCODE")])

    def compare(self, command, redis, quorate, in_script):
        if redis != "+QUEUED" or quorate != "+QUEUED":
            if script_of(command) in CALL_SCRIPTS and redis != FUNCTION_NOT_FOUND:
                self.result.succeeded.add(command[0])
                # The script's ARGV is a command. It follows the name, the script, the number of keys and
                # the keys.
                return self.compare(command[3 + int(command[2]) :], redis, quorate, in_script=True)
            nested = self.nested_commands(command)
            if nested and all(isinstance(reply, list) and len(reply) == len(nested) + 1 for reply in (redis, quorate)):
                self.result.succeeded.add(command[0])
                for inner, *replies in zip(nested, redis[1:], quorate[1:]):
                    if not self.has_diverged:
                        self.compare(inner, *replies, in_script=command[0] != b"EXEC")
                return
            if not is_error(redis):
                self.result.succeeded.add(command[0])
        exchange = Exchange(command, redis, quorate, in_script, self.elapsed_ms, self.previous)
        if redis != quorate and not self.is_known(exchange):
            self.result.differences.append(exchange)
            # Two errors changed nothing, so the rest of the case can still show other differences.
            self.has_diverged = not (is_error(redis) and is_error(quorate) and not self.queued)
        self.previous = exchange

    def nested_commands(self, command):
        if command == [b"EXEC"]:
            return self.queued
        if script_of(command) != BATCH_SCRIPT:
            return []
        commands, at = [], 3 + int(command[2])
        while at < len(command):
            end = at + 1 + int(command[at])
            commands.append(command[at + 1 : end])
            at = end
        return commands

    def is_known(self, exchange):
        remaining, applied = Exchange(**vars(exchange)), []
        for entry in VERSION_DIFFERENCES[self.reference] + KNOWN:
            if entry.commands and exchange.name not in entry.commands:
                continue
            replies = entry.remove(remaining)
            if replies is None or replies == (remaining.redis, remaining.quorate):
                continue
            applied.append(entry)
            remaining.redis, remaining.quorate = replies
            if remaining.redis == remaining.quorate:
                self.result.known.update(entry.remove.__name__ for entry in applied)
                self.has_diverged = any(entry.ends_case for entry in applied)
                return True
        return False
