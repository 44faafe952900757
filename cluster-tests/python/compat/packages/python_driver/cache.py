"""The operations of driver.py that are the same over Redis and over HTTP: read-through, invalidation and locks.

A load fetches a missing key from the origin, which is an HTTP server in harness.py. over_redis.py and over_http.py
extend the two classes here for each client.
"""

import asyncio
import contextlib
import dataclasses
import http.client
import json
import statistics
import sys
import time
from urllib.parse import urlsplit

# The driver's configuration, which harness.py passes as the only argument.
CONFIG = json.loads(sys.argv[1])
# Each concurrent request may need a thread and a connection.
CONCURRENCY_MAX = 1000
# `hit_cost` alternates between this many plain reads and this many hits of `get_or_load`.
HIT_COST_ROUND = 20


class LoadError(Exception):
    pass


def seconds(message, *names):
    """Converts the fields NAME_ms that are present to arguments in seconds."""
    return {name: message[f"{name}_ms"] / 1000 for name in names if message.get(f"{name}_ms") is not None}


def read_options(request):
    options = seconds(request, "ttl", "refresh", "absent_ttl", "wait", "timeout")
    return options | {name: request[name] for name in ("tags", "fail_open") if request.get(name) is not None}


def lock_options(request):
    return {"label": request.get("label"), **seconds(request, "ttl", "wait", "timeout")}


def write_holder(holder):
    return holder and dataclasses.asdict(holder)


def load_many(request, keys):
    with contextlib.closing(http.client.HTTPConnection(urlsplit(CONFIG["origin"]).netloc)) as origin:
        origin.request("POST", "/load", json.dumps({"id": request["id"], "keys": keys}).encode())
        response = origin.getresponse()
        if response.status != 200:
            raise LoadError(f"the origin responded with status {response.status}")
        return json.load(response)


def load(request):
    value = load_many(request, [request["key"]]).get(request["key"])
    # JSON does not preserve the `lossy` value. The scenarios check that a miss returns it in the same form
    # as a hit.
    return {"pair": (1, 2)} if request.get("lossy") else value


def hit_cost_schedule(request):
    """Yields the name of the measurement for each call, in alternating rounds."""
    for _ in range(max(1, request["count"] // HIT_COST_ROUND)):
        yield from ["get_us"] * HIT_COST_ROUND + ["hit_us"] * HIT_COST_ROUND


def medians(samples):
    return {name: statistics.median(times) * 1e6 for name, times in samples.items()}


class SyncDriver:
    """Its methods are the operations. Each request runs in a thread. A subclass adds `read`, which takes no lease."""

    def __init__(self, cache):
        self.cache = cache
        self.locks = {}

    def get(self, request):
        value = self.cache.get_or_load(request["key"], lambda: load(request), **read_options(request))
        return repr(value) if request.get("lossy") else value

    def get_many(self, request):
        return self.cache.get_or_load_many(
            request["keys"], lambda keys: load_many(request, keys), **read_options(request)
        )

    def invalidate(self, request):
        self.cache.invalidate(request["tags"], **seconds(request, "timeout"))
        return True

    def lock(self, request):
        return self.lock_with(self.cache, request)

    def lock_with(self, cache, request):
        scope = contextlib.ExitStack()
        lock = scope.enter_context(cache.lock(request["name"], **lock_options(request)))
        self.locks[request["id"]] = (lock, scope)
        return lock.fence

    def lock_holder(self, request):
        return write_holder(self.cache.lock_holder(request["name"]))

    def unlock(self, request):
        self.locks[request["handle"]][1].close()
        return True

    def lock_set(self, request):
        self.locks[request["handle"]][0].set(request["key"], request["value"], **seconds(request, "ttl"))
        return True

    def await_lost(self, request):
        return self.locks[request["handle"]][0].lost.wait()

    def hit_cost(self, request):
        samples = {"get_us": [], "hit_us": []}
        for name in hit_cost_schedule(request):
            start = time.perf_counter()
            if name == "get_us":
                self.read(request["key"])
            else:
                self.cache.get_or_load(request["key"], lambda: load(request))
            samples[name].append(time.perf_counter() - start)
        return medians(samples)


class AsyncDriver:
    """The same operations for asyncio. Only the requests to the origin use threads."""

    def __init__(self, cache):
        self.cache = cache
        self.locks = {}

    async def get(self, request):
        value = await self.cache.get_or_load(
            request["key"], lambda: asyncio.to_thread(load, request), **read_options(request)
        )
        return repr(value) if request.get("lossy") else value

    async def get_many(self, request):
        return await self.cache.get_or_load_many(
            request["keys"], lambda keys: asyncio.to_thread(load_many, request, keys), **read_options(request)
        )

    async def invalidate(self, request):
        await self.cache.invalidate(request["tags"], **seconds(request, "timeout"))
        return True

    async def lock(self, request):
        return await self.lock_with(self.cache, request)

    async def lock_with(self, cache, request):
        scope = contextlib.AsyncExitStack()
        lock = await scope.enter_async_context(cache.lock(request["name"], **lock_options(request)))
        self.locks[request["id"]] = (lock, scope)
        return lock.fence

    async def lock_holder(self, request):
        return write_holder(await self.cache.lock_holder(request["name"]))

    async def unlock(self, request):
        await self.locks[request["handle"]][1].aclose()
        return True

    async def lock_set(self, request):
        await self.locks[request["handle"]][0].set(request["key"], request["value"], **seconds(request, "ttl"))
        return True

    async def await_lost(self, request):
        return await self.locks[request["handle"]][0].lost.wait()

    async def hit_cost(self, request):
        samples = {"get_us": [], "hit_us": []}
        for name in hit_cost_schedule(request):
            start = time.perf_counter()
            if name == "get_us":
                await self.read(request["key"])
            else:
                await self.cache.get_or_load(request["key"], lambda: asyncio.to_thread(load, request))
            samples[name].append(time.perf_counter() - start)
        return medians(samples)
