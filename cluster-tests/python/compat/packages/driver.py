"""Executes the scenarios' requests with the Python package: `python driver.py CONFIG`, with JSON lines on stdio."""

import asyncio
import contextlib
import http.client
import json
import os
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import redis
import redis.asyncio
import redis.asyncio.cluster
import redis.asyncio.retry
import redis.asyncio.sentinel
import redis.backoff
import redis.cluster
import redis.retry
import redis.sentinel

import quorate
import quorate.asyncio

CONFIG = json.loads(sys.argv[1])
# Each concurrent request may need a thread and a connection.
CONCURRENCY_MAX = 1000
HIT_COST_ROUND = 20


class LoadError(Exception):
    pass


ERRORS = {
    LoadError: "load",
    quorate.WaitTimeout: "wait-timeout",
    quorate.CacheUnavailable: "unavailable",
    quorate.LockTimeout: "lock-timeout",
    quorate.LockLost: "lock-lost",
}


class ReversedJson:
    def dumps(self, value):
        return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()[::-1]

    def loads(self, data):
        return json.loads(data[::-1])


def seconds(message, *names):
    """Converts the fields NAME_ms that are present to arguments in seconds."""
    return {name: message[f"{name}_ms"] / 1000 for name in names if message.get(f"{name}_ms") is not None}


def read_options(request):
    options = seconds(request, "ttl", "refresh", "absent_ttl", "wait")
    return options | {name: request[name] for name in ("tags", "fail_open") if request.get(name) is not None}


def cache_options():
    serializer = ReversedJson() if CONFIG.get("serializer") == "reversed" else json
    return {"serializer": serializer, **seconds(CONFIG, "lease", "load_max")}


def connect(library, mode):
    """Creates a client of `redis` or `redis.asyncio`."""
    addresses = [(host, int(port)) for host, port in (address.rsplit(":", 1) for address in CONFIG["addresses"])]
    if CONFIG.get("has_default_client"):
        return library.Redis(host=addresses[0][0], port=addresses[0][1])
    timeout = CONFIG.get("timeout_ms", 10_000) / 1000
    timeouts = {"socket_timeout": timeout, "socket_connect_timeout": timeout}
    options = {"max_connections": CONCURRENCY_MAX, **timeouts}
    # The default number of retries depends on the version of redis-py, and multiplies the timeout.
    retry = library.retry.Retry(redis.backoff.NoBackoff(), 1)
    if mode == "cluster":
        nodes = [library.cluster.ClusterNode(*address) for address in addresses]
        if redis.VERSION >= (6,):
            options["retry"] = retry
        return library.cluster.RedisCluster(startup_nodes=nodes, **options)
    if mode == "sentinel":
        sentinel = library.sentinel.Sentinel(addresses, sentinel_kwargs={"retry": retry, **timeouts})
        return sentinel.master_for(CONFIG["service"], retry=retry, **options)
    return library.Redis(host=addresses[0][0], port=addresses[0][1], retry=retry, **options)


def load_many(request, keys):
    with contextlib.closing(http.client.HTTPConnection(urlsplit(CONFIG["origin"]).netloc)) as origin:
        origin.request("POST", "/load", json.dumps({"id": request["id"], "keys": keys}).encode())
        response = origin.getresponse()
        if response.status != 200:
            raise LoadError(f"the origin responded with status {response.status}")
        return json.load(response)


def load(request):
    value = load_many(request, [request["key"]]).get(request["key"])
    return {1: (1, 2)} if request.get("lossy") else value


