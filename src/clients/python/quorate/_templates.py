"""Computes the key and the tags of `cached` from the arguments of a call."""

import gc
import inspect
import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from types import FunctionType, ModuleType
from typing import Any, TypeAlias

from ._options import Key, Tags, checked_key, distinct_tags

Template: TypeAlias = str | Callable[..., Any]

# What may be a memory address, however the text around it was escaped or converted.
_ADDRESS = re.compile(r"0x[0-9a-f]{6,16}(?![0-9a-f])", re.IGNORECASE)
# The default text of an object, a function or a generator, such as `<User object at 0x7f5d2c1b3e50>`.
_DEFAULT_TEXT = re.compile(r"([ +_-]|%20)at\1(0x[0-9a-f]+)([>;,:]|%3E)", re.IGNORECASE)
# How many objects in the arguments are compared with a number that is not in such a text.
_COMPARED_MAX = 1000


def key_of(template: Template, call: inspect.BoundArguments) -> Key:
    key = checked_key(_expand(template, call))
    _refuse_addresses("key", key if isinstance(key, str) else key.decode("latin-1"), template, call)
    return key


def tags_of(templates: list[str] | Callable[..., Tags], call: inspect.BoundArguments) -> list[str]:
    tags = []
    for template in [templates] if callable(templates) else templates:
        for tag in distinct_tags(_expand(template, call)):
            _refuse_addresses("tag", tag, template, call)
            tags.append(tag)
    return tags


def _expand(template: Template, call: inspect.BoundArguments) -> Any:
    if callable(template):
        return template(*call.args, **call.kwargs)
    try:
        return template.format(*call.args, **_fields(call))
    except (KeyError, IndexError) as error:
        raise ValueError(f"invalid format {template!r}: its fields must be among {call.signature}") from error


def _fields(call: inspect.BoundArguments) -> dict[str, Any]:
    return {**call.kwargs, **call.arguments}


def _refuse_addresses(kind: str, text: str, template: Template, call: inspect.BoundArguments) -> None:
    """Python reuses an address for later objects, so their calls would get this call's value."""
    for address in _ADDRESS.finditer(text):
        if culprit := _culprit(address, _fields(call)):
            source = "its function" if callable(template) else f"the format {template!r}"
            raise TypeError(
                f"invalid {kind} {text!r} from {source}: {culprit} gives a memory address, which other objects "
                "will have later; use an attribute that identifies the object, such as its id"
            )


def _culprit(address: re.Match[str], fields: Mapping[str, Any]) -> str | None:
    """Describes the source of an address, or returns None if it is only data, such as a traceback in a string."""
    identity, text = int(address[0], 16), address[0].lower()
    is_default_text = any(found[2] == address[0] for found in _DEFAULT_TEXT.finditer(address.string))
    for name, item in islice(_contents(fields), None if is_default_text else _COMPARED_MAX):
        if id(item) == identity:
            return f"the field {name!r}"
        if (isinstance(item, str) and text in item.lower()) or (
            isinstance(item, bytes) and text.encode() in item.lower()
        ):
            return None
    return "a computed object" if is_default_text else None


def _contents(fields: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yields the arguments and the objects in them, nearest first, each with the name of its argument."""
    pending = deque(fields.items())
    seen = set()
    while pending:
        name, item = pending.popleft()
        if id(item) in seen:
            continue
        seen.add(id(item))
        yield name, item

        # Code refers to most of the process. The garbage collector skips a dict's keys if all are strings.
        if not isinstance(item, (type, ModuleType, FunctionType)):
            keys = list(item) if isinstance(item, dict) else []
            pending.extend((name, part) for part in keys + gc.get_referents(item))
