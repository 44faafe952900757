"""The representation of keys, values and operations in the HTTP API."""

import contextlib
import json
import math
import re
from base64 import b64decode, b64encode
from collections.abc import Iterable
from dataclasses import dataclass
from json.encoder import encode_basestring
from typing import Any, assert_never
from urllib.parse import quote

from .._errors import DecodeError, Refused
from .._options import Duration, Key, check_dict_keys, checked_key, distinct_tags, milliseconds
from .._types import Compare, Delete, Entry, Get, Increment, Operation, Result, Set, Touch, Written
from . import refusals
from .documents import Unparsed, parse_value
from .messages import Response

_PATH_KEY = re.compile(rb"[ -.0-~]{1,1024}")  # Printable ASCII, except `/`.
_ESCAPES = [quote(chr(byte), safe="") for byte in range(128)]
_NODE_SECONDS_MAX = 60
_TTL_SECONDS_MAX = 100 * 365 * 86_400
_RAW_BYTES_MIN = 1024  # Below this size, base64 costs next to nothing.
_encoder = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Put(Set):
    """A Set outside a batch or a transaction, where the API accepts two more options."""

    keep_ttl: bool = False
    if_present: bool = False


def to_json(document: object) -> bytes:
    """Encodes a part of a request. An application's value is always inside it, and never the document itself."""
    # Base64 needs no escapes, and the encoder's search for them would take longer than all other work of a large write.
    if isinstance(document, dict) and "value_b64" in document:
        others = {name: field for name, field in document.items() if name != "value_b64"}
        rest = b"," + to_json(others)[1:] if others else b"}"
        return b'{"value_b64":"%b"%b' % (document["value_b64"].encode(), rest)

    text = _encoder.encode(document)
    check_dict_keys(document)
    return text.encode()


def duration(seconds: float) -> str:
    """Formats a timeout or a wait for a query, within the limits of the API."""
    return f"{max(1, round(min(seconds, _NODE_SECONDS_MAX) * 1000))}ms"


def key_bytes(key: Key) -> bytes:
    key = checked_key(key)
    return key.encode() if isinstance(key, str) else key


def key_location(key: bytes) -> tuple[str, dict[str, str]]:
    """Returns the last segment of a key's path, and its headers. A key that a proxy might normalise uses a header."""
    if _PATH_KEY.fullmatch(key) and key not in (b".", b".."):
        return key.decode().translate(_ESCAPES), {}
    return "", {"X-Quorate-Key": b64encode(key).decode()}


def text_prefix(prefix: bytes) -> str:
    """Returns the longest start of a prefix that is UTF-8, because a query can contain nothing else."""
    try:
        return prefix.decode()
    except UnicodeDecodeError as error:
        return prefix[: error.start].decode()


def key_fields(key: Key) -> dict[str, Any]:
    return {"key": key} if isinstance(key, str) else {"key_b64": b64encode(key_bytes(key)).decode()}


def read_key(fields: Any) -> Key:
    return b64decode(fields["key_b64"]) if "key_b64" in fields else str(fields["key"])


def value_fields(value: object) -> dict[str, Any]:
    if isinstance(value, (bytes, bytearray, memoryview)):
        return {"value_b64": b64encode(value).decode()}
    return {"value": value}


def read_value(fields: Any) -> Any:
    if "value_b64" in fields:
        # A collection with a binary element has all its strings in base64. It keeps the name of the field, so that
        # the application cannot mistake those strings for text.
        encoded = fields["value_b64"]
        return b64decode(encoded) if isinstance(encoded, str) else {"value_b64": encoded}

    value = fields["value"]
    # A string with a content type stands for stored bytes that are valid UTF-8, such as those from a Redis client.
    return value.encode() if isinstance(value, str) and "content_type" in fields else value


def check_parsed(key: Key, value: object) -> None:
    if isinstance(value, Unparsed):
        message = f"the value of {key!r} is JSON that Python cannot parse, so replace or delete it: {value.error}"
        raise DecodeError(message) from value.error


def read_raw_value(response: Response) -> Any:
    """Returns the value in a response of `/v1/raw`, as `read_value` would have returned it."""
    if "x-quorate-group" not in response.headers:  # Any body is a valid value, even the page of a misrouting proxy.
        raise ValueError("the response is not from a node")

    # A JSON string is stored as JSON only if it was written as bytes with that content type.
    content_type = response.headers["content-type"]
    if content_type == "application/json" and not response.body.lstrip().startswith(b'"'):
        return parse_value(response.body.decode())
    if content_type == "text/plain; charset=utf-8":
        with contextlib.suppress(UnicodeDecodeError):
            return response.body.decode()
    return response.body


class ValueSerializer:
    """The serializer of loads and locks over HTTP. Its data is a JSON object with the fields of a value."""

    def dumps(self, value: Any, /) -> bytes:
        return to_json(value_fields(value))

    def loads(self, data: bytes, /) -> Any:
        return read_value(json.loads(data))


def read_entry(fields: Any) -> Entry:
    tags = tuple(fields.get("tags", ()))
    return Entry(read_key(fields), read_value(fields), int(fields["version"]), fields.get("expires_in_ms"), tags)


def integer(name: str, value: object, least: int = 0, most: int = 2**64 - 1) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"invalid {name} {value!r}: expected an int")
    if not least <= value <= most:
        raise ValueError(f"invalid {name} {value}: expected between {least} and {most}")
    return value


