"""Quorate's known differences from every version of Redis, which the differential test accepts.

Any other difference, unless it is in versions.py, fails the test. Each `@known` names a row of
docs/reference/redis-compatibility.md and quotes from it, and `check_documented` reports a quote that is gone.

The decorated function gets an `Exchange`: a command and the two servers' replies, which differ. It returns the two
replies without the known difference, or None if that does not apply. Returning `EQUAL` accepts both replies entirely.

A reply keeps its RESP type: a bulk string is `bytes`, an aggregate is a list that begins with its type character
(`["*", b"a"]`), and any other reply is its line (`":1"`, `"+OK"`, `"-ERR ..."`).
"""

import re
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal

from support.resp import is_error, is_null

EQUAL = (None, None)
KEY_LENGTH_ERROR = r"-ERR key of \d+ bytes exceeds the limit"
# The reply to the transaction of `generate.watched` if it is not aborted.
WATCH_COMMITTED = ["*", "+OK", ":1"]
KNOWN = []


@dataclass
class KnownDifference:
    # The first cell of the document's row, and a quote from that row.
    row: str
    quote: str
    # The commands to which the difference applies. If the set is empty, it applies to all.
    commands: set
    # Whether the servers may have different data afterwards, so that the rest of the case cannot be compared.
    ends_case: bool
    remove: Callable


def known(row, quote, commands="", ends_case=False):
    def register(function):
        KNOWN.append(KnownDifference(row, quote, set(commands.split()), ends_case, function))
        return function

    return register


# Each item is a row, a quote, and the name and value of a setting of Redis that removes the difference.
# With one entry per node of its radix tree, Redis's approximate trimming is exact too, so `~` can be
# compared.
REDIS_SETTINGS = [("`XTRIM`", "`~` trims exactly", "stream-node-max-entries", "1")]


def check_documented(text):
    """Returns an error message for each known difference that the document does not list."""
    rows = {line.split("|")[1].strip(): line for line in text.splitlines() if line.startswith("| ")}
    entries = [(entry.row, entry.quote) for entry in KNOWN] + [setting[:2] for setting in REDIS_SETTINGS]
    return [f"row {row} does not say: {quote}" for row, quote in entries if quote not in rows.get(row, "")]


def both(exchange, function):
    return function(exchange.redis), function(exchange.quorate)


def are_aggregates(exchange):
    return isinstance(exchange.redis, list) and isinstance(exchange.quorate, list)


def leaves(reply):
    return [leaf for item in reply[1:] for leaf in leaves(item)] if isinstance(reply, list) else [reply]


def merge(redis, quorate, is_equivalent, path=()):
    """Returns Quorate's reply with Redis's value wherever `is_equivalent(redis, quorate, path)` accepts the two.

    The path has one item for each enclosing aggregate: the index, and the element before it, which in a map is the name.
    """
    if isinstance(redis, list) and isinstance(quorate, list) and len(redis) == len(quorate):
        items = [
            merge(redis[at], quorate[at], is_equivalent, (*path, (at - 1, redis[at - 1])))
            for at in range(1, len(redis))
        ]
        return [quorate[0], *items]
    return redis if redis != quorate and is_equivalent(redis, quorate, path) else quorate


def merged(exchange, is_equivalent):
    return exchange.redis, merge(exchange.redis, exchange.quorate, is_equivalent)


def to_float(reply):
    """Returns the number in a bulk string or a RESP3 double, or None."""
    try:
        return float(reply if isinstance(reply, bytes) else reply.removeprefix(","))
    except (ValueError, AttributeError):
        return None


def to_integer(reply):
    return int(reply[1:]) if isinstance(reply, str) and reply.startswith(":") else None


def text_of(reply):
    return reply.decode("latin-1") if isinstance(reply, bytes) else reply[1:]


def are_close_times(redis, quorate, tolerance):
    redis, quorate = to_integer(redis), to_integer(quorate)
    if redis is None or quorate is None or min(redis, quorate) < 0:
        return False
    # Scripts round integers to doubles.
    return abs(redis - quorate) <= tolerance + redis / 2**52


