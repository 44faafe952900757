"""Options, which the README describes, and the validation of arguments."""

import inspect
import json
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, Protocol, TypeAlias, TypedDict

Duration: TypeAlias = float | timedelta
Tags: TypeAlias = str | Iterable[str]


class Serializer(Protocol):
    def dumps(self, value: Any, /) -> bytes | str: ...
    def loads(self, data: bytes, /) -> Any: ...


class Options(TypedDict, total=False):
    ttl: Duration | None
    refresh: Duration | None
    absent_ttl: Duration | None
    wait: Duration
    fail_open: bool


class CacheOptions(Options, total=False):
    serializer: Serializer
    lease: Duration
    load_max: Duration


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
        self.read_arguments = (b"FILL", self.lease_ms) + ((b"REFRESH", self.refresh_ms) if self.refresh_ms else ())

    def dumps(self, value: object) -> bytes:
        data = self.serializer.dumps(value)
        return data.encode() if isinstance(data, str) else data

    def loads(self, data: bytes | None) -> Any:
        return None if data is None else self.serializer.loads(data)


def milliseconds(name: str, duration: Duration, least: float = 0.001, most: float = 1e9) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not isinstance(seconds, (int, float)):
        raise TypeError(f"invalid {name} {duration!r}: expected a number of seconds or a timedelta")
    if not least <= seconds <= most:
        raise ValueError(f"invalid {name} {duration!r}: expected between {least:g} and {most:g} seconds")
    return round(seconds * 1000)


def strings(name: str, values: str | Iterable[str]) -> list[str]:
    """Returns the distinct keys or tags. A string counts as one, although it is iterable."""
    items = [values] if isinstance(values, (str, bytes)) or not isinstance(values, Iterable) else list(values)
    for item in items:
        if not isinstance(item, str):
            raise TypeError(f"invalid {name} {item!r}: expected a str, not {type(item).__name__}")
    return list(dict.fromkeys(items))


def expand(template: str | Callable[..., Any], call: inspect.BoundArguments) -> Any:
    """Computes a key or tags from the arguments of a decorated function."""
    if callable(template):
        return template(*call.args, **call.kwargs)
    try:
        return template.format(*call.args, **{**call.kwargs, **call.arguments})
    except (KeyError, IndexError) as error:
        raise ValueError(f"invalid format {template!r}: its fields must be among {call.signature}") from error
