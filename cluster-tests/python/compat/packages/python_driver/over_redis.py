"""The operations of driver.py for the Python package's `Cache` over redis-py, synchronous and asyncio."""

import asyncio
import json
import sys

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
from python_driver.cache import CONCURRENCY_MAX, CONFIG, AsyncDriver, SyncDriver, load, seconds


class ReversedJson:
    # A custom serializer, whose output a scenario can distinguish from the default's.
    def dumps(self, value):
        return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()[::-1]

    def loads(self, data):
        return json.loads(data[::-1])


def cache_options():
    serializer = ReversedJson() if CONFIG.get("serializer") == "reversed" else json
    return {"serializer": serializer, **seconds(CONFIG, "lease", "load_max")}


def connect(library, mode):
    """Creates a client of `redis` or `redis.asyncio`."""
    addresses = [(host, int(port)) for host, port in (address.rsplit(":", 1) for address in CONFIG["addresses"])]
    # The scenario wants redis-py's defaults, including the size of its connection pool.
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


class SyncRedisDriver(SyncDriver):
    def __init__(self):
        try:
            self.client = connect(redis, CONFIG["mode"])
        except redis.exceptions.RedisClusterException:
            # This client cannot be created without a reachable node, so the package never sees it in that state.
            print("no node is reachable, so a standalone client replaces the cluster client", file=sys.stderr)
            self.client = connect(redis, "standalone")
        super().__init__(quorate.Cache(self.client, **cache_options()))

    def read(self, key):
        return json.loads(self.client.get(key))

    def delete(self, request):
        self.cache.delete(request["keys"])
        return True

    def plain_get(self, request):
        if (data := self.client.get(request["key"])) is not None:
            return json.loads(data)
        value = load(request)
        self.client.set(request["key"], json.dumps(value), px=request["ttl_ms"])
        return value


class AsyncRedisDriver(AsyncDriver):
    def __init__(self):
        self.client = connect(redis.asyncio, CONFIG["mode"])
        super().__init__(quorate.asyncio.Cache(self.client, **cache_options(), **seconds(CONFIG, "timeout")))

    async def read(self, key):
        return json.loads(await self.client.get(key))

    async def delete(self, request):
        await self.cache.delete(request["keys"])
        return True

    async def plain_get(self, request):
        if (data := await self.client.get(request["key"])) is not None:
            return json.loads(data)
        value = await asyncio.to_thread(load, request)
        await self.client.set(request["key"], json.dumps(value), px=request["ttl_ms"])
        return value
