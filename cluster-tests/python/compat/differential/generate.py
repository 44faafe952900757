"""Generates the cases of the differential test, which sends the same commands to Quorate and to Redis or Valkey.

A case is a protocol version and a list of steps, and is generated from a seed and the templates in grammar.py. A step
is a list of commands that depend on each other. When a case fails, the test shrinks it by removing whole steps.
"""

import random
from dataclasses import dataclass

from compat.differential import grammar
from compat.differential.grammar import encode

STEPS_PER_CASE = 200
MUTATION_PROBABILITY = 0.12

# Each of these scripts executes the command in its ARGV and returns the reply.
CALL_SCRIPTS = [
    b"return redis.call(unpack(ARGV))",
    b"return redis.pcall(unpack(ARGV))",
    b"redis.setresp(3) return redis.pcall(unpack(ARGV))",
]
# Executes several commands, each preceded in ARGV by its length, and returns all replies.
BATCH_SCRIPT = (
    b"local replies, i = {}, 1 while i <= #ARGV do local n = tonumber(ARGV[i]) "
    b"replies[#replies + 1] = redis.pcall(unpack(ARGV, i + 1, i + n)) i = i + n + 1 end return replies"
)
# The same scripts as functions, each also with the suffix `_ro` and the flag `no-writes`. Every case starts with this library.
FUNCTION_NAMES = dict(zip([*CALL_SCRIPTS, BATCH_SCRIPT], [b"call", b"pcall", b"pcall3", b"batch"]))
SCRIPT_LIBRARY = b"#!lua name=scripts\n" + b" ".join(
    b"redis.register_function{function_name='%s', callback=function(KEYS, ARGV) %s end, flags={%s}}"
    % (name + suffix, script, flags)
    for script, name in FUNCTION_NAMES.items()
    for suffix, flags in [(b"", b""), (b"_ro", b"'no-writes'")]
)
# DUMP payloads differ between the servers, but restoring them must give the same value.
COPY_SCRIPT = b"local v = redis.call('dump', KEYS[1]) return v and redis.call('restore', KEYS[2], 0, v, 'replace')"
# Cursors differ between the servers, but a full iteration must return the same elements.
SCAN_SCRIPT = (
    b"local seen, cursor = {}, '0' repeat local page = redis.call(ARGV[1], KEYS[1], cursor, 'count', ARGV[2]) "
    b"cursor = page[1] for i = 1, #page[2], ARGV[3] do seen[page[2][i]] = true end until cursor == '0' "
    b"local all = {} for name in pairs(seen) do all[#all + 1] = name end table.sort(all) return all"
)
LUA_VALUES = """nil; true; false; 3.99; -3.99; 2^53; 2^63; -1e30; 0/0; 'text'; {}; {1, nil, 3}; {1, {2, {'x'}}, false}; {ok='fine'};
    {err='MY failure'}; {err='failure'}; {double=1.5}; {map={a=1}}; {set={a=true}}; redis.status_reply('A'); redis.error_reply('B c');
    redis.error_reply('oops'); redis.sha1hex(ARGV[1]); tonumber(ARGV[1]); #KEYS; cjson.encode(ARGV); redis.call('echo', 0.1);
    redis.call('echo', 1e15); redis.call('echo', 2^53); redis.pcall(); redis.pcall('echo', {}); redis.pcall('nosuch');
    type(redis.call('get', 'absent')); redis.call('type', KEYS[1]).ok""".split(";")

# The command that lists everything from which a command picks at random.
LISTINGS = {b"SPOP": b"SMEMBERS", b"SRANDMEMBER": b"SMEMBERS", b"HRANDFIELD": b"HGETALL", b"ZRANDMEMBER": b"ZRANGE"}
# Commands about all keys, whose unordered replies are compared only outside transactions and scripts.
KEYSPACE_COMMANDS = {b"KEYS", b"SCAN", b"RANDOMKEY"}
BLOCKING_COMMANDS = {b"BLPOP", b"BRPOP", b"BZPOPMIN", b"BZPOPMAX", b"BLMOVE", b"BRPOPLPUSH", b"BLMPOP", b"BZMPOP"}
RESERVED_KEYS = {encode(key) for key in grammar.LEX_KEYS + grammar.GEO_KEYS + grammar.HLL_KEYS}


@dataclass
class Case:
    # The version of RESP: 2 or 3.
    protocol: int
    steps: list


def words(text):
    return [encode(word) for word in text.split()]


def watched(key, commands):
    """Watches a key, runs the commands, and tests whether a transaction aborts. The DUMPs show what changed."""
    check = [[b"DUMP", key], [b"MULTI"], words("SET scratch 1"), words("DEL scratch"), [b"EXEC"]]
    # EXISTS makes Redis delete the key first if it has expired.
    return [[b"EXISTS", key], [b"WATCH", key], [b"DUMP", key], *commands, *check]


