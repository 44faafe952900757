"""Fills a Redis or Valkey with every type and encoding that it has, and reads back what a server contains.

dataset.py PORT NAME also saves NAME.rdb and NAME.json, as in cluster-tests/data/rdb.
"""

import json
import shutil
import sys

import redis

# 2100-01-01, so that nothing expires in a saved dump.
EXPIRY_TIME_MS = 4_102_444_800_000
# Above 64 bytes, an element needs the general encoding of its type.
LONG = "long" * 20
LIBRARY = "#!lua name={}\nredis.register_function('{}', function() return {} end)"
# Expiry times are transferred between clocks, and two servers are not read at the same instant.
TTL_TOLERANCE_MS = 200


def connect(port, database=0):
    """Returns a client whose replies are those of RESP2, without conversions."""
    client = redis.Redis(port=int(port), db=database, protocol=2, socket_timeout=60)
    client.response_callbacks.clear()
    return client


def has(client, command):
    return client.execute_command("COMMAND", "INFO", command) != [None]


def library(name, result):
    """Returns a library with one function of the same name."""
    return LIBRARY.format(name, name, result)


def fill(client):
    """Writes the keys that Quorate supports, and a function library."""
    call = client.execute_command

    def add(command, key, *arguments, encodings):
        call(command, key, *arguments)
        encoding = call("OBJECT", "ENCODING", key).decode()
        assert encoding in encodings.split(), (key, encoding)

    for value in (-7, 300, 70_000, 1 << 40):
        add("SET", f"string:{value}", value, encodings="int")
    add("SET", "string:short", "text", "PXAT", EXPIRY_TIME_MS, encodings="embstr")
    add("SET", "string:compressed", LONG * 3, encodings="raw")
    call("PFADD", "string:hyperloglog", "a")
    add("RPUSH", "list:small", "a", 1, -5000, 1 << 40, "", encodings="listpack quicklist")
    call("CONFIG", "SET", "list-max-listpack-size", 2, "list-compress-depth", 1)
    add("RPUSH", "list:nodes", "a", "b", LONG, LONG, "c", 1, "d", encodings="quicklist")
    call("CONFIG", "SET", "list-max-listpack-size", -2, "list-compress-depth", 0)
    add("RPUSH", "list:plain-node", "a", "x" * 8200, encodings="quicklist")
    add("SADD", "set:integers", 1, -2, 1 << 40, encodings="intset")
    add("SADD", "set:small", "a", 1, encodings="listpack hashtable")
    add("SADD", "set:table", "a", LONG, encodings="hashtable")
    add("ZADD", "zset:small", 1.5, "a", -3, "b", encodings="listpack")
    add("ZADD", "zset:skiplist", 0.1, "a", 2, LONG, encodings="skiplist")
    add("HSET", "hash:small", "a", 1, "b", "text", encodings="listpack")
    add("HSET", "hash:table", "a", 1, "b", LONG, encodings="hashtable")
    if has(client, "hpexpireat"):
        for key, value, encodings in (("small", "text", "listpackex hashtable"), ("table", LONG, "hashtable")):
            key = f"hash:{key}-with-deadlines"
            call("HSET", key, "a", 1, "b", value, "c", 3)
            call("HPEXPIREAT", key, EXPIRY_TIME_MS, "FIELDS", 1, "a")
            add("HPEXPIREAT", key, EXPIRY_TIME_MS + 5000, "FIELDS", 1, "b", encodings=encodings)
        call("HSET", "hash:persisted", "a", 1)
        call("HPEXPIREAT", "hash:persisted", EXPIRY_TIME_MS, "FIELDS", 1, "a")
        call("HPERSIST", "hash:persisted", "FIELDS", 1, "a")
    for ms, field in enumerate("aaba", start=1):
        call("XADD", "stream:groups", f"{ms}-1", field, ms)
    call("XDEL", "stream:groups", "4-1")
    call("XGROUP", "CREATE", "stream:groups", "unread", 0)
    call("XGROUP", "CREATE", "stream:groups", "workers", 0)
    call("XREADGROUP", "GROUP", "workers", "ann", "STREAMS", "stream:groups", ">")
    call("XGROUP", "CREATE", "stream:empty", "workers", "$", "MKSTREAM")
    if has(client, "xnack"):
        call("XNACK", "stream:groups", "workers", "FAIL", "IDS", 1, "2-1")
        call("XCFGSET", "stream:empty", "IDMP-DURATION", 86_400)
        call("XADD", "stream:producers", "IDMP", "first", "message", "*", "a", 1)
        call("XADD", "stream:producers", "IDMPAUTO", "second", "*", "a", 2)
    call("FUNCTION", "LOAD", "REPLACE", library("answer", 42))


