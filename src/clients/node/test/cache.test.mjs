import assert from "node:assert/strict";
import { once } from "node:events";
import { createRequire } from "node:module";
import test from "node:test";
import { deserialize, serialize } from "node:v8";
import { Cache, CacheUnavailable } from "quorate";
import { clients, observeDuplicates, startLoad, unique } from "./support.mjs";

const never = () => assert.fail("the function must not be called");

for (const [name, connect] of Object.entries(clients)) {
  test(`${name}: waiters stay within the connection budget and off the shared connection`, async (t) => {
    const client = await connect(t);
    const { duplicates, blocked } = observeDuplicates(client, 2);
    const keys = Array.from({ length: 20 }, unique);
    const other = new Cache(await connect(t));
    const loads = await Promise.all(keys.map((key) => startLoad(other, key)));
    const shared = t.mock.method(client, "sendCommand");
    const cache = new Cache(client, { waitConnections: 2 });
    const waiting = Promise.all(keys.map((key) => cache.getOrLoad(key, never)));
    await blocked;
    assert.equal(duplicates.length, 2);
    await Promise.all(loads.map((finish, index) => finish(index)));
    assert.deepEqual(await waiting, [...keys.keys()]);
    assert.ok(shared.mock.calls.every(({ arguments: [command] }) => !(command.args ?? command).includes("WAIT")));
  });

  test(`${name}: a waiter uses the database that the application has selected`, async (t) => {
    const [client, other, key] = [await connect(t), await connect(t), unique()];
    await client.set(key, '"database 0"');
    await Promise.all([client.select(1), other.select(1)]);
    const { blocked } = observeDuplicates(client);
    const finish = await startLoad(new Cache(other), key);
    const waiting = new Cache(client).getOrLoad(key, never);
    await blocked;
    await finish("database 1");
    assert.equal(await waiting, "database 1");
  });

  test(`${name}: a waiter survives the failure of its duplicate`, async (t) => {
    const [client, key] = [await connect(t), unique()];
    const { duplicates, blocked } = observeDuplicates(client);
    const finish = await startLoad(new Cache(await connect(t)), key);
    const waiting = new Cache(client).getOrLoad(key, never);
    await blocked;
    duplicates[0].emit("error", new Error("connection reset"));
    duplicates[0][name === "ioredis" ? "disconnect" : "destroy"]();
    await finish(1);
    assert.equal(await waiting, 1);
  });

  test(`${name}: the key prefix applies once to keys and locks`, async (t) => {
    const [prefix, plain] = [unique(), await connect(t)];
    const cache = new Cache(await connect(t, { keyPrefix: prefix, enableAutoPipelining: true }));
    await cache.getOrLoad("a", () => 1);
    await cache.withLock("job", {}, async (lock) => {
      assert.equal(await plain.exists(`lock:${prefix}job`), 1);
      await lock.set("b", 2);
    });
    assert.deepEqual([await plain.get(`${prefix}a`), await plain.get(`${prefix}b`)], ["1", "2"]);
    await cache.delete(["a", "b"]);
    assert.equal(await plain.exists([`${prefix}a`, `${prefix}b`]), 0);
  });

  test(`${name}: await using holds a lock until its block ends`, async (t) => {
    const [client, job, key] = [await connect(t), unique(), unique()];
    const cache = new Cache(client);
    {
      await using lock = await cache.lock(job);
      await lock.set(key, lock.fence);
      assert.equal(await client.get(key), `${lock.fence}`);
      await assert.rejects(cache.lock(job, { waitMs: 0 }), { name: "LockTimeout" });
    }
    assert.equal(await client.exists(`lock:${job}`), 0);
  });

  for (const protocol of [2, 3]) {
    test(`${name}: binary values survive with RESP${protocol}`, async (t) => {
      const client = await connect(t, name === "ioredis" ? { protocol, stringNumbers: true } : { RESP: protocol });
      const cache = new Cache(client, { serializer: { dumps: serialize, loads: deserialize } });
      const [key, value] = [unique(), { at: new Date(0), bytes: Buffer.from([0, 255, 128]) }];
      assert.deepEqual(await cache.getOrLoad(key, () => value), value);
      assert.deepEqual(await cache.getOrLoad(key, never), value);
    });
  }

  test(`${name}: a lock's waiter sends one long command, which a signal ends`, async (t) => {
    const [client, lock, controller] = [await connect(t), unique(), new AbortController()];
    const { duplicates, blocked } = observeDuplicates(client);

    await new Cache(await connect(t)).withLock(lock, {}, async () => {
      const waiting = new Cache(client).withLock(lock, { waitMs: 600_000, signal: controller.signal }, never);
      assert.equal(`${(await blocked).at(-1)}`, "60000");

      const close = t.mock.method(duplicates[0], name === "ioredis" ? "disconnect" : "destroy");
      controller.abort();
      await assert.rejects(waiting, { name: "AbortError" });
      await new Promise(setImmediate);
      assert.equal(close.mock.callCount(), 1);
    });
  });

  test(`${name}: a signal cancels the wait for a lock, which stays available`, async (t) => {
    const [client, lock] = [await connect(t), unique()];
    const { blocked } = observeDuplicates(client);
    const cache = new Cache(client);
    await cache.withLock(lock, {}, async () => {
      const controller = new AbortController();
      const waiting = cache.withLock(lock, { signal: controller.signal }, never);
      await blocked;
      controller.abort(new Error("cancelled"));
      await assert.rejects(waiting, /cancelled/);
    });
    assert.equal(await cache.withLock(lock, {}, () => "acquired"), "acquired");
  });
}