def has_no_values(exchange):
    return exchange.name == "HSCAN" and b"NOVALUES" in exchange.upper[3:]


def sort_key(group):
    return (group[0] != b"", repr(group))


def sort_elements(reply, stride=1):
    if not isinstance(reply, list):
        return reply
    groups = sorted((reply[at : at + stride] for at in range(1, len(reply), stride)), key=sort_key)
    return [reply[0]] + [item for group in groups for item in group]


@known("Keys", "at most 64 KiB", ends_case=True)
def key_length(exchange):
    has_invalid_key = any(len(argument) > 65536 for argument in exchange.command)
    is_length_error = is_error(exchange.quorate) and re.match(KEY_LENGTH_ERROR, exchange.quorate)
    if has_invalid_key and is_length_error:
        return EQUAL


@known("Error messages", "tail call")
def line_of_tail_call(exchange):
    is_tail_call = exchange.in_script or any(
        argument.startswith(b"local v = redis.call") for argument in exchange.command
    )
    if is_tail_call and is_error(exchange.redis) and is_error(exchange.quorate) and "@user_" not in exchange.quorate:
        return re.sub(r", on @user_(script:1|function:2)\.$", "", exchange.redis), exchange.quorate


@known("Error messages", "invalid UTF-8")
def invalid_utf8_in_errors(exchange):
    if is_error(exchange.redis):
        return exchange.redis.encode("latin-1").decode(errors="replace").encode().decode("latin-1"), exchange.quorate


@known("Error messages", "names its limit")
def limit_in_size_errors(exchange):
    def without_limit(reply):
        if isinstance(reply, list):
            return [without_limit(item) for item in reply]
        return re.sub(r"(?<=\(proto-max-bulk-len\)): the [^)]*\)", "", reply) if is_error(reply) else reply

    return exchange.redis, without_limit(exchange.quorate)


@known("Error messages", "NUL byte")
def nul_in_errors(exchange):
    if is_error(exchange.redis) and is_error(exchange.quorate) and "\0" in exchange.quorate:
        return exchange.redis, re.sub("\0[^']*", "", exchange.quorate)


@known("Order", "unspecified", "SMEMBERS SINTER SUNION SDIFF HKEYS HVALS HGETALL KEYS SCAN SSCAN HSCAN ZSCAN")
def unordered_elements(exchange):
    if not are_aggregates(exchange):
        return None
    stride = 2 if exchange.name in ("HGETALL", "HSCAN", "ZSCAN") and not has_no_values(exchange) else 1
    if exchange.name.endswith("SCAN"):
        return both(exchange, lambda page: [*page[:2], sort_elements(page[2], stride)])
    return both(exchange, lambda reply: sort_elements(reply, stride))


@known("Order", "unspecified", "FUNCTION")
def unordered_libraries(exchange):
    def sort_library(library):
        return [sort_elements(item) if name == b"functions" else item for name, item in zip([None, *library], library)]

    if exchange.upper[1:2] == [b"LIST"] and are_aggregates(exchange):
        return both(exchange, lambda reply: sort_elements([reply[0], *map(sort_library, reply[1:])]))


@known("Order", "`SORT`", "SORT SORT_RO")
def unordered_sort(exchange):
    patterns = [pattern for option, pattern in zip(exchange.upper, exchange.command[1:]) if option == b"BY"]
    is_unsorted_set = any(b"*" not in pattern for pattern in patterns) and exchange.previous.redis == "+set"
    has_ties = b"ALPHA" in exchange.upper and any(b"*" in pattern for pattern in patterns)
    if are_aggregates(exchange) and (has_ties or is_unsorted_set and not exchange.in_script):
        return both(exchange, len if b"LIMIT" in exchange.upper else sort_elements)


@known("Order", "maps that pass through a script", "XINFO LCS")
def unordered_lua_maps(exchange):
    def sort_maps(reply):
        if not isinstance(reply, list):
            return reply
        items = [sort_maps(item) for item in reply[1:]]
        if any(name in items[::2] for name in (b"name", b"last-generated-id", b"matches")):
            # Lua drops a field whose value is null, and `group_counters` does not compare these two.
            fields = [field for field in zip(items[::2], items[1::2]) if field[0] not in (b"entries-read", b"lag")]
            items = [item for field in sorted(fields) for item in field]
        return [reply[0], *items]

    return both(exchange, sort_maps) if exchange.in_script else None