def generate_case(seed, reference):
    generator = Generator(seed, reference)
    steps = [[words("SET fixed-string text"), words("RPUSH fixed-list a")]]
    while len(steps) < STEPS_PER_CASE:
        steps += generator.steps()
    return Case(generator.random.choice([2, 3]), steps)


class Generator:
    def __init__(self, seed, reference):
        self.random = random.Random(seed)
        self.reference = reference
        self.values = grammar.Values(self.random)
        available = grammar.families(reference)
        # A case concentrates on a few families, so that their values get a long history (swarm testing).
        families = self.random.sample(sorted(available), self.random.choice([1, 1, 2, 3, len(available)]))
        self.templates = [template for family in families for template in available[family]]
        self.templates += self.random.sample(available["generic"], 3)
        if "generic" in families:
            # Generic commands need keys of every type. The first template of a family usually creates one.
            self.templates += [templates[0] for templates in available.values()] * 3

    def steps(self):
        dice = self.random.random()
        if dice < 0.03:
            return self.transaction()
        if dice < 0.04:
            return [self.watch()]
        if dice < 0.11:
            return [self.script()]
        if dice < 0.12:
            return [self.special()]
        return [self.step(is_nested=False)]

    def step(self, is_nested):
        """Returns one random command, surrounded by those that are needed to check its reply."""
        while True:
            template = self.random.choice(self.templates)
            command = template.generate(self.values)
            # The members of `lex` must keep equal scores, or lexicographical ranges are unspecified.
            if self.random.random() < MUTATION_PROBABILITY and command[:2] != [b"ZADD", b"lex"]:
                self.mutate(command, template.keywords)
            if is_repeatable(command) and not (is_nested and command[0] in KEYSPACE_COMMANDS | {b"FUNCTION"}):
                return (consumers_of(command) if self.reference != grammar.REDIS_7 else []) + with_context(command)

    def mutate(self, command, keywords):
        """Damages the arguments, but not the name."""
        at, other = self.random.randint(1, len(command)), self.random.randint(1, len(command))
        word = encode(self.random.choice(self.random.choice([keywords or ["x"], grammar.EDGE_ARGUMENTS])))
        mutation = self.random.choice(["delete", "truncate", "insert", "append", "replace", "repeat", "move", "lower"])
        if mutation == "delete":
            del command[at : at + 1]
        elif mutation == "truncate":
            del command[at:]
        elif mutation == "insert":
            command.insert(at, word)
        elif mutation == "append":
            command.append(word)
        elif mutation == "replace":
            command[at : at + 1] = [word]
        elif mutation == "repeat":
            command[at:at] = command[at : at + self.random.randint(1, 3)]
        elif mutation == "move":
            command[other:] = command[other + 2 :] + command[other : other + 2]
        else:
            command[1:] = [
                argument.lower() if argument.decode("latin-1") in keywords else argument for argument in command[1:]
            ]

    def transaction(self):
        steps = [[[b"MULTI"]]]
        for _ in range(self.random.randint(0, 5)):
            dice = self.random.random()
            if dice < 0.04:
                invalid = [
                    "MULTI",
                    "WATCH s1",
                    "UNWATCH",
                    "NOSUCH a",
                    "CLIENT SETNAME",
                    "CONFIG GET",
                    "SCRIPT NOSUCH",
                    "EXEC x",
                ]
                steps.append([words(self.random.choice(invalid))])
            else:
                steps.append(self.script() if dice < 0.12 else self.step(is_nested=True))
        return steps + [[[self.random.choice([b"EXEC"] * 9 + [b"DISCARD"])]]]

    def watch(self):
        step = self.step(is_nested=False)
        keys = [argument for command in step for argument in command if argument.decode("latin-1") in grammar.ANY_KEY]
        key = self.random.choice(keys or [b"s1"])
        unwatch = [[b"UNWATCH"]] if self.random.random() < 0.1 else []
        return watched(key, step + unwatch)

    def script(self):
        name = self.random.choice([b"EVAL"] * 9 + [b"EVAL_RO"] + [b"FCALL"] * 3 + [b"FCALL_RO"])
        keys = [encode(self.values.key()) for _ in range(self.random.randint(0, 2))]
        commands = self.step(is_nested=True)
        if len(commands) == 1 and self.random.random() < 0.6:
            return call(name, self.random.choice(CALL_SCRIPTS), keys, commands[0])
        for _ in range(self.random.randint(0, 3)):
            commands += self.step(is_nested=True)
        arguments = [argument for command in commands for argument in [encode(len(command)), *command]]
        return call(name, BATCH_SCRIPT, keys, arguments)

    def special(self):
        values, choice = self.values, self.random.choice
        kind = choice(["large", "copy", "copy", "scan", "lua", "lua", "auto-id", "flush", "client"])
        if kind == "large":
            return [self.large_value()]
        if kind == "copy":
            return [[b"EVAL", COPY_SCRIPT, b"2", encode(values.key()), encode(values.key())]]
        if kind == "scan":
            name, key, stride = choice(
                [("hscan", values.hash(), 2), ("sscan", values.set(), 1), ("zscan", values.zset(), 2)]
            )
            return [[b"EVAL", SCAN_SCRIPT, *words(f"1 {key} {name} {choice([1, 7, 100])} {stride}")]]
        if kind == "lua":
            script = encode("return " + choice(LUA_VALUES).strip())
            return [[b"EVAL", script, encode(choice([1, 1, 1, 1, 1, 3, -1, "x"])), b"s1", encode(values.integer())]]
        if kind == "client":
            # No client has this ID. A valid WAITAOF is not comparable, because the reference has no AOF and no replicas.
            commands = [f"CLIENT UNBLOCK {choice([2**62, 'x', ''])} {choice(['', 'TIMEOUT', 'ERROR', 'x'])}"]
            if self.reference != grammar.REDIS_7:
                commands.append("WAITAOF " + choice(["0 0", "x 0 0", "2 0 0", "0 -1 0", "0 0 x", "0 0 -1"]))
            return [words(choice(commands))]
        if kind == "auto-id":
            return [words(f"XADD x2 {grammar.FUTURE_MS} a 1"), words("XADD x2 * a 2")]
        return [words(choice(["FLUSHDB", "FLUSHDB SYNC", "FLUSHALL ASYNC", "FLUSHDB x", "EXEC", "DISCARD"]))]

    def large_value(self):
        """Adds enough elements to cross the sizes at which either server changes the representation of a value."""
        values = self.values
        numbers = self.random.sample(range(2000), self.random.choice([130, 600]))
        start, element = self.random.choice(
            [
                (f"RPUSH {values.list()}", "{0}"),
                (f"SADD {values.set()}", "{0}"),
                (f"HSET {values.hash()}", "f{0} {0}"),
                (f"ZADD {values.zset()}", "{1} m{0}"),
                (f"PFADD {values.hll()}", "{0} a{0} b{0} c{0}"),
            ]
        )
        return words(" ".join([start] + [element.format(number, number % 7) for number in numbers]))


