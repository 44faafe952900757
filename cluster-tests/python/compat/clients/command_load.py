"""A load with all kinds of commands, because a change to `apply` can be in any of them.

Most commands come from the templates of the differential test. Their replies are not compared with anything: their
purpose is to make the replicas differ if two binaries apply them differently.
"""

import asyncio
import itertools

from compat.differential import grammar
from compat.differential.generate import CALL_SCRIPTS, RESERVED_KEYS, Generator, is_repeatable, words
from compat.packages.harness import until
from support.resp import Connection, ReplyError, is_error

KEYS = sorted({grammar.encode(key) for key in grammar.ANY_KEY} | RESERVED_KEYS)
# The generic commands come last, because they need keys of every type, and change the types of the keys.
FAMILIES = sorted(grammar.families(grammar.REDIS_8).items(), key=lambda family: family[0] == "generic")
TEMPLATES = [template for _, templates in FAMILIES for template in templates]
# This share of the commands runs in a transaction, and the same share in a script.
NESTED_PROBABILITY = 0.1
# Random commands are often invalid. Any other error means that the cluster could not execute the command.
EXPECTED_ERRORS = ("-ERR", "-WRONGTYPE", "-NOGROUP", "-BUSYGROUP", "-BUSYKEY", "-INVALIDOBJ", "-EXECABORT", "-NOTBUSY")
RECONNECT_SECONDS = 0.1

# The templates have neither Quorate's own commands, nor TTLs that end during a test. `#` becomes a unique number.
OTHER_COMMANDS = """
    SET brief# a PX 1; HSET fields# a 1 b 2; HPEXPIRE fields# 1 FIELDS 1 a
    LOCK.ACQUIRE kept# ann 3600000; LOCK.ACQUIRE kept# bob 3600000 WAIT 1; LOCK.ACQUIRE kept# ann 7200000
    LOCK.ACQUIRE released# ann 3600000; LOCK.RELEASE released# bob; LOCK.RELEASE released# ann
    CACHE.SET valid# a PX 3600000 TAGS 1 t; CACHE.SET invalid# a TAGS 2 t t#; CACHE.INVALIDATE TAG t#
    CACHE.GET leased# FILL 60000; CACHE.GET filled# FILL 60000; SET filled# a; CACHE.ABSENT absent# PX 3600000
    CACHE.ONCE once# INCR counter#; CACHE.ONCE once# INCR counter#
""".strip().splitlines()


class Commands:
    """Generates steps, which are lists of commands. Any `CYCLE` consecutive steps use every template."""

    CYCLE = 1 + len(OTHER_COMMANDS) + len(TEMPLATES)

    def __init__(self, seed):
        self.generator = Generator(seed, grammar.REDIS_8)
        self.numbers = itertools.count(seed * 10**9)

    def cycle(self):
        # Otherwise more and more keys would have the wrong type for their commands.
        yield [[b"DEL", *KEYS], self.generator.large_value()]
        for line in OTHER_COMMANDS:
            yield [words(command) for command in line.replace("#", str(next(self.numbers))).split(";")]
        for template in TEMPLATES:
            yield self.step(template)

    def step(self, template):
        # The filter excludes the commands that would block forever or allocate too much memory.
        candidates = (template.generate(self.generator.values) for _ in itertools.count())
        command = next(command for command in candidates if is_repeatable(command) and command[0] != b"SELECT")

        # A later command soon overwrites a key, and with it the difference between the replicas. Each replica therefore
        # copies its own value to a key that stays. The hash tag keeps the copy in the same group.
        keys = [key for key in KEYS if key in command]
        copies = [[b"COPY", key, b"{%s}%d" % (key, next(self.numbers))] for key in keys]

        dice = self.generator.random.random()
        if dice < NESTED_PROBABILITY:
            return [[b"MULTI"], command, [b"EXEC"], *copies]
        if dice < 2 * NESTED_PROBABILITY:
            return [[b"EVAL", CALL_SCRIPTS[0], b"0", *command], *copies]
        return [command, *copies]


def connect(node, database):
    connection = Connection(node.resp)
    connection.call("SELECT", database)
    return connection


def execute(connection, step):
    for command, reply in zip(step, connection.pipeline_exact(step)):
        # Quorate's own commands, whose names have a dot, are never random.
        if is_error(reply) and (b"." in command[0] or not reply.startswith(EXPECTED_ERRORS)):
            raise ReplyError(f"{command!s:.200}: {reply}")


class Worker:
    """Sends commands to one node. It never fails over, so that its progress shows that this node can execute them all."""

    def __init__(self, node, database):
        self.node = node
        self.database = database
        self.commands = Commands(seed=database)
        self.completed = 0
        self.last_error = None
        self.task = asyncio.create_task(self.keep_working())

    async def keep_working(self):
        steps = (step for _ in itertools.count() for step in self.commands.cycle())
        step = next(steps)
        while True:
            try:
                with await asyncio.to_thread(connect, self.node, self.database) as connection:
                    while True:
                        await asyncio.to_thread(execute, connection, step)
                        self.completed += 1
                        step = next(steps)
            except (OSError, ReplyError) as error:
                # The node restarts. The same step follows, so a command that always fails stops the progress.
                self.last_error = error
                await asyncio.sleep(RECONNECT_SECONDS)

    async def complete_cycle(self):
        """Returns when the worker has used every template again."""

        def has_completed(count):
            if self.task.done():
                self.task.result()
            return self.completed >= count

        # The first step may have been sent before this call. Each step has a timeout of its own.
        try:
            for count in range(self.completed + 1, self.completed + Commands.CYCLE + 2):
                await until(lambda: has_completed(count), f"{self.node.name} to execute another command")
        except AssertionError as error:
            error.add_note(f"last error: {self.last_error}")
            raise