def hit_cost_schedule(request):
    """Yields the name of the measurement for each call, in alternating rounds."""
    for _ in range(max(1, request["count"] // HIT_COST_ROUND)):
        yield from ["get_us"] * HIT_COST_ROUND + ["hit_us"] * HIT_COST_ROUND


def medians(samples):
    return {name: statistics.median(times) * 1e6 for name, times in samples.items()}


class SyncDriver:
    """Its methods are the operations. Each request runs in a thread."""

    def __init__(self):
        self.locks = {}
        try:
            self.client = connect(redis, CONFIG["mode"])
        except redis.exceptions.RedisClusterException:
            # This client cannot be created without a reachable node, so the package never sees it in that state.
            print("no node is reachable, so a standalone client replaces the cluster client", file=sys.stderr)
            self.client = connect(redis, "standalone")
        self.cache = quorate.Cache(self.client, **cache_options())

    def get(self, request):
        value = self.cache.get_or_load(request["key"], lambda: load(request), **read_options(request))
        return repr(value) if request.get("lossy") else value

    def get_many(self, request):
        return self.cache.get_or_load_many(
            request["keys"], lambda keys: load_many(request, keys), **read_options(request)
        )

    def invalidate(self, request):
        self.cache.invalidate(request["tags"])
        return True

    def delete(self, request):
        self.cache.delete(request["keys"])
        return True

    def plain_get(self, request):
        if (data := self.client.get(request["key"])) is not None:
            return json.loads(data)
        value = load(request)
        self.client.set(request["key"], json.dumps(value), px=request["ttl_ms"])
        return value

    def lock(self, request):
        scope = contextlib.ExitStack()
        lock = scope.enter_context(self.cache.lock(request["name"], **seconds(request, "ttl", "wait")))
        self.locks[request["id"]] = (lock, scope)
        return lock.fence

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
                json.loads(self.client.get(request["key"]))
            else:
                self.cache.get_or_load(request["key"], lambda: load(request))
            samples[name].append(time.perf_counter() - start)
        return medians(samples)


class AsyncDriver:
    """The same operations for asyncio. Only the requests to the origin use threads."""

    def __init__(self):
        self.locks = {}
        self.client = connect(redis.asyncio, CONFIG["mode"])
        self.cache = quorate.asyncio.Cache(self.client, **cache_options(), **seconds(CONFIG, "timeout"))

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
        await self.cache.invalidate(request["tags"])
        return True

    async def delete(self, request):
        await self.cache.delete(request["keys"])
        return True

    async def plain_get(self, request):
        if (data := await self.client.get(request["key"])) is not None:
            return json.loads(data)
        value = await asyncio.to_thread(load, request)
        await self.client.set(request["key"], json.dumps(value), px=request["ttl_ms"])
        return value

    async def lock(self, request):
        scope = contextlib.AsyncExitStack()
        lock = await scope.enter_async_context(self.cache.lock(request["name"], **seconds(request, "ttl", "wait")))
        self.locks[request["id"]] = (lock, scope)
        return lock.fence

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
                json.loads(await self.client.get(request["key"]))
            else:
                await self.cache.get_or_load(request["key"], lambda: asyncio.to_thread(load, request))
            samples[name].append(time.perf_counter() - start)
        return medians(samples)


async def execute(driver, request):
    if copies := request.pop("copies", None):
        return await asyncio.gather(*(execute(driver, request) for _ in range(copies)))
    if isinstance(driver, SyncDriver):
        return await asyncio.to_thread(getattr(driver, request["op"]), request)
    return await getattr(driver, request["op"])(request)


async def respond(driver, request):
    try:
        reply = {"ok": await execute(driver, request)}
    except Exception as error:
        reply = {"error": ERRORS.get(type(error), "other"), "message": f"{type(error).__name__}: {error}"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)


async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(CONCURRENCY_MAX))
    driver = AsyncDriver() if CONFIG["client"] == "redis-py-asyncio" else SyncDriver()
    print(json.dumps({"ready": True}), flush=True)
    tasks = set()
    while line := await asyncio.to_thread(sys.stdin.readline):
        task = asyncio.create_task(respond(driver, json.loads(line)))
        tasks.add(task)
        task.add_done_callback(tasks.discard)
    # A normal exit would wait for the loaders that a scenario has left blocked.
    os._exit(0)


asyncio.run(main())