GEO_SEARCHES = "GEOSEARCH GEORADIUS GEORADIUS_RO GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO"


@known("Order", "geo search", GEO_SEARCHES)
def unordered_places(exchange):
    if not are_aggregates(exchange):
        return None
    if b"ANY" in exchange.upper:
        return both(exchange, len)
    if not {b"ASC", b"DESC", b"COUNT"}.intersection(exchange.upper):
        return both(exchange, sort_elements)


@known("Order", "members at the same distance", GEO_SEARCHES)
def tied_places(exchange):
    """A member may replace another one only if the case has added both at the same coordinates."""
    positions, earlier = {}, exchange
    while earlier := earlier.previous:
        if earlier.name == "GEOADD" and not is_error(earlier.redis):
            # The options come first, so count the triples from the end.
            for at in range(len(earlier.command) - 3, 1, -3):
                longitude, latitude, member = earlier.command[at : at + 3]
                positions.setdefault(member, set()).add((longitude, latitude))

    def is_tied(redis, quorate, path):
        is_member = (
            isinstance(redis, bytes) and isinstance(quorate, bytes) and [index for index, _ in path[1:]] in ([], [0])
        )
        return is_member and positions.get(redis, set()) & positions.get(quorate, set())

    if are_aggregates(exchange) and len(set(map(repr, exchange.quorate))) == len(exchange.quorate):
        return merged(exchange, is_tied)


@known("Order", "random", "SPOP SRANDMEMBER HRANDFIELD ZRANDMEMBER RANDOMKEY")
def random_elements(exchange):
    """Quorate must pick as many elements as Redis, from the listing that the previous command returned."""
    listing, picked = leaves(exchange.previous.quorate), leaves(exchange.quorate)
    if exchange.name in ("HRANDFIELD", "ZRANDMEMBER"):
        if len(exchange.command) == 4:
            listing, picked = list(zip(listing[::2], listing[1::2])), list(zip(picked[::2], picked[1::2]))
        else:
            listing = listing[::2]
    may_repeat = any(count.startswith(b"-") for count in exchange.command[2:3])
    if set(picked) <= set(listing) and (may_repeat or max(Counter(picked).values(), default=1) == 1):
        return merged(
            exchange, lambda redis, quorate, _: type(redis) is type(quorate) is not list and not is_null(redis)
        )


SCORE_COMMANDS = """ZADD ZINCRBY ZSCORE ZMSCORE ZRANGE ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZPOPMIN ZPOPMAX ZMPOP BZPOPMIN
    BZPOPMAX BZMPOP ZRANK ZREVRANK ZUNION ZINTER ZDIFF ZSCAN"""


# Precedes the entries for scores, which compare replies element by element.
@known("Patterns", "`**` matches the empty string", "SSCAN HSCAN ZSCAN")
def stars_match_empty(exchange):
    if b"**" in exchange.command and are_aggregates(exchange) and exchange.quorate[2][1:2] == [b""]:
        rest = exchange.quorate[2][2 if exchange.name == "SSCAN" or has_no_values(exchange) else 3 :]
        return exchange.redis, [*exchange.quorate[:2], ["*", *rest]]


@known("Floating-point replies", "shortest", SCORE_COMMANDS)
def shortest_scores(exchange):
    def is_same_double(redis, quorate, _):
        value = to_float(quorate)
        if value is None or type(redis) is not type(quorate):
            return False
        # ZSCAN of a small sorted set prints all digits of an integer.
        return text_of(redis) == f"{value:.17g}" or exchange.name == "ZSCAN" and text_of(redis) == f"{value:.0f}"

    return merged(exchange, is_same_double)


@known("Floating-point replies", "`-0` is stored as `0`", SCORE_COMMANDS)
def negative_zero(exchange):
    return merged(exchange, lambda redis, quorate, _: (redis, quorate) in ((b"-0", b"0"), (",-0", ",0")))