test("a value that is not JSON is kept, and is an error only for a custom serializer", async (t) => {
  const client = await clients.ioredis(t);
  for (const value of ["Ann", Buffer.from([34, 255, 34])]) {
    const key = unique();
    await client.set(key, value, "PX", 60_000);
    assert.deepEqual(await new Cache(client).getOrLoad(key, never), value);

    const custom = new Cache(client, { serializer: { dumps: serialize, loads: deserialize } });
    const isDecodeError = (error) => error.name === "DecodeError" && error.message.includes(key) && !!error.cause;
    for (const options of [{}, { failOpen: true }, { refreshMs: 600_000 }]) {
      await assert.rejects(custom.getOrLoad(key, () => "replaced", options), isDecodeError);
      await assert.rejects(custom.getOrLoadMany([unique(), key], never, options), isDecodeError);
    }
    assert.deepEqual(await client.getBuffer(key), Buffer.from(value));

    // Only a caller that gets the lease refreshes the value, so this shows that no lease was left behind.
    assert.equal(await new Cache(client).getOrLoad(key, () => "refreshed", { refreshMs: 600_000 }), "refreshed");
  }
});

test("a signal ends one caller's wait for a load, and not that of the others", async (t) => {
  const [client, key, controller] = [await clients.ioredis(t), unique(), new AbortController()];
  const { blocked } = observeDuplicates(client);
  const finish = await startLoad(new Cache(await clients.ioredis(t)), key);
  const cache = new Cache(client);
  const cancelled = cache.getOrLoad(key, never, { signal: controller.signal });
  await blocked;
  const patient = cache.getOrLoad(key, never);

  controller.abort("reason");
  await assert.rejects(cancelled, { name: "AbortError", cause: "reason" });
  await finish(1);
  assert.equal(await patient, 1);
});

test("a lease that is granted after the timeout is released", async (t) => {
  const [client, key, resume] = [await clients["node-redis"](t), unique(), Promise.withResolvers()];
  const delayed = {
    connect: never,
    sendCommand: (...args) => client.sendCommand(...args).then((reply) => resume.promise.then(() => reply)),
  };
  await assert.rejects(new Cache(delayed, { timeoutMs: 50, leaseMs: 60_000 }).getOrLoad(key, never), CacheUnavailable);
  resume.resolve();
  assert.equal(await new Cache(client).getOrLoad(key, () => 1), 1);
});

test("a refused renewal ends the work and keeps the lock", async (t) => {
  const [client, name] = [await clients["node-redis"](t), unique()];
  let attempts = 0;
  const refusing = {
    connect: never,
    async sendCommand(command, ...rest) {
      if (command[0] !== "LOCK.ACQUIRE" || ++attempts === 1) return client.sendCommand(command, ...rest);
      throw new Error("ERR the lock's TTL exceeds the namespace's maximum TTL");
    },
  };

  const work = async (lock) => {
    await once(lock.signal, "abort");
    assert.deepEqual([attempts, await client.exists(`lock:${name}`)], [2, 1]);
  };
  const lost = { name: "LockLost", message: /maximum TTL/ };
  await assert.rejects(new Cache(refusing).withLock(name, { ttlMs: 3000 }, work), lost);
});

test("a body that blocks the event loop beyond the TTL loses the lock", async (t) => {
  const cache = new Cache(await clients.ioredis(t));
  const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 600);
  await assert.rejects(cache.withLock(unique(), { ttlMs: 500 }, block), { name: "LockLost" });
});

test("the wrapper computes the key and the tags from the arguments", async (t) => {
  const [cache, prefix] = [new Cache(await clients.ioredis(t)), unique()];
  const add = t.mock.fn((a, b) => a + b);
  const cached = cache.wrap(add, { key: (a, b) => `${prefix}:${a}:${b}`, tags: (a) => `${prefix}:${a}` });
  assert.deepEqual([await cached(1, 2), await cached(1, 2), await cached(2, 2)], [3, 3, 4]);
  assert.equal(add.mock.callCount(), 2);
  await cache.invalidate(`${prefix}:1`);
  assert.deepEqual([await cached(1, 2), await cached(2, 2)], [3, 4]);
  assert.equal(add.mock.callCount(), 3);
});

