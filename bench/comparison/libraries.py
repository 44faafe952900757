"""The experiment --libraries: each official client beside its language's usual Redis client.

Each language has a load program in library-load/, whose last argument is a JSON object:

    official      true for Quorate's client, which gets all `endpoints`. The Redis client connects to the first
    endpoints     a list of HOST:PORT
    prefix, keys  the keys are the prefix followed by each number below `keys`
    value_bytes   a key's value is the key, padded with "x" to this size
    callers       the number of tasks or threads, which share one client
    fill          true to write each key once, and print nothing
    write_share, warmup_s, duration_s
                  otherwise, each caller reads or writes one random key after another, first for the warm-up

It then prints a JSON object with `warmup_calls`, and with the `calls`, `elapsed_s` and `cpu_s` of the measurement. It
fails if a call fails, or if a read does not return its key's value.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import product

from . import Failure, performance
from .machines import Machines
from .pauses import PauseDetector
from .systems import System
from .workloads import CONNECTIONS, FILL_KEYS_PER_SECOND_MIN, OVERRUN_S_MAX, VALUE_BYTES, WARMUP_S, Clients, Workload

LARGE_VALUE_BYTES = 100_000
# There are fewer keys if their values would exceed this size, so that no server runs out of memory.
DATA_BYTES_MAX = 20_000_000
WRITE_SHARE = 0.1
# With more, a burst of large writes could exceed a Redis client's default timeout.
FILL_CALLERS = 16
# The other languages only open their connections during the warm-up, but Node.js also compiles the client.
NODE_WARMUP_S = 1
# The keys of systems.RIVALS. The others have no Redis protocol, or need a WAIT after each write.
RIVALS = ["fsync", "no-disk"]
# The suffixes of a system's name in the record.
OFFICIAL, REDIS = ", official client", ", Redis client"


@dataclass(frozen=True)
class Language:
    title: str
    # The load program, which runs in a subdirectory of the installed files.
    command: tuple[str, ...]
    # The names by which programs.py knows what the load program needs.
    needs: tuple[str, ...]
    warmup_s: float = WARMUP_S


PYTHON = ("env", "PYTHONPATH=../python-packages", "python3", "../load.py")
LANGUAGES = {
    "node": Language("Node.js", ("node", "../load.mts"), ("http", "ioredis"), NODE_WARMUP_S),
    "python": Language("Python with threads", (*PYTHON, "threads"), ("redis-py",)),
    "asyncio": Language("Python with asyncio", (*PYTHON, "asyncio"), ("redis-py",)),
    "go": Language("Go", ("library-load-go",), ("go-redis",)),
    "rust": Language("Rust", ("library-load-rust",), ("redis-rs",)),
}


@dataclass(frozen=True)
class Case:
    value_bytes: int
    callers: int
    write_share: float

    @property
    def name(self) -> str:
        size = "large-" if self.value_bytes == LARGE_VALUE_BYTES else ""
        return f"{size}{'mixed' if self.write_share else 'get'}-{self.callers}"

    @property
    def title(self) -> str:
        size = f"{self.value_bytes // 1000} kB" if self.value_bytes >= 1000 else f"{self.value_bytes} bytes"
        callers = "one caller" if self.callers == 1 else f"{self.callers} callers"
        return f"{size}, {callers}, " + (f"{self.write_share * 100:.0f} % writes" if self.write_share else "reads")


# The small values come first, so that they do not pay for the snapshots that the large ones cause.
CASES = [Case(*values) for values in product((VALUE_BYTES, LARGE_VALUE_BYTES), (1, CONNECTIONS), (0, WRITE_SHARE))]
WORKLOADS = {case.name: case for case in CASES}


def sample_name(language: str, workload: str) -> str:
    return f"{language}:{workload}"


@dataclass(frozen=True)
class Load:
    """One client of one language, in one case."""

    language: Language
    official: bool
    case: Case

    @property
    def prefix(self) -> str:
        # An official client would read a value that a Redis client has written as bytes, and not as text.
        return f"{'text' if self.official else 'bytes'}:{self.case.value_bytes}:"

    def keys(self, clients: Clients) -> int:
        return min(clients.keys, DATA_BYTES_MAX // self.case.value_bytes)

    def execute(self, clients: Clients, system: System, timeout_s: float, *, fill: bool) -> str:
        # Both clients start at the same server. An official client prefers its first endpoint.
        leader = f"{system.leader_host()}:"
        endpoints = system.endpoints("http" if self.official else "resp")
        settings = {
            "official": self.official,
            "endpoints": sorted(endpoints, key=lambda endpoint: not endpoint.startswith(leader)),
            "prefix": self.prefix,
            "keys": self.keys(clients),
            "value_bytes": self.case.value_bytes,
            "callers": self.case.callers,
            "fill": fill,
            "write_share": self.case.write_share,
            "warmup_s": self.language.warmup_s,
            "duration_s": clients.duration_s,
        }
        return clients.machine.start("load", *self.language.command, json.dumps(settings)).finish(timeout_s)

    def fill(self, clients: Clients, system: System) -> None:
        timeout_s = OVERRUN_S_MAX + self.keys(clients) / FILL_KEYS_PER_SECOND_MIN
        replace(self, case=replace(self.case, callers=FILL_CALLERS)).execute(clients, system, timeout_s, fill=True)

    def run(self, clients: Clients, system: System) -> dict[str, float]:
        timeout_s = OVERRUN_S_MAX + self.language.warmup_s + clients.duration_s
        result = json.loads(self.execute(clients, system, timeout_s, fill=False))
        if not (calls := result["calls"]):
            raise Failure(f"no call completed in {clients.duration_s} s")

        return {
            "per_second": calls / result["elapsed_s"],
            "client_cpu_us": result["cpu_s"] * 1e6 / calls,
            "requests": result["warmup_calls"] + calls,
        }


def measure(
    machines: Machines, clients: Clients, system: System, languages: list[str], workloads: list[str]
) -> Iterator[tuple[str, str, dict]]:
    """Starts the system, and yields the system's name with the client, the sample's name and its metrics."""
    system.start()
    detector = PauseDetector(machines)
    cases = [case for case in CASES if case.name in workloads]
    filled = set()

    # The two clients of a case run directly after each other, so that a drift of the machine affects both.
    for case, language, official in product(cases, languages, (True, False) if system.http_protocol else (False,)):
        load = Load(LANGUAGES[language], official, case)
        try:
            if load.prefix not in filled:
                load.fill(clients, system)
                filled.add(load.prefix)
            metrics = performance.measure_workload(clients, system, Workload(case.title, load.run), detector)
        except Failure as failure:
            metrics = {"failure": str(failure)}
        yield system.name + (OFFICIAL if official else REDIS), sample_name(language, case.name), metrics
