"""Generates values as other programs write them, and compares JSON texts without the limits of a parser."""

import functools
import json
import random
import re
from dataclasses import dataclass
from decimal import Decimal

# A reader may split its lines at these, and a terminal may obey them.
CONTROLS = "\n\r\0\x0b\x0c\x1b\x1c\x7f\x85\x9b\u2028\u2029"
FRAGMENTS = [*CONTROLS, *'"\\[]{},: é😀a', "\r\n", "\n\n", "\ndata: 1", '{"value":[', ',"large":true', "9" * 20]
ESCAPES = [r"\ud83d", r"\ude00", r"\ud83d\ude00", r"\/", r"\u0000"]
NUMBERS = ["0", "-1", "1.10", "1E+2", "0.12345678901234567890", "9007199254740993", "-25000000000000000001", "7" * 400]
SPACES = ["", "", " ", "\t", "\n", "\r", "\r\n", "\n\n", "\n    "]
TOKEN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|[\w.+-]+|\S')

RANDOM_TEXTS = 60
# Python parses 4,300 digits and about 1,000 levels, serde_json 128 levels, and Go 10,000.
EXTREME_DIGITS = 5_000
EXTREME_DEPTHS = [200, 2_000, 12_000]
EVENT_VALUE_BYTES_MAX = 256 << 10


@dataclass(frozen=True)
class StoredText:
    """`is_extreme` marks JSON that exceeds the limits of some parser."""

    key: str
    text: str
    is_json: bool
    is_extreme: bool = False

    @property
    def is_large(self) -> bool:
        return len(self.text.encode()) > EVENT_VALUE_BYTES_MAX


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def texts(self, prefix: str) -> list[StoredText]:
        """The order is random, so that a value which stops a watch has others after it."""
        values = [(self.document(), True, False) for _ in range(RANDOM_TEXTS)]
        values += [(self.text(), False, False) for _ in range(RANDOM_TEXTS // 4)]
        values += [(number, True, False) for number in NUMBERS]
        values += [(text, True, True) for text in self.extremes()]
        values.append((f'[\n  "{"x" * EVENT_VALUE_BYTES_MAX}",\n  {self.document()}\n]', True, False))

        self.random.shuffle(values)
        return [StoredText(f"{prefix}{index}:{self.text()}", *value) for index, value in enumerate(values)]

    def extremes(self) -> list[str]:
        digits = "8" * EXTREME_DIGITS
        texts = [digits, f'{{"value":[{self.document()},-{digits}]}}']
        for depth in EXTREME_DEPTHS:
            texts.append("[" * depth + self.document() + "]" * depth)
            texts.append('{"value":' * depth + f"[{self.document()},{2**64}]" + "}" * depth)
        return texts

    def text(self) -> str:
        return "".join(self.random.choices(FRAGMENTS, k=self.random.randrange(5)))

    def document(self) -> str:
        """Returns an array or an object, because a JSON string is stored as bytes."""
        return self.spaced(self.container(depth=3))

    def container(self, depth: int) -> str:
        values = [self.spaced(self.value(depth - 1)) for _ in range(self.random.randrange(4))]
        if self.random.random() < 0.5:
            return f"[{','.join(values)}]"

        # The names are distinct and no numbers, because parsers merge or sort those.
        names = ['"value"', '"__proto__"', *(self.string(start) for start in "ab")]
        self.random.shuffle(names)
        return "{" + ",".join(f"{self.spaced(name)}:{value}" for name, value in zip(names, values)) + "}"

    def value(self, depth: int) -> str:
        if depth > 0 and self.random.random() < 0.4:
            return self.container(depth)
        return self.random.choice([self.string(), self.string(), self.random.choice([*NUMBERS, "null", "true"])])

    def string(self, start: str = "") -> str:
        encoded = json.dumps(start + self.text(), ensure_ascii=self.random.random() < 0.2)
        return encoded[:-1] + self.random.choice(["", "", *ESCAPES]) + '"'

    def spaced(self, text: str) -> str:
        return self.random.choice(SPACES) + text + self.random.choice(SPACES)


@functools.cache  # Each client returns the same long texts several times.
def tokens(text: str) -> list[str]:
    """Returns the tokens of JSON. Strings have one form, and numbers stay as they are written."""
    return [json.dumps(json.loads(token)) if token[0] == '"' else token for token in TOKEN.findall(text)]


def is_same_after_parsing(stored: str, actual: str) -> bool:
    """Compares JSON with what a client has parsed and encoded again. Only an integer must keep its digits."""

    def is_same(expected: str, found: str) -> bool:
        if expected == found or expected[0] not in "-0123456789":
            return expected == found
        number = Decimal if expected.lstrip("-").isdecimal() else float
        return number(expected) == number(found)

    expected, found = tokens(stored), tokens(actual)
    return len(expected) == len(found) and all(map(is_same, expected, found))