def call(name, script, keys, arguments):
    """Runs a script with EVAL, or its function in `SCRIPT_LIBRARY` with FCALL."""
    target = script if name.startswith(b"EVAL") else FUNCTION_NAMES[script] + name[5:].lower()
    return [[name, target, encode(len(keys)), *keys, *arguments]]


def with_context(command):
    """Surrounds a command whose reply is random or unordered with the commands that known.py needs to judge it."""
    name, key = command[0], command[1:2]
    if name == b"RANDOMKEY":
        return [words("KEYS *"), command]
    if name in (b"SORT", b"SORT_RO") and key:
        # Redis 7.0's SORT fails if an earlier command left ERANGE in errno. Parsing a score resets it.
        # The first SORT of a small sorted set converts it, and a subnormal score then sets ERANGE, so convert it earlier.
        convert = [b"SORT_RO", *key, *words("BY nosort LIMIT 0 0")]
        return [convert, words("ZADD never-created XX 1 a"), [b"TYPE", *key], command]
    if name == b"SPOP" and key:
        # The servers remove different members, so they do it in a copy.
        copy = [[b"COPY", *key, b"scratch"], words("SMEMBERS scratch")]
        return [*copy, [name, b"scratch", *command[2:]], words("SCARD scratch"), words("DEL scratch")]
    if name in LISTINGS and key:
        return [[LISTINGS[name], *key, *(words("0 -1 WITHSCORES") if name == b"ZRANDMEMBER" else [])], command]
    return [command]


def consumers_of(command):
    """Returns commands that create the consumer of a command. Since Redis 7.2 it exists even if it has received nothing."""
    upper = [argument.upper() for argument in command]
    if command[0] == b"XREADGROUP":
        names = [command[at + 1 : at + 3] for at in range(len(command) - 2) if upper[at] == b"GROUP"]
        streams = [argument for argument in command[1:] if argument.decode("latin-1") in grammar.ANY_KEY]
        return [[b"XGROUP", b"CREATECONSUMER", stream, *name] for name in names for stream in streams]
    return [[b"XGROUP", b"CREATECONSUMER", *command[1:4]]] if command[0] in (b"XCLAIM", b"XAUTOCLAIM") else []


def number(argument):
    try:
        return float(argument)
    except ValueError:
        return float("nan")