def _ttl_fields(ttl: Duration | None) -> dict[str, Any]:
    if ttl is None:
        return {}
    return {"ttl_ms": None if ttl == math.inf else milliseconds("ttl", ttl, most=_TTL_SECONDS_MAX)}


def raw_query(operation: Put) -> str | None:
    """Returns the query with which `/v1/raw` stores large bytes without base64, or None if the write needs JSON.

    That route cannot set tags, keep a TTL, or override the namespace's default TTL with "never".
    """
    if not isinstance(operation.value, (bytes, bytearray, memoryview)) or len(operation.value) < _RAW_BYTES_MIN:
        return None
    # Tags may be an iterator, which only `body_fields` may consume.
    has_tags = not isinstance(operation.tags, (tuple, list, set, frozenset)) or bool(operation.tags)
    if has_tags or operation.keep_ttl or operation.ttl == math.inf:
        return None
    return "" if operation.ttl is None else f"&ttl={_ttl_fields(operation.ttl)['ttl_ms']}ms"


def body_fields(operation: Set | Increment | Touch) -> dict[str, Any]:
    """Returns the body of a write of one key. A batch uses the same fields."""
    match operation:
        case Set():
            fields = value_fields(operation.value) | _ttl_fields(operation.ttl)
            if isinstance(operation, Put) and operation.keep_ttl:
                if operation.ttl is not None:
                    raise ValueError("invalid ttl with keep_ttl: pass only one of them")
                fields["keep_ttl"] = True
            if tags := distinct_tags(operation.tags):
                fields["tags"] = tags
            return fields
        case Increment():
            by = integer("by", operation.by, least=-(2**63), most=2**63 - 1)
            # `init` is the value from which a missing key starts.
            return {"op": "incr", "by": by, "init": 0} | _ttl_fields(operation.ttl)
        case Touch(ttl=math.inf):
            return {"op": "persist"}
        case Touch():
            return {"op": "touch", "ttl_ms": milliseconds("ttl", operation.ttl, most=_TTL_SECONDS_MAX)}


def operation_fields(operation: Operation, namespace: str) -> dict[str, Any]:
    """Returns an operation of a batch or a transaction."""
    fields: dict[str, Any]
    match operation:
        case Get():
            fields = {"op": "get"}
        case Delete():
            fields = {"op": "delete"}
        case Set():
            fields = {"op": "set"} | body_fields(operation) | ({"if_absent": True} if operation.if_absent else {})
        case Increment() | Touch():
            fields = body_fields(operation)
        case _:
            raise TypeError(f"invalid operation {operation!r}: expected Get, Set, Delete, Increment or Touch")

    if isinstance(operation, (Set, Delete)) and operation.if_version is not None:
        fields["if_version"] = integer("if_version", operation.if_version)
    return fields | key_fields(operation.key) | {"ns": namespace}


def operation_json(operation: Operation, namespace: str) -> bytes:
    if isinstance(operation, Get):
        return get_json(operation.key, namespace)
    return to_json(operation_fields(operation, namespace))


def get_json(key: Key, namespace: str) -> bytes:
    return b'{"op":"get",%b}' % key_members(key, namespace)


def key_members(key: Key, namespace: str) -> bytes:
    """Returns the JSON members that name a key. This takes a tenth of the time of `to_json`."""
    if isinstance(key, str):
        return f'"key":{encode_basestring(key)},"ns":{encode_basestring(namespace)}'.encode()
    return f'"key_b64":"{b64encode(key_bytes(key)).decode()}","ns":{encode_basestring(namespace)}'.encode()


def batch_body(operations: Iterable[bytes]) -> bytes:
    return b'{"operations":[%b]}' % b",".join(operations)


def comparison_fields(comparison: Compare, namespace: str) -> dict[str, Any]:
    if (comparison.version is None) == (comparison.present is None):
        raise ValueError(f"invalid comparison {comparison!r}: expected either version or present")

    fields = key_fields(comparison.key) | {"ns": namespace}
    if comparison.version is not None:
        return fields | {"version": integer("version", comparison.version)}
    return fields | {"present": comparison.present}


def read_success(operation: Operation, fields: Any) -> Any:
    match operation:
        case Get():
            return read_entry(fields)
        case Set():
            return Written(int(fields["version"]), fields["created"])
        case Delete():
            return fields["deleted"]
        case Increment():
            return int(fields["value"])
        case Touch():
            return True
        case _:
            assert_never(operation)


def is_miss(fields: Any) -> bool:
    return bool(fields["status"] == 404 and fields.get("type") == "/problems/miss")


def read_result(operation: Operation, fields: Any) -> Result:
    """Converts one result of a batch or a transaction. The missing key of a write is still a refusal here."""
    if not 200 <= fields["status"] < 300:
        if isinstance(operation, Get) and is_miss(fields):
            return None
        return refusals.from_problem(fields["status"], fields)
    result: Result = read_success(operation, fields)
    return result


def public_result(operation: Operation, result: Result) -> Result:
    """Replaces the refusal of a missing key with the result that the client's method has for it."""
    if not isinstance(result, Refused):
        return result
    if isinstance(operation, Get):
        result.outcome = None
    elif isinstance(operation, Touch) and result.type == "miss" and result.outcome == "not_applied":
        return False
    return result