test("the wrapper refuses an object that has become text in a key or a tag", async (t) => {
  const [cache, prefix] = [new Cache(await clients.ioredis(t)), unique()];
  const format = (page, user) => `${prefix}:${page}:${user}`;

  for (const user of [{ id: 1 }, new (class User {})(), new Map(), Promise.resolve(1)]) {
    await assert.rejects(cache.wrap(never, { key: format })(1, user), /^TypeError: invalid key .* argument 2 /);
    const tagged = cache.wrap(never, { key: () => prefix, tags: (...args) => ["all", format(...args)] });
    await assert.rejects(tagged(1, user), /^TypeError: invalid tag .* argument 2 /);
  }
  await assert.rejects(cache.wrap(never, { key: format })(1, [{ id: 1 }]), /^TypeError: invalid key /);
  for (const escape of [encodeURIComponent, (user) => new URLSearchParams({ user })]) {
    const escaped = cache.wrap(never, { key: (user) => `${prefix}:${escape(user)}` });
    await assert.rejects(escaped({ id: 1 }), /^TypeError: invalid key .* argument 1 /);
  }

  const search = cache.wrap(() => "found", { key: (query) => `${prefix}:${query.text}` });
  assert.equal(await search({ text: "what is [object Object]?" }), "found");
});

test("the wrapper refuses a function that has become text in a key", async (t) => {
  const [cache, prefix] = [new Cache(await clients.ioredis(t)), unique()];
  class User {
    id() {
      return 1;
    }
  }

  const keys = [(user) => user.id, (user) => encodeURIComponent(user.id)];
  for (const user of [new User(), { id: () => 1 }]) {
    for (const key of keys) {
      await assert.rejects(cache.wrap(never, { key: (user) => `${prefix}:${key(user)}` })(user), /^TypeError: .* argument 1/s);
    }
  }

  const search = cache.wrap(() => "found", { key: (query) => `${prefix}:${query.text}` });
  assert.equal(await search({ text: "() => 1", callback: () => 1 }), "found");
});

test("the wrapper passes this to the function, the key and the tags", async (t) => {
  const [cache, prefix] = [new Cache(await clients.ioredis(t)), unique()];
  function name() {
    return `${prefix}:${this.id}`;
  }
  const describe = cache.wrap(name, { key: name, tags: name });

  const [first, second] = [{ id: 1, describe }, { id: 2, describe }];
  assert.deepEqual([await first.describe(), await second.describe()], [`${prefix}:1`, `${prefix}:2`]);
});

test("bad arguments are named in the error", async (t) => {
  const client = await clients.ioredis(t);
  const cache = new Cache(client, { failOpen: true });
  const calls = [
    [() => new Cache("redis://localhost"), /invalid client 'redis:/],
    [() => new Cache(client, { leaseMs: 60_001 }), /invalid leaseMs 60001: expected an integer from 1 to 60000/],
    [() => new Cache(client, { serializer: JSON }), /invalid serializer.dumps undefined/],
    [() => cache.getOrLoad(42, never), /invalid key 42/],
    [() => cache.getOrLoad("a", "value"), /invalid loader 'value'/],
    [() => cache.getOrLoad("a", never, 60), /invalid options 60/],
    [() => cache.getOrLoad("a", never, { ttlMs: 0 }), /invalid ttlMs 0/],
    [() => cache.getOrLoad("a", never, { ttl: 1000 }), /invalid option 'ttl': expected one of ttlMs/],
    [() => cache.getOrLoad("a", never, { failOpen: "false" }), /invalid failOpen 'false'/],
    [() => new Cache(client, { tags: "a" }), /invalid option 'tags'/],
    [() => cache.wrap(never, { key: String, ttl: 1 }), /invalid option 'ttl'/],
    [() => cache.withLock("a", { wait: 1 }, never), /invalid option 'wait'/],
    [() => cache.getOrLoadMany([unique()], () => new Map([[1, "row"]])), /invalid key from the loader 1/],
    [() => cache.getOrLoad("a", never, { tags: [7] }), /invalid tag 7/],
    [() => cache.getOrLoad(unique(), () => never), /invalid value \[Function: never\]/],
    [() => cache.getOrLoad(unique(), () => ({ toJSON() {} })), /invalid result of the serializer undefined/],
    [() => cache.getOrLoadMany([unique()], () => [1]), /invalid result of the loader \[ 1 \]/],
    [() => cache.wrap(never, { key: "user:{id}" }), /invalid key 'user:{id}': expected a function/],
    [() => cache.invalidate("a", "b"), /expected one tag or one list of tags/],
    [() => cache.delete(undefined), /invalid keys undefined/],
    [() => cache.withLock("a", never), /invalid body/],
    [() => cache.withLock("a", { waitMs: Infinity }, never), /invalid waitMs Infinity/],
  ];
  for (const [call, message] of calls) await assert.rejects(async () => call(), { name: "TypeError", message });
});

test("require and import return the same classes", () => {
  assert.equal(createRequire(import.meta.url)("quorate").CacheUnavailable, CacheUnavailable);
});
