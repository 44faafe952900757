"""Converts between Python's keys and values, and their forms in the protocol of the HTTP clients' drivers."""

import base64
import json


def b64(data):
    return base64.b64encode(data).decode()


def encode_key(key):
    try:
        return key.decode()
    except UnicodeDecodeError:
        return {"b64": b64(key)}


def encode_value(value):
    if isinstance(value, str):
        return {"text": value}
    if isinstance(value, bytes):
        return {"b64": b64(value)}
    return {"json": json.dumps(value)}


def decode_value(value):
    [(form, text)] = value.items()
    return {"text": str, "b64": base64.b64decode, "json": json.loads}[form](text)


async def read(driver, key):
    """Returns the value of a key, which must exist."""
    entry = await driver.send("kv_get", key=key)
    assert entry, f"the key {key!r:.200} is missing"
    return decode_value(entry["value"])


def write(driver, key, value, **options):
    return driver.send("kv_set", key=key, value=encode_value(value), **options)