def fill_unsupported(client):
    """Writes keys of the types that Quorate lacks. Returns the names of those types."""
    if not has(client, "arset"):
        return []
    client.execute_command("ARSET", "array:sparse", 100_000, "short", 1, 3.5, LONG)
    client.execute_command("ARINSERT", "array:cursor", "a", "b")
    client.execute_command("VADD", "vectors", "VALUES", 2, 1, 2, "element")
    return ["array", "vectorset"]


def pairs(flat):
    return dict(zip(flat[::2], flat[1::2]))


def read_stream(call, key):
    groups = {}
    for group in map(pairs, call("XINFO", "GROUPS", key)):
        pending = call("XPENDING", key, group[b"name"], "-", "+", 1 << 30)
        groups[group[b"name"]] = group[b"last-delivered-id"], [(id, owner, count) for id, owner, _, count in pending]
    return call("XRANGE", key, "-", "+"), pairs(call("XINFO", "STREAM", key))[b"last-generated-id"], groups


def read(client, key):
    """Returns the type and the value of a key."""
    call = client.execute_command
    kind = call("TYPE", key).decode()
    readers = {
        "string": lambda: call("GET", key),
        "hash": lambda: pairs(call("HGETALL", key)),
        "list": lambda: call("LRANGE", key, 0, -1),
        "zset": lambda: {
            member: float(score) for member, score in pairs(call("ZRANGE", key, 0, -1, "WITHSCORES")).items()
        },
        "set": lambda: sorted(call("SMEMBERS", key)),
        "stream": lambda: read_stream(call, key),
    }
    return kind, readers[kind]() if kind in readers else None


def libraries(client):
    listed = map(pairs, client.execute_command("FUNCTION", "LIST", "WITHCODE"))
    return {each[b"library_name"]: each[b"library_code"] for each in listed}


def differences(old, new):
    """Returns the keys whose type, value or expiry times differ between two servers."""

    def expiry_times(client, key, fields):
        found = [client.execute_command("PEXPIRETIME", key)]
        if fields:
            found += client.execute_command("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
        return found

    has_field_expiry_times, found = has(old, "hpexpiretime"), []
    for key in set(old.execute_command("KEYS", "*")) | set(new.execute_command("KEYS", "*")):
        (kind, value), actual = read(old, key), read(new, key)
        if (kind, value) != actual:
            found.append((key, (kind, value), actual))
            continue
        fields = list(value) if kind == "hash" and has_field_expiry_times else []
        times = expiry_times(old, key, fields), expiry_times(new, key, fields)
        if any(abs(first - second) > TTL_TOLERANCE_MS for first, second in zip(*times)):
            found.append((key, *times))
    return found


def save(port, name):
    def text(value):
        return value.decode(errors="replace")

    client, expected = connect(port), []
    fill(client)
    for key in sorted(client.execute_command("KEYS", "*")):
        kind, value = read(client, key)
        content = {
            "string": lambda: {"value": text(value)},
            "hash": lambda: {"hash": {text(field): text(value[field]) for field in value}},
            "list": lambda: {"values": list(map(text, value))},
            "set": lambda: {"members": list(map(text, value))},
            "zset": lambda: {"entries": [{"member": text(member), "score": value[member]} for member in value]},
            "stream": lambda: {"entries": [{"msgs": [{"id": text(id)} for id, _ in value[0]]}]},
        }[kind]()
        encoding = text(client.execute_command("OBJECT", "ENCODING", key))
        expected.append(json.dumps({"db": 0, "key": text(key), "type": kind, "encoding": encoding, **content}))
    fill_unsupported(client)
    client.execute_command("SAVE")
    shutil.copy(text(client.execute_command("CONFIG", "GET", "dir")[1]) + "/dump.rdb", f"{name}.rdb")
    with open(f"{name}.json", "w") as file:
        file.write("[\n" + ",\n".join(expected) + "\n]\n")


if __name__ == "__main__":
    save(*sys.argv[1:])
