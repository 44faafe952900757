"""The load program of `bench/compare --libraries` for Python. libraries.py defines its interface.

Usage: load.py threads|asyncio SETTINGS
"""

import asyncio
import json
import random
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import redis
import redis.asyncio

import quorate
import quorate.asyncio


@dataclass(frozen=True)
class Settings:
    official: bool
    endpoints: list[str]
    prefix: str
    keys: int
    value_bytes: int
    fill: bool
    callers: int
    write_share: float
    warmup_s: float
    duration_s: float


# Whether the call is a write, the key, and its value.
Call = tuple[bool, str, str | bytes]


class Load:
    """Chooses and checks the calls, for threads and for asyncio."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        keys = [f"{settings.prefix}{number}" for number in range(settings.keys)]
        texts = [key.ljust(settings.value_bytes, "x") for key in keys]
        # By default, redis-py returns bytes.
        self.pairs = [(key, text if settings.official else text.encode()) for key, text in zip(keys, texts)]

    def fills(self) -> list[Iterator[Call]]:
        """Returns the calls of each caller."""
        callers = self.settings.callers
        return [((True, *pair) for pair in self.pairs[caller::callers]) for caller in range(callers)]

    def calls_for(self, seconds: float) -> list[Iterator[Call]]:
        """Returns the calls of each caller."""
        end = time.monotonic() + seconds

        def calls() -> Iterator[Call]:
            while time.monotonic() < end:
                yield random.random() < self.settings.write_share, *random.choice(self.pairs)

        return [calls() for _ in range(self.settings.callers)]

    def check(self, key: str, expected: str | bytes, result: quorate.Entry | bytes | None) -> None:
        if (result.value if isinstance(result, quorate.Entry) else result) != expected:
            raise RuntimeError(f"a read of {key} did not return its value")


class Stopwatch:
    def __init__(self) -> None:
        self.started, self.cpu_before_s = time.monotonic(), time.process_time()

    def report(self, warmup_calls: int, calls: int) -> None:
        seconds = {"elapsed_s": time.monotonic() - self.started, "cpu_s": time.process_time() - self.cpu_before_s}
        print(json.dumps({"warmup_calls": warmup_calls, "calls": calls, **seconds}))


def with_threads(settings: Settings) -> None:
    load, url = Load(settings), f"redis://{settings.endpoints[0]}"
    client = quorate.Client(settings.endpoints) if settings.official else redis.Redis.from_url(url)

    def execute(calls: Iterator[Call]) -> int:
        count = 0
        for is_write, key, value in calls:
            if is_write:
                client.set(key, value)
            else:
                load.check(key, value, client.get(key))
            count += 1
        return count

    with client, ThreadPoolExecutor(settings.callers) as threads:
        if settings.fill:
            sum(threads.map(execute, load.fills()))
            return

        warmup_calls = sum(threads.map(execute, load.calls_for(settings.warmup_s)))
        stopwatch = Stopwatch()
        stopwatch.report(warmup_calls, sum(threads.map(execute, load.calls_for(settings.duration_s))))


async def with_asyncio(settings: Settings) -> None:
    load, url = Load(settings), f"redis://{settings.endpoints[0]}"
    client = quorate.asyncio.Client(settings.endpoints) if settings.official else redis.asyncio.Redis.from_url(url)

    async def execute(calls: Iterator[Call]) -> int:
        count = 0
        for is_write, key, value in calls:
            if is_write:
                await client.set(key, value)
            else:
                load.check(key, value, await client.get(key))
            count += 1
        return count

    async def run(callers: list[Iterator[Call]]) -> int:
        return sum(await asyncio.gather(*map(execute, callers)))

    async with client:
        if settings.fill:
            await run(load.fills())
            return

        warmup_calls = await run(load.calls_for(settings.warmup_s))
        stopwatch = Stopwatch()
        stopwatch.report(warmup_calls, await run(load.calls_for(settings.duration_s)))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["threads", text]:
            with_threads(Settings(**json.loads(text)))
        case ["asyncio", text]:
            asyncio.run(with_asyncio(Settings(**json.loads(text))))
        case _:
            sys.exit(__doc__)