@known("Floating-point replies", "coordinates", "GEOPOS " + GEO_SEARCHES)
def shortest_coordinates(exchange):
    def is_same_double(redis, quorate, _):
        value = to_float(quorate)
        if value is None or type(redis) is not type(quorate):
            return False
        return text_of(redis) in (f"{value:.17f}".rstrip("0"), f"{value:.17g}") or to_float(redis) == float(
            f"{value:.17f}"
        )

    return merged(exchange, is_same_double)


@known("Floating-point arguments", "Hexadecimal", ends_case=True)
def hexadecimal_floats(exchange):
    if (
        {b"0x10", b"(0x10"}.intersection(exchange.command)
        and is_error(exchange.quorate)
        and "float" in exchange.quorate
    ):
        return EQUAL


@known("`INCRBYFLOAT`", "exact decimal arithmetic", "INCRBYFLOAT", ends_case=True)
@known("`HINCRBYFLOAT`", "exact decimal arithmetic", "HINCRBYFLOAT", ends_case=True)
def exact_decimals(exchange):
    if None in both(exchange, to_float):
        return None
    # Redis computes with long doubles, which can exceed the range of a Python float.
    redis, quorate = both(exchange, lambda reply: Decimal(text_of(reply)))
    if abs(redis - quorate) <= Decimal("1e-15") * max(1, abs(redis)):
        return EQUAL


@known("`DELEX`", "even if the key is missing", "DELEX")
def invalid_condition(exchange):
    is_invalid = len(exchange.command) == 4 and exchange.upper[2] not in (b"IFEQ", b"IFNE")
    # Redis checks the key and its type first.
    is_about_key = exchange.redis == ":0" or is_error(exchange.redis) and "of string type" in exchange.redis
    if is_invalid and is_about_key and is_error(exchange.quorate) and "Invalid condition" in exchange.quorate:
        return EQUAL
    if is_error(exchange.redis):
        return exchange.redis.replace("IFEQ, IFNE, IFDEQ, or IFDNE", "IFEQ or IFNE"), exchange.quorate


@known("`FUNCTION LOAD`", "Invalid code is reported before an existing library", "FUNCTION")
def invalid_code_of_existing_library(exchange):
    if (
        is_error(exchange.redis)
        and is_error(exchange.quorate)
        and re.fullmatch(r"-ERR Library '\w+' already exists", exchange.redis)
    ):
        if re.match(
            r"-ERR (No functions registered|Error compiling function|Error registering functions)", exchange.quorate
        ):
            return EQUAL


@known("`FUNCTION LOAD`", "first 128 bytes, untrimmed", "FUNCTION")
def quoted_option(exchange):
    prefix = "-ERR Unknown option given: "
    if all(is_error(reply) and reply.startswith(prefix) for reply in (exchange.redis, exchange.quorate)):
        return exchange.redis[: len(prefix) + 128].rstrip(" "), exchange.quorate.rstrip(" ")


@known("`LPOS`", "as in Redis 7.2", "LPOS")
def smallest_rank(exchange):
    if b"%d" % -(2**63) in exchange.command and is_error(exchange.quorate) and "value must between" in exchange.quorate:
        return EQUAL


@known("`PFCOUNT`", "read-only scripts may call it", "PFCOUNT")
def read_only_pfcount(exchange):
    if is_error(exchange.redis) and exchange.redis.startswith(
        "-ERR Write commands are not allowed from read-only scripts"
    ):
        return EQUAL


@known("`PFCOUNT`", "Does not cache the count in the value", "GET")
def cached_cardinality(exchange):
    # Bytes 8 to 15 of a HyperLogLog are the cached count. Their highest bit marks it as stale.
    if all(isinstance(reply, bytes) and reply.startswith(b"HYLL") for reply in (exchange.redis, exchange.quorate)):
        if exchange.quorate[15:16] == b"\x80":
            return both(exchange, lambda value: value[:8] + value[16:])


