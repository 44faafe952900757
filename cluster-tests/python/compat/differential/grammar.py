"""The syntax of the tested commands, and the values of their arguments.

In a template, a lower-case word names a method of `Values`, and any other word is literal. `[a|b c]` is an optional choice,
`{a|b}` a required one, and `{a b}+` repeats one to three times. A leading number is the template's weight (default 1).
"""

import functools
import re

# The servers with which Quorate is compared.
REDIS_7, REDIS_8, VALKEY_9 = "Redis 7", "Redis 8", "Valkey 9"

I64_MAX = 2**63 - 1
U64_MAX = 2**64 - 1
# The only positive minimum idle time: no test runs this long, so only XCLAIM's IDLE and TIME make an entry this old.
LONG_IDLE_MS = 10**9
# Later than the wall clock, so that `XADD *` after this ID does not depend on the time.
FUTURE_MS = 10**13

KEYS = {
    "string": ["s1", "s2", "s3", "w_a", "w_1"],
    "hash": ["h1", "h2", "h_a"],
    "list": ["l1", "l2", "l3"],
    "set": ["e1", "e2", "e3"],
    "zset": ["z1", "z2", "z3"],
    "stream": ["x1", "x1", "x2"],
}
ANY_KEY = [key for keys in KEYS.values() for key in keys]
# Some commands are specified only for values of a certain form: equal scores, geohashes, HyperLogLogs. They have their own
# keys, and use these two, which every case creates and nothing overwrites, for the wrong types.
WRONG_TYPE_KEYS = ["fixed-string", "fixed-list"]
# Lexicographical ranges need equal scores, so they avoid the keys that GEOADD can create after SELECT.
LEX_KEYS = ["lex"] * 12 + ["absent"] + ["fixed-string"] * 2
GEO_KEYS = ["geo1"] * 12 + ["geo2"] * 4 + ["fixed-list"] * 2
HLL_KEYS = ["hll1", "hll2", "hll3"] * 5 + WRONG_TYPE_KEYS

EDGE_INTEGERS = [0, -1, 1, 2**31 - 1, 2**31, -(2**31), 2**32, 2**53 + 1, I64_MAX, -I64_MAX, -I64_MAX - 1, I64_MAX + 1]
EDGE_INTEGERS += ["", "x", "1.5", "+1", "01", "-0", " 1", "1 ", "1e2"]
EDGE_FLOATS = [
    "inf",
    "-inf",
    "+inf",
    "Infinity",
    "nan",
    "-0",
    "1e308",
    "-1e308",
    "1e999",
    "1e-999",
    "5e-324",
    "1e17",
    "1e-5",
]
EDGE_FLOATS += ["0.1", "3.3", ".5", "5.", "+2", "1E2", "", " 1", "1 ", "x", "1e", "--1", "0x10", 2**53 + 1, I64_MAX]
EDGE_IDS = [
    "0",
    "0-0",
    "0-1",
    "-",
    "+",
    "$",
    ">",
    "(",
    "(-",
    "(+",
    "(0-0",
    "",
    "x",
    "1-",
    "-1",
    "1-x",
    "1-2-3",
    "+1",
    "01-01",
]
EDGE_IDS += [
    "1-*",
    "0-*",
    "1-1-*",
    U64_MAX,
    U64_MAX + 1,
    f"1-{U64_MAX}",
    f"{U64_MAX}-{U64_MAX}",
    f"({U64_MAX}-{U64_MAX}",
]
EDGE_STRINGS = [
    "",
    " ",
    "A",
    "a b",
    "a\r\nb",
    "z\0\xff",
    "m" * 65,
    "n" * 1100,
    "-0",
    "007",
    I64_MAX,
    -I64_MAX - 1,
    "1.5",
]
PATTERNS = [
    "*",
    "a*",
    "?",
    "[a-c]",
    "[^a]*",
    "*1",
    "\\a",
    "[",
    "[a",
    "[]",
    "[b-a]",
    "[a-]",
    "m*m",
    "",
    "**",
    "n" * 1100,
]
EDGE_ARGUMENTS = EDGE_INTEGERS + [
    "a",
    "inf",
    "nan",
    "(1",
    "[a",
    "-",
    "+",
    "$",
    ">",
    "0-1",
    "NX",
    "COUNT",
    "LIMIT",
    "s1",
    "l1",
]

