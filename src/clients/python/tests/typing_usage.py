"""Checked with `mypy --strict`, and never executed. An unneeded `type: ignore` is an error, so each asserts one."""

import pickle
from datetime import timedelta
from typing import assert_type

import redis
import redis.asyncio

import quorate
import quorate.asyncio


def synchronous(client: redis.Redis | redis.RedisCluster) -> None:
    cache = quorate.Cache(client, ttl=timedelta(minutes=5), serializer=pickle)
    assert_type(cache.get_or_load("key", lambda: 1, tags="tag", refresh=0.5), int)
    assert_type(cache.get_or_load_many(["a"], lambda keys: {key: len(key) for key in keys}), dict[str, int])
    cache.get_or_load("key", lambda: 1, ttl_ms=5)  # type: ignore[call-arg]

    @cache.cached("user:{user_id}", tags=lambda user_id, **_: [f"user:{user_id}"])
    def name(user_id: int, *, short: bool = False) -> str | None:
        return None

    assert_type(name(1, short=True), str | None)
    name("1")  # type: ignore[arg-type]

    with cache.lock("job", ttl=10, label="web-1") as lock:
        assert_type(cache.lock_holder("job"), quorate.LockHolder | None)
        assert_type(lock.fence, int)
        assert_type(lock.lost.wait(1), bool)
        lock.set("report", [1])


async def asynchronous(client: redis.asyncio.Redis | redis.asyncio.RedisCluster) -> None:
    cache = quorate.asyncio.Cache(client, fail_open=True, timeout=2)
    quorate.Cache(client)  # type: ignore[arg-type]

    @cache.cached("user:{user_id}")
    async def name(user_id: int) -> str:
        return "Ann"

    assert_type(await name(1), str)
    assert_type(await cache.get_or_load("key", lambda: name(1)), str)
    await name(id=1)  # type: ignore[call-arg]

    async with cache.lock("job") as lock:
        await lock.lost.wait()
        await lock.set("report", [1], ttl=60)


def over_http(client: quorate.Client) -> None:
    quorate.Client(["node1", "node2"], token="secret", timeout=timedelta(seconds=2), discovery=True, ttl=60)
    quorate.Client("node1", serializer=pickle, token=lambda: "secret", on_attempt=lambda attempt: attempt.duration)
    assert_type(client.get_many(["a"], timeout=1, consistency="local"), dict[str | bytes, quorate.Entry])
    client.set_many({"a": 1}, ttl=60)
    assert_type(client.get(b"key"), quorate.Entry | None)
    assert_type(client.compare_and_swap("key", 1, "value"), quorate.Written | None)
    assert_type(client.batch([quorate.Get("a"), quorate.Increment("b", ttl=5)]), list[quorate.Result])
    assert_type(client.get_or_load_many([b"a"], lambda keys: {key: len(key) for key in keys}), dict[bytes, int])

    with client.lock("job") as lock, client.watch("user:") as changes:
        assert_type(client.increment("runs", lock=lock), int)
        assert_type(next(changes), quorate.Event)


async def over_http_with_asyncio(client: quorate.asyncio.Client) -> None:
    assert_type(await client.set("key", b"value", if_absent=True), quorate.Written)
    assert_type([entry async for entry in client.scan("user:")], list[quorate.Entry])

    async with client.watch() as changes:
        async for event in changes:
            assert_type(event.entry, quorate.Entry | None)