@known("`RESTORE`", "followed by the reason", "RESTORE")
def reason_for_bad_payload(exchange):
    if is_error(exchange.quorate):
        return exchange.redis, re.sub(r"^(-ERR Bad data format): .*?(?= script: |$)", r"\1", exchange.quorate)


@known("`LCS`", "limited to 4 Mi", "LCS")
def lcs_limit(exchange):
    if is_error(exchange.quorate) and "transient memory for LCS" in exchange.quorate and not is_error(exchange.redis):
        return EQUAL


@known("Time", "own clock", "TTL PTTL EXPIRETIME PEXPIRETIME HTTL HPTTL HEXPIRETIME HPEXPIRETIME")
def expiry_times(exchange):
    tolerance = exchange.elapsed_ms if exchange.name.startswith(("P", "HP")) else exchange.elapsed_ms // 1000 + 1
    return merged(exchange, lambda redis, quorate, _: are_close_times(redis, quorate, tolerance))


@known("Time", "year 10889", "TTL PTTL EXPIRETIME PEXPIRETIME")
def latest_expiry(exchange):
    unit_ms = 1 if exchange.name.startswith("P") else 1000
    now_ms = time.time() * 1000 if exchange.name.endswith("TTL") else 0
    # Quorate's latest expiry time is about 2**48 ms of Unix time.
    latest, quorate = (2**48 - now_ms) / unit_ms, to_integer(exchange.quorate)
    redis = to_integer(exchange.redis)
    # Lua converts the largest integers to the smallest one.
    is_later = redis is not None and (redis > latest or redis == -(2**63))
    if is_later and quorate is not None and abs(quorate - latest) <= exchange.elapsed_ms / unit_ms + 1:
        return EQUAL


@known("Time", "idle", "XPENDING XINFO")
def delivery_times(exchange):
    def is_time(redis, quorate, path):
        if not path or not are_close_times(redis, quorate, exchange.elapsed_ms):
            return False
        index, name = path[-1]
        if exchange.name == "XPENDING":
            return len(path) == 2 and index == 2
        if len(path) >= 3 and path[-3][1] == b"pending":
            # A pending entry of a group names its consumer before the time; one of a consumer does not.
            return index == (1 if any(name == b"consumers" for _, name in path) else 2)
        return name in (b"idle", b"inactive", b"seen-time", b"active-time")

    return merged(exchange, is_time)


@known("Integer overflow", "delivery count", "XPENDING XINFO")
def delivery_count_overflow(exchange):
    def has_wrapped(redis, quorate, _):
        return to_integer(quorate) == 2**63 - 1 and (to_integer(redis) or 0) < -(2**63) + 1000

    return merged(exchange, has_wrapped)


@known("`XINFO`", "radix tree", "XINFO")
def radix_tree(exchange):
    return merged(exchange, lambda _, __, path: path and path[-1][1] in (b"radix-tree-keys", b"radix-tree-nodes"))


@known("`XINFO`", "`entries-read` and `lag` are computed from the stream", "XINFO")
def group_counters(exchange):
    return merged(exchange, lambda _, __, path: path and path[-1][1] in (b"entries-read", b"lag"))


@known("`OBJECT ENCODING`", "written in a single command", "OBJECT")
def encodings(exchange):
    same_type = [
        {b"int", b"embstr", b"raw"},
        {b"listpack", b"hashtable"},
        {b"intset", b"hashtable"},
        {b"listpack", b"skiplist"},
    ]
    if any({exchange.redis, exchange.quorate} <= names for names in same_type):
        return EQUAL


@known("`OBJECT ENCODING`", "never `listpackex`", "OBJECT")
def encoding_with_field_ttls(exchange):
    if exchange.redis == b"listpackex" and exchange.quorate == b"listpack":
        return EQUAL


@known("`OBJECT REFCOUNT`", "Always 1", "OBJECT")
def shared_integers(exchange):
    # Redis also counts the references of a queued or running command to its argument.
    if exchange.upper[1:2] == [b"REFCOUNT"] and (to_integer(exchange.redis) or 0) > 1 and exchange.quorate == ":1":
        return EQUAL