TEMPLATES = {
    "string": """
        4 SET string value
        4 SET string value [NX|XX] [GET] [EX seconds|PX millis|EXAT at_seconds|PXAT at_millis|KEEPTTL]
        SETNX string value
        SETEX string seconds value
        PSETEX string millis value
        GETSET string value
        2 GET string
        GETDEL string
        GETEX string [EX seconds|PX millis|EXAT at_seconds|PXAT at_millis|PERSIST]
        MGET {key}+
        MSET {string value}+
        MSETNX {string value}+
        APPEND string value
        STRLEN string
        GETRANGE string index index
        SUBSTR string index index
        SETRANGE string offset value
        INCR string
        DECR string
        INCRBY string integer
        DECRBY string integer
        INCRBYFLOAT string float
        LCS string string [LEN] [IDX] [MINMATCHLEN count] [WITHMATCHLEN]
        SETBIT string offset bit
        GETBIT string offset
        BITCOUNT string [index index [BYTE|BIT]]
        BITPOS string bit [index [index [BYTE|BIT]]]
        BITOP {AND|OR|XOR|NOT} string {string}+
        2 BITFIELD string {[OVERFLOW {WRAP|SAT|FAIL}] {GET width position|SET width position integer|INCRBY width position integer}}+
        BITFIELD_RO string {GET width position}+
        PFADD hll [{member}+]
        PFCOUNT {hll}+
        PFMERGE {hll}+
    """,
    "generic": """
        DEL {key}+
        UNLINK key
        EXISTS {key}+
        TOUCH {key}+
        TYPE key
        RENAME key key
        RENAMENX key key
        COPY key key [DB database] [REPLACE]
        MOVE key database
        EXPIRE key seconds [NX|XX] [GT|LT]
        PEXPIRE key millis [NX|XX|GT|LT]
        EXPIREAT key at_seconds [NX|XX|GT|LT]
        PEXPIREAT key at_millis [NX|XX|GT|LT]
        PERSIST key
        TTL key
        PTTL key
        EXPIRETIME key
        PEXPIRETIME key
        OBJECT {ENCODING|REFCOUNT} key
        DUMP key
        RESTORE key {0|millis|at_millis ABSTTL} payload [REPLACE] [IDLETIME count|FREQ count]
        3 SORT sortable [BY by] [LIMIT index index] [{GET get}+] [ASC|DESC] [ALPHA] [STORE list]
        SORT_RO sortable [BY by] [LIMIT index index] [GET get] [ASC|DESC] [ALPHA]
        KEYS pattern
        SCAN cursor [MATCH pattern] COUNT page [TYPE type]
        RANDOMKEY
        {PING [value]|ECHO value|SELECT 0|SELECT database}
    """,
    "hash": """
        4 HSET hash {member value}+
        HMSET hash {member value}+
        HSETNX hash member value
        HGET hash member
        HMGET hash {member}+
        HDEL hash {member}+
        HEXISTS hash member
        HSTRLEN hash member
        HLEN hash
        HKEYS hash
        HVALS hash
        HGETALL hash
        HINCRBY hash member integer
        HINCRBYFLOAT hash member float
        HRANDFIELD hash [index [WITHVALUES]]
        HSCAN hash cursor [MATCH pattern] COUNT page
    """,
    "list": """
        3 LPUSH list {member}+
        3 RPUSH list {member}+
        LPUSHX list {member}+
        RPUSHX list {member}+
        LPOP list [count]
        RPOP list [count]
        LLEN list
        LINDEX list index
        LRANGE list index index
        LSET list index member
        LREM list index member
        LTRIM list index index
        LINSERT list {BEFORE|AFTER} member member
        2 LPOS list member [RANK index] [COUNT count] [MAXLEN count]
        LMOVE list list {LEFT|RIGHT} {LEFT|RIGHT}
        RPOPLPUSH list list
        LMPOP {1 list|2 list list|count list} {LEFT|RIGHT} [COUNT count]
        {BLPOP|BRPOP} {list}+ timeout
        {BLMOVE list list {LEFT|RIGHT} {LEFT|RIGHT}|BRPOPLPUSH list list} timeout
        BLMPOP timeout {1 list|2 list list} {LEFT|RIGHT} [COUNT count]
    """,
    "set": """
        6 SADD set {member}+
        SREM set {member}+
        SCARD set
        SISMEMBER set member
        SMISMEMBER set {member}+
        SMEMBERS set
        SMOVE set set member
        SPOP set [count]
        SRANDMEMBER set [index]
        2 {SINTER|SUNION|SDIFF} {set}+
        2 {SINTERSTORE|SUNIONSTORE|SDIFFSTORE} set {set}+
        SINTERCARD {1 set|2 set set|count set} [LIMIT count]
        SSCAN set cursor [MATCH pattern] COUNT page
    """,
    "zset": """
        8 ZADD zset {float member}+
        3 ZADD zset [NX|XX] [GT|LT] [CH] [INCR] float member [float member]
        ZINCRBY zset float member
        ZREM zset {member}+
        ZCARD zset
        ZSCORE zset member
        ZMSCORE zset {member}+
        {ZRANK|ZREVRANK} zset member
        ZCOUNT zset score score
        ZRANGE zset index index [REV] [WITHSCORES]
        ZRANGE zset score score BYSCORE [REV] [LIMIT index index] [WITHSCORES]
        ZRANGE lex name name BYLEX [REV] [LIMIT index index]
        ZRANGESTORE zset {zset index index|zset score score BYSCORE|lex name name BYLEX} [REV] [LIMIT index index]
        ZREVRANGE zset index index [WITHSCORES]
        2 {ZRANGEBYSCORE|ZREVRANGEBYSCORE} zset score score [WITHSCORES] [LIMIT index index]
        {ZRANGEBYLEX|ZREVRANGEBYLEX} lex name name [LIMIT index index]
        {ZLEXCOUNT|ZREMRANGEBYLEX} lex name name
        2 ZADD lex {0 member}+
        ZREMRANGEBYRANK zset index index
        ZREMRANGEBYSCORE zset score score
        {ZPOPMIN|ZPOPMAX} zset [count]
        ZMPOP {1 zset|2 zset zset|count zset} {MIN|MAX} [COUNT count]
        {BZPOPMIN|BZPOPMAX} {zset}+ timeout
        BZMPOP timeout {1 zset|2 zset zset} {MIN|MAX} [COUNT count]
        ZRANDMEMBER zset [index [WITHSCORES]]
        2 {ZUNION|ZINTER} {count scored|2 scored scored [WEIGHTS float float]|3 scored scored scored} [AGGREGATE {SUM|MIN|MAX}] [WITHSCORES]
        2 {ZUNIONSTORE|ZINTERSTORE} zset {1 scored [WEIGHTS float]|2 scored scored [WEIGHTS float float]} [AGGREGATE {SUM|MIN|MAX}]
        ZDIFF {count scored|2 scored scored} [WITHSCORES]
        ZDIFFSTORE zset {count scored|2 scored scored}
        ZINTERCARD {count scored|2 scored scored} [LIMIT count]
        ZSCAN zset cursor [MATCH pattern] COUNT page
    """,
    "geo": """
        5 GEOADD geo [NX|XX] [CH] {longitude latitude member}+
        GEODIST geo member member [unit]
        GEOHASH geo [{member}+]
        GEOPOS geo [{member}+]
        2 GEOSEARCH geo {FROMMEMBER member|FROMLONLAT longitude latitude} {BYRADIUS length unit|BYBOX length length unit} [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]
        GEOSEARCHSTORE zset geo {FROMMEMBER member|FROMLONLAT longitude latitude} {BYRADIUS length unit|BYBOX length length unit} [ASC|DESC] [COUNT count] [STOREDIST]
        2 {GEORADIUS geo longitude latitude|GEORADIUSBYMEMBER geo member} length unit [WITHDIST|WITHCOORD] [COUNT count] [ASC|DESC] [STORE zset|STOREDIST zset]
        {GEORADIUS_RO geo longitude latitude|GEORADIUSBYMEMBER_RO geo member} length unit [WITHHASH] [COUNT count [ANY]] [ASC|DESC]
    """,
    "stream": """
        8 XADD stream new_id {member value}+
        2 XADD stream [NOMKSTREAM] [{MAXLEN [=|~] length_max|MINID [=|~] id} [LIMIT count]] new_id member value
        XTRIM stream {MAXLEN [=|~] length_max|MINID [=|~] id} [LIMIT count]
        2 XDEL stream {id}+
        XLEN stream
        XRANGE stream start end [COUNT count]
        XREVRANGE stream end start [COUNT count]
        XSETID stream {id|new_id} [ENTRIESADDED count] [MAXDELETEDID id]
        2 XREAD [COUNT count] [BLOCK 1] STREAMS {stream {id|0|$}|stream stream {id|$} {id|0}}
        4 XGROUP CREATE stream group {0|0|$|id} [MKSTREAM] [ENTRIESREAD index]
        XGROUP SETID stream group {0|$|id} [ENTRIESREAD index]
        XGROUP DESTROY stream group
        XGROUP {CREATECONSUMER|DELCONSUMER} stream group consumer
        6 XREADGROUP GROUP group consumer [COUNT count] STREAMS stream {>|>|0|id}
        2 XREADGROUP GROUP group consumer [BLOCK 1] [NOACK] STREAMS {stream >|stream stream {>|id} {>|0}}
        2 XACK stream group {id}+
        3 XPENDING stream group [[IDLE idle] start end count [consumer]]
        3 XCLAIM stream group consumer idle {id}+ [IDLE age|TIME age] [RETRYCOUNT index] [FORCE] [JUSTID] [LASTID id]
        2 XAUTOCLAIM stream group consumer idle start [COUNT count] [JUSTID]
        XINFO STREAM stream [FULL [COUNT index]]
        XINFO GROUPS stream
        XINFO CONSUMERS stream group
    """,
    "function": """
        4 FUNCTION LOAD [REPLACE] code
        FUNCTION DELETE library
        2 FUNCTION LIST [LIBRARYNAME library] [WITHCODE]
        FUNCTION {STATS|DUMP|KILL|FLUSH [SYNC|ASYNC]}
        FUNCTION RESTORE libraries [FLUSH|APPEND|REPLACE]
        8 {FCALL|FCALL|FCALL_RO} function {1 string value|2 string string value|0|count string}
    """,
}

