"""Options, which the README describes, and the validation of arguments."""

import json
from collections.abc import Iterable
from datetime import timedelta
from typing import Any, Protocol, TypeAlias, TypedDict, TypeVar

Duration: TypeAlias = float | timedelta
Key: TypeAlias = str | bytes
Tags: TypeAlias = str | Iterable[str]
K = TypeVar("K", str, bytes)


class Serializer(Protocol):
    """Converts the values of a `Cache` or a `Client`. The modules `json` and `pickle` are serializers."""

    def dumps(self, value: Any, /) -> bytes | str: ...
    def loads(self, data: bytes, /) -> Any: ...


class Options(TypedDict, total=False):
    """The options of a load, which a call can override. Times are seconds or a `timedelta`."""

    ttl: Duration | None
    """The TTL of a loaded value. The default is that of the namespace."""
    refresh: Duration | None
    """In this last part of the TTL, one caller loads the value again."""
    absent_ttl: Duration | None
    """How long a loader's None is cached: `ttl` or 60 seconds by default, and not at all with 0."""
    wait: Duration
    """How long to wait for another caller's load before raising WaitTimeout: 10 seconds by default."""
    fail_open: bool
    """Whether to call the loader and store nothing, instead of raising CacheUnavailable."""


class LoadOptions(Options, total=False):
    lease: Duration
    """The duration of a fill lease, which is the exclusive right to load one missing key. It is renewed during a load,
    and lasts 5 seconds by default, and at most 60.
    """
    load_max: Duration
    """Renewal stops after this time, so that a hung loader does not block its key: 300 seconds by default."""


class CacheOptions(LoadOptions, total=False):
    serializer: Serializer


class Settings:
    """A cache's options with a call's overrides, validated and in milliseconds."""

    def __init__(self, defaults: CacheOptions, overrides: Options) -> None:
        for given, known in ((defaults, CacheOptions.__annotations__), (overrides, Options.__annotations__)):
            if unknown := given.keys() - known:
                raise TypeError(f"unknown option {unknown.pop()!r}: expected one of {', '.join(known)}")
        options: Any = {name: value for name, value in {**defaults, **overrides}.items() if value is not None}
        self.ttl_ms = milliseconds("ttl", options["ttl"]) if "ttl" in options else None
        self.refresh_ms = milliseconds("refresh", options.get("refresh", 0), least=0)
        self.absent_ttl_ms = milliseconds("absent_ttl", options.get("absent_ttl", options.get("ttl", 60)), least=0)
        self.wait_ms = milliseconds("wait", options.get("wait", 10), least=0)
        self.lease_ms = milliseconds("lease", options.get("lease", 5), most=60)
        self.load_max_ms = milliseconds("load_max", options.get("load_max", 300))
        self.fail_open: bool = options.get("fail_open", False)
        if not isinstance(self.fail_open, bool):  # The string "false" would count as true.
            raise TypeError(f"invalid fail_open {self.fail_open!r}: expected True or False")
        self.serializer: Serializer = options.get("serializer", json)

    def dumps(self, value: object) -> bytes:
        if self.serializer is json:
            text = json.dumps(value, allow_nan=False)
            check_dict_keys(value)
            return text.encode()

        data = self.serializer.dumps(value)
        return data.encode() if isinstance(data, str) else data

    def loads(self, data: bytes | None) -> Any:
        if data is None:
            return None
        return _json_or_raw(data) if self.serializer is json else self.serializer.loads(data)


def check_dict_keys(value: object) -> None:
    """Refuses a key that `json` would silently convert to a string. Encode the value first, which rules out a cycle."""
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            for key in item:
                if not isinstance(key, str):
                    raise TypeError(f"invalid dict key {key!r} in a value: JSON needs a str, not {type(key).__name__}")
            pending.extend(item.values())
        elif isinstance(item, (list, tuple)):
            pending.extend(item)


def _json_or_raw(data: bytes) -> Any:
    """Other clients store strings and bytes without JSON. Those are valid values, which a load must not replace."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return data

    try:
        return json.loads(text)
    except json.JSONDecodeError:  # JSON that exceeds a limit of the parser must not be mistaken for a string.
        return text


def milliseconds(name: str, duration: Duration, least: float = 0.001, most: float = 1e9) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not isinstance(seconds, (int, float)):
        raise TypeError(f"invalid {name} {duration!r}: expected a number of seconds or a timedelta")
    if not least <= seconds <= most:
        raise ValueError(f"invalid {name} {duration!r}: expected between {least:g} and {most:g} seconds")
    return round(seconds * 1000)


def distinct_tags(values: Tags) -> list[str]:
    """Returns the distinct tags. A string counts as one, although it is iterable."""
    items = [values] if isinstance(values, (str, bytes)) or not isinstance(values, Iterable) else list(values)
    for item in items:
        if not isinstance(item, str):
            raise TypeError(f"invalid tag {item!r}: expected a str, not {type(item).__name__}")
    return list(dict.fromkeys(items))


def checked_key(key: object) -> Key:
    if not isinstance(key, (str, bytes)):
        raise TypeError(f"invalid key {key!r}: expected str or bytes, not {type(key).__name__}")
    return key


def distinct_keys(keys: Key | Iterable[Key]) -> list[Key]:
    """Returns the keys without repetitions. A string counts as one key, although it is iterable."""
    if isinstance(keys, (str, bytes)) or not isinstance(keys, Iterable):
        return [checked_key(keys)]
    return list(dict.fromkeys(checked_key(key) for key in keys))
