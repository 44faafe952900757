"""Parses the JSON of a node, so that a stored value which Python cannot parse affects only its own key.

A node stores any valid JSON, but Python limits the digits of an integer and the depth of nesting.
"""

import json
import re
from dataclasses import dataclass
from typing import Any

# This cannot match inside a string, where every quote has a backslash before it.
_VALUE_FIELD = re.compile(r'[{,]\s*"value"\s*:\s*')
_NUMBER = re.compile(r"-?\d+")
_STRING_OR_BRACKET = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|[\[\]{}]')
_decoder = json.JSONDecoder()


@dataclass(frozen=True, slots=True)
class Unparsed:
    """Stands for a stored value that exceeds a limit of the parser. It never reaches the application."""

    error: Exception


def parse_value(text: str) -> Any:
    """Returns a stored value, or Unparsed. Raises JSONDecodeError if the text is not JSON."""
    try:
        return json.loads(text)
    except json.JSONDecodeError:
        raise
    except (ValueError, RecursionError) as error:
        return Unparsed(error)


def parse_document(text: str) -> Any:
    """Returns a response or an event, in which each field `value` may be Unparsed."""
    document = parse_value(text)
    return _parse_values_separately(text) if isinstance(document, Unparsed) else document


def _parse_values_separately(text: str) -> Any:
    # The outline is the document with an index into `values` in place of each value.
    outline, position = [], 0
    values: list[Any] = []
    while field := _VALUE_FIELD.search(text, position):
        outline.append(f"{text[position : field.end()]}{len(values)}")
        value, position = _read_value(text, field.end())
        values.append(value)
    outline.append(text[position:])

    def restore(fields: dict[str, Any]) -> dict[str, Any]:
        return fields | {"value": values[fields["value"]]} if "value" in fields else fields

    return json.loads("".join(outline), object_hook=restore)


def _read_value(text: str, start: int) -> tuple[Any, int]:
    """Returns the value that begins at `start`, and the position after it."""
    try:
        return _decoder.raw_decode(text, start)
    except json.JSONDecodeError:
        raise
    except (ValueError, RecursionError) as error:
        return Unparsed(error), _end_of_value(text, start)


def _end_of_value(text: str, start: int) -> int:
    """Returns the position after an integer, an array or an object."""
    if number := _NUMBER.match(text, start):
        return number.end()

    depth = 0
    for token in _STRING_OR_BRACKET.finditer(text, start):
        depth += (token[0] in "[{") - (token[0] in "]}")
        if depth == 0:
            return token.end()
    raise json.JSONDecodeError("Unterminated value", text, start)