# Templates that need a newer server than Redis 7.0, by reference and family. Valkey has commands for field expiry too, but
# where the two differ, Quorate follows Redis.
NEWER_TEMPLATES = {
    REDIS_8: {
        "string": """
            2 SET string value {IFEQ|IFNE} value [GET] [EX seconds|PXAT at_millis|KEEPTTL]
            DELEX string [{IFEQ|IFNE} value]
            2 MSETEX {1 string value|2 string value string value|count string value} [NX|XX] [EX seconds|PX millis|EXAT at_seconds|PXAT at_millis|KEEPTTL]
        """,
        "hash": """
            2 HEXPIRE hash seconds [NX|XX|GT|LT] FIELDS {1 member|2 member member|count member}
            HPEXPIRE hash millis [NX|XX|GT|LT] FIELDS {1 member|3 member member member}
            HEXPIREAT hash at_seconds [NX|XX|GT|LT] FIELDS {1 member|2 member member}
            HPEXPIREAT hash at_millis [NX|XX|GT|LT] FIELDS {1 member|2 member member}
            4 {HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME} hash FIELDS {1 member|3 member member member|count member}
            2 {HPERSIST|HGETDEL} hash FIELDS {1 member|2 member member|count member}
            2 HGETEX hash [EX seconds|PX millis|EXAT at_seconds|PXAT at_millis|PERSIST] FIELDS {1 member|2 member member|count member}
            3 HSETEX hash [FNX|FXX] [EX seconds|PX millis|EXAT at_seconds|PXAT at_millis|KEEPTTL] FIELDS {1 member value|2 member value member value|count member value}
            HSCAN hash cursor [MATCH pattern] COUNT page NOVALUES
        """,
        "zset": "{ZRANK|ZREVRANK} zset member WITHSCORE",
        "stream": """
            XREAD [COUNT count] STREAMS stream +
            2 XADD stream [NOMKSTREAM] {KEEPREF|DELREF|ACKED} [{MAXLEN [=|~] length_max|MINID [=|~] id} [LIMIT count]] new_id member value
            3 XTRIM stream {MAXLEN [=|~] length_max|MINID [=|~] id} [LIMIT count] {KEEPREF|DELREF|ACKED}
            2 XDELEX stream [KEEPREF|DELREF|ACKED] IDS {1 id|2 id id|count id}
            2 XACKDEL stream group [KEEPREF|DELREF|ACKED] IDS {1 id|2 id id|count id}
        """,
    },
    VALKEY_9: {
        "string": """
            2 SET string value IFEQ value [GET] [EX seconds|PXAT at_millis|KEEPTTL]
            2 DELIFEQ string value
        """,
        "zset": "{ZRANK|ZREVRANK} zset member WITHSCORE",
    },
}

