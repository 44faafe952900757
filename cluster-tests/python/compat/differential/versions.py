"""The differences between Redis 7.0 and newer servers, which the differential test accepts.

Quorate may behave like either version. Each `@changed` function gets the exchange (a command and both replies), the
reply that would be in the style of Redis 7.0, and the reply that would be in the style of the newer server. It returns
the two replies without the difference, or None if it does not apply.

The version of the reference server, with which Quorate is compared, decides which of the two is the reference's reply.
The other is Quorate's, so a reply that matches neither version still fails.

Returning `EQUAL` accepts both replies entirely. A reply keeps its RESP type: a bulk string is `bytes`, an array is
a list that begins with "*", and any other reply is its line, such as ":0" or "+OK". `exchange.upper` is the command
with its arguments in upper case.
"""

import functools
import re

from compat.differential.grammar import REDIS_7, REDIS_8, VALKEY_9
from compat.differential.known import EQUAL, SCORE_COMMANDS, KnownDifference, leaves, merge, text_of, to_float
from support.resp import is_error, is_null

# The entries that apply with each reference.
VERSION_DIFFERENCES = {REDIS_7: [], REDIS_8: [], VALKEY_9: []}


def changed(commands="", ends_case=False, only_in=(), is_adopted=False):
    """Registers a change. `only_in` names the references whose behaviour Quorate must not adopt: Valkey's own, or a bug.
    `is_adopted` means that Quorate must behave like the newer servers.

    `commands` names the commands that the change affects, by default all. `ends_case` means that the servers may
    have different data afterwards, so that the rest of the test case cannot be compared.
    """

    def register(function):
        @functools.wraps(function)
        def with_old_reference(exchange):
            return function(exchange, exchange.redis, exchange.quorate)

        @functools.wraps(function)
        def with_new_reference(exchange):
            replies = function(exchange, exchange.quorate, exchange.redis)
            return replies and replies[::-1]

        for server in () if is_adopted else only_in or (REDIS_8, VALKEY_9):
            VERSION_DIFFERENCES[server].append(
                KnownDifference("", "", set(commands.split()), ends_case, with_new_reference)
            )
        if not only_in:
            VERSION_DIFFERENCES[REDIS_7].append(
                KnownDifference("", "", set(commands.split()), ends_case, with_old_reference)
            )
        return function

    return register


def says(reply, text):
    return is_error(reply) and text in reply


# Pairs of a phrase in an error message of Redis and Valkey's wording of it.
VALKEY_MESSAGES = [
    (r"calling Redis command from", "calling command from"),
    (r"This Redis command", "This Valkey command"),
    (r"Lua redis lib command arguments", "Command arguments"),
    (r"for this redis lib call", "for this call"),
]


@changed(only_in=[VALKEY_9])
def valkey_messages(_, old, new):
    if not (is_error(old) and is_error(new)):
        return None
    for pattern, replacement in VALKEY_MESSAGES:
        old = re.sub(pattern, replacement, old)
    new = re.sub(r"member .* does not exist", "could not decode requested zset member", new)
    new = (
        re.sub(r"unknown subcommand .* HELP\.|Unknown command(?= called)", "unknown", new)
        if "called from script" in old
        else new
    )
    old = re.sub(
        r"Unknown Redis command called from script",
        "unknown called from script" if "called from" in new else "unknown",
        old,
    )
    # Valkey does not name the script.
    return tuple(re.sub(r" script: (\w+(, on @\w+:\d+\.)?|on @\w+:\d+\.)$", "", reply) for reply in (old, new))


@changed("MULTI WATCH", ends_case=True, only_in=[VALKEY_9])
def misuse_aborts_transaction(_, old, new):
    if says(new, "not allowed inside a transaction") and is_error(old):
        return EQUAL


@changed("SCAN", only_in=[VALKEY_9])
def unknown_scan_type(exchange, old, new):
    """Redis only uses the last TYPE, and Valkey validates each."""
    if says(new, "unknown type name") and (
        old == ["*", b"0", ["*"]] or is_error(old) or exchange.upper.count(b"TYPE") > 1
    ):
        return EQUAL


@changed("GETEX", only_in=[VALKEY_9])
def expiry_before_key(exchange, old, new):
    """Valkey checks the expiry time before it looks up the key."""
    is_bad_time = says(new, "invalid expire time in 'getex'") or says(new, "ERR value is not an integer")
    if len(exchange.command) > 3 and is_bad_time and (is_null(old) or says(old, "WRONGTYPE")):
        return EQUAL


