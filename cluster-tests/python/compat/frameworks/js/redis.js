// node-redis with client-side caching.
"use strict";

const assert = require("node:assert");
const { BasicClientSideCache, createClient } = require("redis");
const { closeAfterCase, standalonePort, runCases, until } = require("./cases");

async function connect(options) {
  const client = closeAfterCase(createClient({ socket: { host: "127.0.0.1", port: standalonePort }, RESP: 3, ...options }));
  return client.on("error", () => {}).connect();
}

const caching = () => new BasicClientSideCache({ ttl: 0, maxEntries: 0, evictPolicy: "LRU" });

runCases({
  async "reads are cached until invalidated"() {
    const clientSideCache = caching();
    const [near, other] = [await connect({ clientSideCache }), await connect()];
    await other.set("near", "1");
    for (let read = 0; read < 3; read++) assert.strictEqual(await near.get("near"), "1");
    assert.strictEqual(clientSideCache.stats().hitCount, 2);
    await other.set("near", "2");
    await until(async () => (await near.get("near")) === "2");
    await other.hSet("{near}hash", "field", "1");
    assert.deepStrictEqual({ ...(await near.hGetAll("{near}hash")) }, { field: "1" });
    await other.hSet("{near}hash", "field", "2");
    await until(async () => (await near.hGet("{near}hash", "field")) === "2");
  },

  async "a flush invalidates the cache"() {
    const [near, other] = [await connect({ clientSideCache: caching() }), await connect()];
    await other.set("gone", "1");
    assert.strictEqual(await near.get("gone"), "1");
    await other.flushDb();
    await until(async () => (await near.get("gone")) === null);
  },
});