# Values in the DUMP format: a string, a list, an integer set, a sorted set, a hash, and a stream without entries or groups.
PAYLOADS = [
    "000568656c6c6f0a006372df766534200a",
    "1201020f0f00000003008161020101816202ff0a009043a34ceb8e1b1c",
    "0b0e0200000003000000010002000a000a003f34b06f5fdcc35d",
    "1114140000000400816102010181620283322e3504ff0a00d44c6ea4f644d9d7",
    "10121200000004008161020101816202817802ff0a0078074c6bd9d7051f",
    "13000000000000000000000a00e93ec18a73056b7c",
]


# Function libraries. `one` has two versions, and `three` has a function of the same name as one of `two`.
LIBRARIES = [
    "#!lua name=one\nredis.register_function('put', function(keys, args) return {redis.call('set', keys[1], args[1])} end)",
    "#!lua name=one\nredis.register_function('put', function(keys, args) return {#keys, args} end)",
    "#!lua name=two\nlocal function get(keys) return {redis.pcall('get', keys[1] or 's1')} end\n"
    "redis.register_function{function_name='get', callback=get, flags={'no-writes'}, description='reads'}\n"
    "redis.register_function{function_name='bad', callback=function() return {redis.pcall('del', 's1')} end, flags={'no-writes'}}",
    "#!LUA name=three\nredis.register_function('get', function() return 3 end)",
]
INVALID_LIBRARIES = [
    "",
    "return 1",
    "#!lua\n",
    "#!lua name=one\n",
    "#!js name=one\n",
    "#!lua name=a-b\n",
    "#!lua name=one x=y\n",
]
# The reply of Redis 7.0 to FUNCTION DUMP with a third version of `one`.
LIBRARY_PAYLOAD = (
    "f5404623216c7561206e616d653d6f6e650a72656469732e72656769737465725f66756e6374696f6e28277075"
    "74272c2066756e6374696f6e28292072657475726e203120656e64290a0004f9314fb5664dee"
)