@known("`DUMP`", "active-time of stream consumers is omitted", "XINFO")
def restored_active_times(exchange):
    def is_never_active(redis, _, path):
        return path and path[-1][1] in (b"inactive", b"active-time") and redis == ":-1"

    earlier = exchange
    while earlier := earlier.previous:
        if any(b"RESTORE" in argument for argument in earlier.upper):
            return merged(exchange, is_never_active)


@known("`DUMP`", "simplest encoding of each type", "DUMP FUNCTION")
def dump_payloads(exchange):
    if b"DUMP" in exchange.upper[:2] and isinstance(exchange.redis, bytes) and isinstance(exchange.quorate, bytes):
        return EQUAL


def since_watch(exchange):
    """Returns the names of the commands since WATCH, and whether Quorate's value of the watched key has changed since."""
    names, dumps = set(), []
    while (exchange := exchange.previous) and exchange.name != "WATCH":
        names.add(exchange.name)
        if exchange.name == "DUMP":
            dumps.append(exchange.quorate)
    return names, dumps[:1] != dumps[-1:]


@known("`PERSIST`", "counts as a change for WATCH", "EXEC")
@known("`GETEX`", "counts as a change for WATCH", "EXEC")
def watched_persist(exchange):
    names, _ = since_watch(exchange)
    if is_null(exchange.quorate) and exchange.redis == WATCH_COMMITTED and names & {"PERSIST", "GETEX"}:
        return EQUAL


@known("`BITFIELD`", "counts as a change for WATCH", "EXEC")
def watched_bitfield_growth(exchange):
    names, has_changed = since_watch(exchange)
    if is_null(exchange.quorate) and exchange.redis == WATCH_COMMITTED and "BITFIELD" in names and has_changed:
        return EQUAL


@known("`WATCH`", "consumer groups", "EXEC")
def watched_stream_metadata(exchange):
    names, _ = since_watch(exchange)
    is_metadata = names & {"XGROUP", "XREADGROUP", "XACK", "XCLAIM", "XAUTOCLAIM", "XSETID"}
    if is_null(exchange.quorate) and exchange.redis == WATCH_COMMITTED and is_metadata:
        return EQUAL


@known("`WATCH`", "a command that spans groups", "EXEC")
def watched_neighbour(exchange):
    """A key of the same name in another database is in the same slot."""
    if not is_null(exchange.quorate) or exchange.redis != WATCH_COMMITTED:
        return None
    copies = []
    while (exchange := exchange.previous) and exchange.name != "WATCH":
        if exchange.name == "COPY" and b"DB" in exchange.upper[3:] and exchange.quorate == ":1":
            copies.append(exchange.command[2])
    # In `generate.watched`, the command before WATCH is EXISTS, so ":0" means that the watched key was
    # absent.
    if exchange and exchange.command[1] in copies and exchange.previous.quorate == ":0":
        return EQUAL


@known("`WATCH`", "leaves the key as it was", "EXEC")
def watched_no_op(exchange):
    names, has_changed = since_watch(exchange)
    may_do_nothing = names & {"LTRIM", "APPEND"}
    if is_null(exchange.redis) and exchange.quorate == WATCH_COMMITTED and may_do_nothing and not has_changed:
        return EQUAL


@known("Patterns", "`**` matches the empty string", "KEYS SCAN")
def stars_match_empty_key(exchange):
    # `unordered_elements` has moved the empty key to the front.
    def without_empty_key(keys):
        return [keys[0], *keys[2:]] if keys[1:2] == [b""] else keys

    if b"**" in exchange.command and are_aggregates(exchange):
        reply = exchange.quorate
        return exchange.redis, without_empty_key(reply) if exchange.name == "KEYS" else [
            *reply[:2],
            without_empty_key(reply[2]),
        ]


@known("`ZUNION`", "`AGGREGATE COUNT`", "ZUNION ZINTER ZUNIONSTORE ZINTERSTORE", ends_case=True)
def aggregate_count(exchange):
    has_option = (b"AGGREGATE", b"COUNT") in zip(exchange.upper, exchange.upper[1:])
    if has_option and is_error(exchange.quorate) and "ERR syntax error" in exchange.quorate:
        return EQUAL
