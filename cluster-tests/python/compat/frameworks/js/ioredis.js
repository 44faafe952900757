// ioredis as applications use it.
"use strict";

const assert = require("node:assert");
const { connect, connectCluster, next, runCases, until } = require("./cases");

const KEYS = Array.from({ length: 300 }, (_, index) => `key-${index}`);

async function collect(stream) {
  const found = new Set();
  for await (const some of stream) some.forEach((key) => found.add(key));
  return found;
}

/** A custom command: decrements a stock level if enough is left. */
const TAKE = {
  numberOfKeys: 1,
  lua: `local left = tonumber(redis.call("GET", KEYS[1]) or 0) - tonumber(ARGV[1])
        if left < 0 then return redis.error_reply("OUT of stock") end
        redis.call("SET", KEYS[1], left)
        return {left, ARGV[1]}`,
};

async function takeFromStock(client) {
  client.defineCommand("take", TAKE);
  await client.set("{stock}a", 5);
  assert.deepStrictEqual(await client.take("{stock}a", 3), [2, "3"]);
  await assert.rejects(client.take("{stock}a", 3), /OUT of stock/);
  assert.strictEqual(await client.get("{stock}a"), "2");
}

runCases({
  async pipeline() {
    const client = connect();
    const pipeline = client.pipeline();
    for (const key of KEYS) pipeline.set(key, `value of ${key}`).get(key);
    const replies = await pipeline.lpush(KEYS[0], "x").exec();
    assert.match(replies.pop()[0].message, /^WRONGTYPE/);
    assert.deepStrictEqual(
      replies,
      KEYS.flatMap((key) => [
        [null, "OK"],
        [null, `value of ${key}`],
      ]),
    );
  },

  async "replies with the same shape in RESP2 and RESP3"() {
    for (const protocol of [{ protocol: 2 }, { protocol: 3, replyMapping: "resp3" }]) {
      const client = connect(protocol);
      await client.zadd("{p}zset", 1, "a");
      assert.deepStrictEqual(await client.zscan("{p}zset", 0), ["0", ["a", "1"]]);
      assert.deepStrictEqual(await client.pubsub("NUMSUB", "unused"), ["unused", 0]);
    }
  },

  async transaction() {
    const [client, other] = [connect(), connect()];
    await client.set("{t}a", 1);
    await client.watch("{t}a");
    await other.incr("{t}a");
    assert.strictEqual(await client.multi().set("{t}a", 10).exec(), null);
    const replies = await client.multi().incr("{t}a").hset("{t}h", { a: 1, b: 2 }).hgetall("{t}h").exec();
    assert.deepStrictEqual(replies, [
      [null, 3],
      [null, 2],
      [null, { a: "1", b: "2" }],
    ]);
  },

  async script() {
    await takeFromStock(connect());
  },

  async "script reload after SCRIPT FLUSH"() {
    const client = connect();
    await takeFromStock(client);
    await client.script("FLUSH");
    await takeFromStock(client);
    await client.script("FLUSH");
    assert.deepStrictEqual(await client.pipeline().take("{stock}a", 1).take("{stock}a", 1).exec(), [
      [null, [1, "1"]],
      [null, [0, "1"]],
    ]);
  },

  async scans() {
    const client = connect();
    const numbers = Object.fromEntries(KEYS.map((key, index) => [key, index]));
    await client.mset(Object.fromEntries(KEYS.map((key) => [`scan:${key}`, "x"])));
    await client.pipeline().sadd("set", KEYS).hset("hash", numbers).exec();
    assert.strictEqual((await collect(client.scanStream({ match: "scan:*", count: 50 }))).size, KEYS.length);
    assert.deepStrictEqual(await collect(client.sscanStream("set")), new Set(KEYS));
    assert.strictEqual((await collect(client.hscanStream("hash", { match: "key-1*" }))).has("key-199"), true);
  },

  async "publish and subscribe"() {
    for (const protocol of [2, 3]) {
      const [subscriber, publisher] = [connect({ protocol }), connect()];
      assert.strictEqual(await subscriber.subscribe("news", "other"), 2);
      assert.strictEqual(await subscriber.psubscribe("n?ws"), 3);
      const received = Promise.all([next(subscriber, "message"), next(subscriber, "pmessage")]);
      assert.strictEqual(await publisher.publish("news", "hello"), 2);
      assert.deepStrictEqual(await received, [
        ["news", "hello"],
        ["n?ws", "news", "hello"],
      ]);
      await subscriber.unsubscribe();
      await subscriber.punsubscribe();
      assert.strictEqual(await publisher.publish("news", "unused"), 0);
      assert.strictEqual(await subscriber.ping(), "PONG");
    }
  },

  async "subscribers among the clients"() {
    const [subscriber, client] = [connect(), connect()];
    await subscriber.subscribe("news");
    const closed = next(subscriber, "close");
    assert.match(await client.client("LIST", "TYPE", "pubsub"), / sub=1 /);
    assert((await client.client("KILL", "TYPE", "pubsub")) > 0);
    await closed;
  },

  async "lost connection"() {
    const [subscriber, client] = [connect(), connect()];
    const id = await subscriber.client("ID");
    await subscriber.subscribe("news");
    const ready = next(subscriber, "ready");
    await client.client("KILL", "ID", id);
    await ready;
    const received = next(subscriber, "message");
    // ioredis resubscribes automatically, but only after it reports being ready.
    await until(async () => (await client.publish("news", "again")) === 1);
    assert.deepStrictEqual(await received, ["news", "again"]);
  },

  async blocking() {
    const [waiting, client] = [connect(), connect()];
    const list = waiting.blpop("{b}list", 5);
    const moved = connect().blmove("{b}from", "{b}to", "LEFT", "RIGHT", 5);
    const lowest = connect().bzpopmin("{b}zset", 5);
    const entries = connect().xread("BLOCK", 5000, "STREAMS", "{b}stream", "0");
    await client.ping();
    await client.pipeline().rpush("{b}list", "a").rpush("{b}from", "b").zadd("{b}zset", 1.5, "c").exec();
    await client.xadd("{b}stream", "7-1", "field", "d");
    assert.deepStrictEqual(await list, ["{b}list", "a"]);
    assert.strictEqual(await moved, "b");
    assert.deepStrictEqual(await lowest, ["{b}zset", "c", "1.5"]);
    assert.deepStrictEqual(await entries, [["{b}stream", [["7-1", ["field", "d"]]]]]);
    assert.strictEqual(await waiting.brpop("{b}list", 0.05), null);
  },

  async "automatic pipelines"() {
    const client = connect({ enableAutoPipelining: true });
    const replies = await Promise.all(
      KEYS.map((key) => client.set(`auto:${key}`, key).then(() => client.get(`auto:${key}`))),
    );
    assert.deepStrictEqual(replies, KEYS);
  },

  async "cluster: keys of all slots"() {
    const client = connectCluster({ enableAutoPipelining: true });
    await Promise.all(KEYS.map((key) => client.set(`slots:${key}`, key)));
    assert.deepStrictEqual(await Promise.all(KEYS.map((key) => client.get(`slots:${key}`))), KEYS);
    const found = await Promise.all(
      client.nodes("master").map((node) => collect(node.scanStream({ match: "slots:*" }))),
    );
    assert.strictEqual(new Set(found.flatMap((keys) => [...keys])).size, KEYS.length);
  },

  async "cluster: pipeline, transaction and script"() {
    const client = connectCluster();
    assert.deepStrictEqual(await client.pipeline().set("{c}a", 1).incr("{c}a").exec(), [
      [null, "OK"],
      [null, 2],
    ]);
    assert.deepStrictEqual(await client.multi().incr("{c}a").get("{c}a").exec(), [
      [null, 3],
      [null, "3"],
    ]);
    await takeFromStock(client);
    await assert.rejects(client.mget("a", "b"), /CROSSSLOT/);
  },

  async "cluster: publish and subscribe"() {
    const [subscriber, publisher] = [connectCluster({ shardedSubscribers: true }), connectCluster()];
    await subscriber.subscribe("news");
    await subscriber.ssubscribe("shard news");
    const received = Promise.all(["message", "smessage"].map((event) => next(subscriber, event)));
    await publisher.publish("news", "hello");
    await publisher.spublish("shard news", "hello");
    const [[, message], [, sharded]] = await received;
    assert.deepStrictEqual([message, sharded], ["hello", "hello"]);
  },
});