def encode(value):
    return value if isinstance(value, bytes) else str(value).encode("latin-1")


class Values:
    """Generates arguments. Most are valid and come from small sets, so that commands affect each other."""

    def __init__(self, random):
        self.random = random
        self.choice = random.choice
        # The time part of new stream IDs, which grows slowly.
        self.stream_ms = 1
        # The number of TTLs so far, which makes each unique.
        self.ttls = 0

    def mostly(self, usual, edges, edge_probability=0.06):
        return self.choice(edges) if self.random.random() < edge_probability else usual

    def typed_key(self, kind):
        return self.mostly(self.choice(KEYS[kind]), ANY_KEY, 0.05)

    def key(self):
        return self.mostly(self.choice(ANY_KEY), ["absent", "k\0\r\n", "k" * 1024], 0.02)

    def string(self):
        return self.typed_key("string")

    def hash(self):
        return self.typed_key("hash")

    def list(self):
        return self.typed_key("list")

    def set(self):
        return self.typed_key("set")

    def zset(self):
        return self.typed_key("zset")

    def stream(self):
        return self.typed_key("stream")

    def scored(self):
        return self.typed_key(self.choice(["zset", "zset", "set"]))

    def sortable(self):
        return self.typed_key(self.choice(["list", "set", "zset"]))

    def lex(self):
        return self.choice(LEX_KEYS)

    def geo(self):
        return self.choice(GEO_KEYS)

    def hll(self):
        return self.choice(HLL_KEYS)

    def member(self):
        return self.mostly(self.choice(["a", "b", "c", "d", 1, 2, 10, -3]), EDGE_STRINGS)

    def value(self):
        return self.mostly(
            self.choice(["a", "hello", "yellow", 0, 7, -12, "2.5"]), EDGE_STRINGS + ["\xff\xff", "\0\0"], 0.15
        )

    def integer(self):
        return self.mostly(self.random.randint(-200, 200), EDGE_INTEGERS, 0.2)

    def index(self):
        return self.mostly(self.random.randint(-5, 5), EDGE_INTEGERS + [100, -100])

    def count(self):
        return self.mostly(self.choice([0, 1, 1, 2, 2, 3, 10]), EDGE_INTEGERS)

    def length_max(self):
        return self.mostly(self.random.randint(0, 12), EDGE_INTEGERS)

    def offset(self):
        return self.mostly(self.random.randint(0, 40), EDGE_INTEGERS + [5000])

    def bit(self):
        return self.mostly(self.random.randint(0, 1), EDGE_INTEGERS + [2])

    def width(self):
        return self.mostly(
            self.choice(["u1", "i4", "u8", "i8", "i16", "u63", "i64"]), ["u64", "i65", "i0", "x8", "I8", "u", ""]
        )

    def position(self):
        return self.mostly(self.choice([0, 3, 8, 61, "#0", "#2"]), ["#", "#-1", "#x", -1, 2**32, I64_MAX])

    def float(self):
        return self.mostly(self.choice([0, 1, 1, 2, 3, -1, 1.5, -0.25, 100]), EDGE_FLOATS)

    def score(self):
        return self.choice(["", "", "("]) + str(self.choice([self.float(), self.float(), "-inf", "+inf"]))

    def name(self):
        return self.mostly(
            self.choice(["-", "+", f"[{self.member()}", f"({self.member()}"]), ["", "a", "[", "(", "-a", "+a"]
        )

    def timeout(self):
        return self.mostly("0.002", ["-1", "x", "", "nan", " 1", "1e999999", "-inf"])

    def database(self):
        return self.mostly(self.choice([0, 0, 1]), [-1, 1024, "x", "", 2**31, I64_MAX + 1], 0.2)

    def unique_seconds(self):
        """TTLs are long and far apart, so that neither expiry nor GT and LT depend on the timing of the test."""
        self.ttls += 1
        return (self.random.randint(1, 9) * 10_000 + self.ttls) * 1000

    def seconds(self):
        return self.mostly(self.unique_seconds(), EDGE_INTEGERS + [I64_MAX // 1000, -5], 0.15)

    def millis(self):
        return self.mostly(self.unique_seconds() * 1000, EDGE_INTEGERS, 0.15)

    def at_seconds(self):
        # 5 * 10**9 is a Unix time in the year 2128.
        return self.mostly(5 * 10**9 + self.unique_seconds(), EDGE_INTEGERS + [I64_MAX // 1000], 0.15)

    def at_millis(self):
        return self.mostly((5 * 10**9 + self.unique_seconds()) * 1000, EDGE_INTEGERS, 0.15)

    def payload(self):
        payload = bytes.fromhex(self.choice(PAYLOADS))
        return self.mostly(payload, [b"", payload[1:], payload[:-1] + b"x"])

    def code(self):
        return self.mostly(self.choice(LIBRARIES), INVALID_LIBRARIES, 0.15)

    def library(self):
        return self.mostly(self.choice(["one", "two", "three"]), ["ONE", "t*", "", "absent"], 0.2)

    def libraries(self):
        payload = bytes.fromhex(LIBRARY_PAYLOAD)
        return self.mostly(payload, [b"", payload[1:], payload[:-1] + b"x"])

    def function(self):
        return self.mostly(self.choice(["put", "get", "bad"]), ["PUT", "", "absent"])

    def by(self):
        return self.choice(["nosort", "nosort", "w_*", "h_*->a", "s*", "*"])

    def get(self):
        return self.choice(["#", "#", "w_*", "h_*->a", "h*->b", "s*", "*", "w_*->", "constant"])

    def pattern(self):
        return self.choice(PATTERNS)

    def cursor(self):
        return self.mostly(0, ["x", " 0", "0 ", "", "00", "+0", "-0", U64_MAX + 1])

    def page(self):
        return self.mostly(10_000, [0, -1, "x", "", I64_MAX + 1])

    def type(self):
        return self.choice([*KEYS, "STRING", "other"])

    def longitude(self):
        return self.mostly(round(self.random.uniform(10, 16), 5), [-180.001, 181, "x", "", "nan", "inf"], 0.02)

    def latitude(self):
        return self.mostly(round(self.random.uniform(-3, 40), 5), [85.06, -90, "x"], 0.02)

    def length(self):
        return self.mostly(self.choice([0, 1, 300, 1000.5, 2500]), [-1, "x", "", "nan"])

    def unit(self):
        return self.mostly(self.choice(["km", "km", "KM", "mi", "m", "ft"]), ["", "yards"])

    def group(self):
        return self.mostly("g", ["f", "f", "f", "", "g\xff"], 0.15)

    def consumer(self):
        return self.mostly(self.choice(["bob", "alice"]), ["carol", "", "c" * 100])

    def new_id(self):
        self.stream_ms += self.random.random() < 0.6
        return self.mostly(f"{self.stream_ms}{self.choice(['', '-0', '-1', '-*', '-*'])}", EDGE_IDS, 0.03)

    def id(self):
        ms = max(0, self.stream_ms - int(self.random.expovariate(0.25)))
        return self.mostly(f"{ms}{self.choice(['', '-0', '-0', '-1'])}", EDGE_IDS)

    def start(self):
        return self.choice(["-", "-", self.id(), f"({self.id()}"])

    def end(self):
        return self.choice(["+", "+", self.id(), f"({self.id()}"])

    def idle(self):
        return self.mostly(self.choice([0, 0, LONG_IDLE_MS]), [-1, "x", I64_MAX])

    def age(self):
        return self.mostly(self.choice([0, 5 * LONG_IDLE_MS]), [-1, -5000, "x", FUTURE_MS])


class Template:
    """The parsed syntax of a command."""

    def __init__(self, line):
        tokens = re.findall(r"\}\+|[\[\]{}|]|[^\s\[\]{}|]+", line)
        self.weight = int(tokens.pop(0)) if tokens[0].isdigit() else 1
        self.keywords = [token for token in tokens[1:] if token.isupper()]
        [self.nodes], _ = parse_choices(iter(tokens))

    def generate(self, values):
        arguments = []
        expand(self.nodes, values, arguments)
        return arguments


def parse_choices(tokens):
    """Parses up to a closing bracket. Returns the alternatives and that bracket."""
    choices = [[]]
    for token in tokens:
        if token in ("]", "}", "}+"):
            return choices, token
        if token == "|":
            choices.append([])
        elif token in ("[", "{"):
            choices[-1].append(parse_choices(tokens))
        else:
            choices[-1].append(getattr(Values, token) if token.islower() else token.encode())
    return choices, None


def expand(nodes, values, arguments):
    for node in nodes:
        if isinstance(node, bytes):
            arguments.append(node)
        elif callable(node):
            arguments.append(encode(node(values)))
        else:
            choices, bracket = node
            # The number of repetitions: an optional part appears in two of five cases.
            for _ in range(values.choice({"]": (0, 0, 0, 1, 1), "}": (1,), "}+": (1, 2, 3)}[bracket])):
                expand(values.choice(choices), values, arguments)


def weighted(text):
    templates = [Template(line) for line in text.strip().splitlines()]
    return [template for template in templates for _ in range(template.weight)]


@functools.cache
def families(reference):
    """Returns the templates of each family that the reference supports."""
    newer = NEWER_TEMPLATES.get(reference, {})
    return {family: weighted(text) + weighted(newer.get(family, "")) for family, text in TEMPLATES.items()}


def command_names(reference):
    return {
        name.decode()
        for templates in families(reference).values()
        for template in templates
        for name in first_words(template.nodes)
    }


def first_words(nodes):
    return (
        [nodes[0]] if isinstance(nodes[0], bytes) else [word for choice in nodes[0][0] for word in first_words(choice)]
    )