@changed("SET", ends_case=True, only_in=[VALKEY_9])
def repeated_condition(exchange, _, new):
    """Redis 8 uses the last IFEQ, and Valkey rejects the command."""
    options = iter(exchange.upper[3:])
    conditions = [
        option
        for option in options
        if option in (b"IFEQ", b"EX", b"PX", b"EXAT", b"PXAT") and next(options, None) is not None
    ]
    if conditions.count(b"IFEQ") > 1 and says(new, "ERR syntax error"):
        return EQUAL


@changed("SET", ends_case=True, only_in=[REDIS_8])
def existence_after_comparison(exchange, old, _):
    """The conditions exclude each other, but Redis 8.8 notices that only if NX or XX comes first."""
    options = exchange.upper[3:]
    comparisons = [at for at, option in enumerate(options) if option in (b"IFEQ", b"IFNE")]
    if comparisons and {b"NX", b"XX"} & set(options[comparisons[0] + 2 :]) and says(old, "ERR syntax error"):
        return EQUAL


def has_negative_offset(exchange):
    return any(
        option == b"LIMIT" and re.fullmatch(rb"-[1-9]\d*", offset)
        for option, offset in zip(exchange.upper, exchange.command[1:])
    )


@changed("ZRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZRANGEBYLEX ZREVRANGEBYLEX", only_in=[VALKEY_9])
def negative_offset(exchange, old, new):
    """In a skiplist, Valkey counts a negative offset from the end of the range. Redis returns nothing."""
    if has_negative_offset(exchange) and old == ["*"] and isinstance(new, list):
        return EQUAL


@changed("ZRANGESTORE", ends_case=True, only_in=[VALKEY_9])
def stored_negative_offset(exchange, old, new):
    if has_negative_offset(exchange) and old == ":0" and not is_error(new):
        return EQUAL


BLOCKING_COMMANDS = "BLPOP BRPOP BZPOPMIN BZPOPMAX BLMOVE BRPOPLPUSH XREAD XREADGROUP"


@changed(BLOCKING_COMMANDS)
def blocking_in_scripts_without_effect(exchange, old, new):
    if is_null(new) or is_error(new) or exchange.name == "XREAD":
        return blocking_in_scripts(exchange, old, new)


@changed(BLOCKING_COMMANDS, ends_case=True)
def blocking_in_scripts(exchange, old, new):
    if exchange.in_script and (says(old, "not allowed from script") or says(old, "not allowed with BLOCK option")):
        return EQUAL


@changed("XREAD XREADGROUP")
def unbalanced_streams_message(_, old, new):
    if says(old, "Unbalanced XREAD list") and says(new, "Unbalanced 'xread"):
        return EQUAL