def is_repeatable(command):
    """Returns whether two runs of Redis itself would agree on this command, and finish it quickly."""
    name, upper = command[0], [argument.upper() for argument in command]

    def after(*keywords):
        return [command[at + 1] for at in range(1, len(command) - 1) if upper[at] in keywords]

    def any_between(low, arguments, high):
        return any(low < number(argument) < high for argument in arguments)

    if name in (b"SET", b"GETEX", b"MSETEX", b"HSETEX", b"HGETEX"):
        # A TTL below 10**6 could end during the test, here and below.
        return not any_between(0, after(b"EX", b"PX"), 10**6)
    if name == b"RESTORE" and command[2:3] == [encode(grammar.I64_MAX)]:
        # Redis overflows a signed integer when it adds the time, which is undefined in C.
        return False
    if name in (b"SETEX", b"PSETEX", b"RESTORE"):
        return not any_between(0, command[2:3], 10**6)
    if name.startswith(b"H") and b"EXPIRE" in name and b"FIELDS" in upper[2:3]:
        return name.endswith(b"TIME")
    if b"EXPIRE" in name:
        # The edge values are the only TTLs that occur twice, and then GT and LT depend on the time.
        is_compared = b"GT" in upper or b"LT" in upper
        is_edge = any(number(argument) > 0 and not argument.endswith(b"000") for argument in command[2:3])
        return not any_between(0, command[2:3], 10**6) and not (is_compared and is_edge)
    if name in BLOCKING_COMMANDS:
        timeouts = command[1:2] if name.endswith(b"MPOP") else command[-1:]
        # Only the generator's own short timeout, or an invalid one, is sure to return quickly.
        return not any(argument != b"0.002" and 0 <= number(argument) <= float("inf") for argument in timeouts)
    if name in (b"XREAD", b"XREADGROUP"):
        return not any(argument != b"1" and number(argument) >= 0 for argument in after(b"BLOCK"))
    if name in (b"XCLAIM", b"XAUTOCLAIM", b"XPENDING"):
        idle = after(b"IDLE") if name == b"XPENDING" else command[4:5]
        is_timed = any(number(argument) > 0 and number(argument) != grammar.LONG_IDLE_MS for argument in idle)
        # Redis allocates memory for COUNT entries.
        return not is_timed and not any_between(10**6, after(b"COUNT"), 2**60)
    if name in (b"SETBIT", b"BITFIELD"):
        # Redis overflows a signed integer when it saturates a value near -2^63.
        overflows = b"SAT" in upper and any(number(argument) < -(2**62) for argument in command[2:])
        return not overflows and not any_between(10**6, command[2:], 2**32)
    if name in LISTINGS:
        return not any(number(argument) < -1000 and argument != encode(-(2**63)) for argument in command[2:3])
    if name in (b"SELECT", b"MOVE", b"COPY"):
        # compare.py compares only the databases 0 and 1. From 1024 on, a number is invalid.
        return not any_between(1, command[1:], 1024)
    if name in (b"SCAN", b"HSCAN", b"SSCAN", b"ZSCAN"):
        # Only a scan that returns everything in one page can be compared.
        cursor = command[1:2] if name == b"SCAN" else command[2:3]
        counts = after(b"COUNT")
        is_paged = not counts or any_between(0, counts, 10_000) or any_between(10_000, counts, 2**64)
        return not is_paged and not any(0 < abs(number(argument)) < 2**64 for argument in cursor)
    if name in (b"SORT", b"SORT_RO"):
        # Elements with equal weights are in no specified order.
        has_ties = b"ALPHA" in upper and any(b"*" in pattern for pattern in after(b"BY"))
        return not (has_ties and (b"STORE" in upper or b"LIMIT" in upper))
    if (
        name.startswith(b"GEO")
        or name.startswith(b"PF")
        or name.startswith(b"Z")
        and b"LEX" in name
        or b"BYLEX" in upper
    ):
        return uses_reserved_keys(command, after(b"STORE", b"STOREDIST"))
    return name != b"ZRANGESTORE" or not RESERVED_KEYS.intersection(command[1:2]) and b"lex" not in command[3:]


def uses_reserved_keys(command, stores):
    """Returns whether a command that has its own keys (see `grammar.WRONG_TYPE_KEYS`) reads only those, and stores elsewhere."""
    name = command[0]
    if name.endswith(b"STORE"):
        sources, stores = command[2:3], command[1:2]
    else:
        sources = command[1:] if name in (b"PFCOUNT", b"PFMERGE") else command[1:2]
    picks_any = stores and any(argument.upper() == b"ANY" for argument in command)
    return RESERVED_KEYS.issuperset(sources) and not RESERVED_KEYS.intersection(stores) and not picks_any