NEW_STREAM_FIELDS = {b"inactive", b"active-time", b"nacked-count", b"idmp-duration", b"idmp-maxsize"}
NEW_STREAM_FIELDS |= {b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates"}


@changed("XGROUP XINFO", is_adopted=True)
def empty_reads_register_consumers(exchange, old, new):
    # Newer servers create a consumer even if its read returns nothing. So the consumers without pending
    # entries, and the numbers of consumers, are left out of the comparison.
    def has_no_pending(item):
        if not isinstance(item, list) or b"last-delivered-id" in item:
            return False
        pairs = list(zip(item, item[1:]))
        return (b"pending", ":0") in pairs or (b"pel-count", ":0") in pairs

    def strip(reply):
        if not isinstance(reply, list):
            return reply
        names = [None, *reply]
        is_count = [name == b"consumers" and not isinstance(item, list) for name, item in zip(names, reply)]
        return [":0" if hides else strip(item) for item, hides in zip(reply, is_count) if not has_no_pending(item)]

    if exchange.name == "XGROUP":
        return EQUAL if (old, new) == (":1", ":0") and exchange.command[1].lower() == b"createconsumer" else None
    return strip(old), strip(new)


@changed("XINFO")
def new_stream_fields(_, old, new):
    def strip(reply):
        if not isinstance(reply, list):
            return reply
        names = [None, *reply]
        return [strip(item) for name, item in zip(names, reply) if not any(is_new(word) for word in (name, item))]

    def is_new(word):
        return isinstance(word, bytes) and word in NEW_STREAM_FIELDS and word not in old_words

    old_words = leaves(old)
    return old, strip(new)


@changed("SCAN HSCAN SSCAN ZSCAN")
def cursor_syntax(exchange, old, new):
    cursor = exchange.command[1 if exchange.name == "SCAN" else 2 :][:1]
    if (
        cursor == [b""]
        and says(new, "invalid cursor")
        or cursor
        and cursor[0].startswith(b" ")
        and says(old, "invalid cursor")
    ):
        return EQUAL


@changed(SCORE_COMMANDS)
def score_notation(_, old, new):
    """Newer servers print the same digits as Quorate, but use an exponent in other cases."""

    def is_same_double(old, new, _):
        return (
            type(old) is type(new)
            and to_float(old) is not None
            and to_float(old) == to_float(new)
            and "e" in text_of(old) + text_of(new)
        )

    return old, merge(old, new, is_same_double)


@changed("EVAL")
def lua_number_arguments(exchange, old, new):
    if b"redis.call('echo', " in exchange.command[1] and to_float(old) is not None and to_float(old) == to_float(new):
        return EQUAL


@changed("ZRANK ZREVRANK")
def rank_arity(exchange, old, new):
    is_arity_error = says(old, "rong number of arg")
    if len(exchange.command) > 3 and is_arity_error and (is_error(new) or exchange.upper[3] == b"WITHSCORE"):
        return EQUAL


@changed("ZRANK ZREVRANK", ends_case=True)
def queued_rank_arity(exchange, old, new):
    if len(exchange.command) > 3 and says(old, "wrong number of arg") and new == "+QUEUED":
        return EQUAL


@changed("OBJECT")
def small_encodings(_, old, new):
    if new == b"listpack" and old in (b"quicklist", b"hashtable", b"intset"):
        return EQUAL


@changed("BITCOUNT BITPOS")
def arguments_before_key(_, old, new):
    """Redis 7.0 replies for a missing key, or one of the wrong type, before it checks the arguments."""
    is_bad_argument = says(new, "ERR syntax error") or says(new, "ERR value is not an integer")
    if is_bad_argument and (old in (":0", ":-1") or says(old, "WRONGTYPE")):
        return EQUAL


@changed("BITCOUNT", only_in=[VALKEY_9])
def optional_end(exchange, old, _):
    if len(exchange.command) == 3 and says(old, "syntax error"):
        return EQUAL


@changed("BITCOUNT BITPOS")
def order_of_argument_checks(exchange, old, new):
    if len(exchange.command) > 4 and {"syntax", "value"} == {
        reply.split()[1] for reply in (old, new) if says(reply, "-ERR ")
    }:
        return EQUAL


@changed("LREM", ends_case=True)
def smallest_count(exchange, _, new):
    if exchange.command[2:3] == [b"%d" % -(2**63)] and says(new, "value must between"):
        return EQUAL


@changed("LSET", ends_case=True, only_in=[REDIS_8, VALKEY_9])
def truncated_list_index(exchange, old, new):
    if says(old, "index out of range") and new == "+OK" and abs(int(exchange.command[2])) >= 2**31:
        return EQUAL


@changed("XADD")
def exhausted_sequence_message(exchange, old, new):
    """Redis 7.0 chooses the message by errno, which it does not set when the sequence number of `ms-*` would overflow."""
    has_automatic_sequence = any(argument.endswith(b"-*") for argument in exchange.command)
    if (
        has_automatic_sequence
        and says(old, "Elements are too large")
        and says(new, "equal or smaller than the target stream top item")
    ):
        return EQUAL


@changed("XSETID", ends_case=True)
def last_id_below_deleted_id(_, old, new):
    if says(new, "smaller than current max_deleted_entry_id") and (old == "+OK" or says(old, "specified in XSETID")):
        return EQUAL


@changed("SORT SORT_RO", ends_case=True, only_in=[REDIS_8, VALKEY_9])
def stricter_sort_scores(_, old, new):
    """Redis 7.0 reads an empty string as 0, and ignores leading spaces."""
    if says(new, "can't be converted into double") and not is_error(old):
        return EQUAL


@changed(ends_case=True, only_in=[REDIS_8, VALKEY_9])
def stricter_score_ranges(exchange, old, new):
    is_loose = {b"", b"(", b" 1", b"( 1", b"0x10", b"(0x10"}.intersection(exchange.command)
    if is_loose and says(new, "min or max is not a float") and not says(old, "min or max"):
        return EQUAL


@changed("XREAD XREADGROUP")
def last_entry_id(exchange, old, new):
    """XREAD accepts the ID `+` since Redis 7.4, and XREADGROUP has its own error for it."""
    if (
        b"+" in exchange.command
        and says(old, "Invalid stream ID")
        and (exchange.name == "XREAD" or says(new, "ID is meaningless"))
    ):
        return EQUAL
