// Tests what Keyv's own tests and the Express application leave out.

import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { once } from "node:events";
import { createRequire } from "node:module";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { createCache } from "cache-manager";
import express from "express";
import session from "express-session";
import Keyv from "keyv";
import { CacheUnavailable, Client } from "quorate";
import { SessionStore } from "quorate/express-session";
import { KeyvStore } from "quorate/keyv";
import { client, keysWith } from "./support.mjs";

const IS_KEYV_5 = process.env.KEYV_VERSION === "5";
const HOUR_MS = 3_600_000;
const ODD_KEYS = [".", "..", "a/b", "a:b", "{tag}x", "ключ 🔑", "\0\r\n", "%2F?#", "lock:x", "k".repeat(5000)];
// Keyv 6 passes no empty key to its store.
if (IS_KEYV_5) ODD_KEYS.push("");

const unique = () => `${randomUUID()}:`;
const unreachable = () => new Client({ endpoints: "127.0.0.1:1", timeoutMs: 50 });

/** Returns the TTL of the only key with this prefix, in whole hours. */
async function hoursLeft(prefix) {
  const keys = await keysWith(prefix);
  assert.equal(keys.length, 1);
  const { expiresInMs } = await client.get(keys[0]);
  return expiresInMs && Math.round(expiresInMs / HOUR_MS);
}

test("require and import return the same classes", () => {
  const require = createRequire(import.meta.url);
  assert.equal(require("quorate/keyv").KeyvStore, KeyvStore);
  assert.equal(require("quorate/express-session").SessionStore, SessionStore);
});

for (const Store of [KeyvStore, SessionStore]) {
  test(`${Store.name} refuses a prefix that is empty or could match a lock`, () => {
    for (const prefix of ["", "l", "lo", "loc", "lock", "lock:", "lock:x", null, 5, "\ud83d"]) {
      assert.throws(() => new Store(client, { prefix }), /^TypeError: invalid prefix/);
    }
    for (const prefix of ["locks:", "l:", "Lock:", "x:lock:"]) new Store(client, { prefix });
  });

  test(`${Store.name} refuses other clients and unknown options`, () => {
    assert.throws(() => new Store({ token: "secret" }), /^TypeError: invalid client: (?!.*secret)/);
    assert.throws(() => new Store(client, { ttl: 60 }), /invalid option 'ttl'/);
  });
}

describe("KeyvStore", () => {
  const keyvAt = (prefix, options) => {
    return new Keyv({ store: new KeyvStore(client, { prefix }), throwOnErrors: true, ...options });
  };

  async function entriesOf(keyv) {
    const entries = new Map();
    for await (const [key, value] of keyv.iterator()) entries.set(key, value);
    return entries;
  }

  for (const useKeyPrefix of IS_KEYV_5 ? [true, false] : [undefined]) {
    test(`odd keys are stored, listed and cleared with useKeyPrefix: ${useKeyPrefix}`, async () => {
      const prefix = unique();
      const keyv = keyvAt(prefix, { useKeyPrefix });

      for (const key of ODD_KEYS) await keyv.set(key, `${key}\ud83d`);
      for (const key of ODD_KEYS) assert.equal(await keyv.get(key), `${key}\ud83d`);
      assert.deepEqual(await entriesOf(keyv), new Map(ODD_KEYS.map((key) => [key, `${key}\ud83d`])));

      await keyv.clear();
      assert.deepEqual(await keysWith(prefix), []);
    });
  }

  test("clear leaves other namespaces, other prefixes and locks", async () => {
    const prefix = unique();
    const others = ["ab", "a:b", undefined].map((namespace) => keyvAt(prefix, { namespace }));
    others.push(keyvAt(unique(), { namespace: "a" }));
    for (const other of others) await other.set("key", 1);

    await client.withLock(prefix, {}, async (lock) => {
      await keyvAt(prefix, { namespace: "a" }).clear();
      await lock.set(unique(), "The lock is still valid.");
    });
    for (const other of others) assert.equal(await other.get("key"), 1);

    await others[2].clear();
    assert.deepEqual(await Promise.all(others.map((other) => other.get("key"))), [1, 1, undefined, 1]);
  });

  for (const method of ["set", "setMany"]) {
    test(`${method} gives the cluster the TTL`, async () => {
      const prefix = unique();
      const keyv = keyvAt(prefix);
      const set = (ttl) => (method === "set" ? keyv.set("a", 1, ttl) : keyv.setMany([{ key: "a", value: 1, ttl }]));

      const century = 100 * 365 * 24;
      const cases = [[HOUR_MS, 1], [undefined, null], [2 * HOUR_MS + 0.5, 2], [null, null], [1e15, century]];
      if (IS_KEYV_5) cases.push([0, null], [Infinity, century]);
      for (const [ttl, hours] of cases) {
        await set(ttl);
        assert.equal(await hoursLeft(prefix), hours);
      }

      await set(NaN);
      assert.equal(await hoursLeft(prefix), null);

      await set(-1);
      assert.deepEqual(await keysWith(prefix), []);
    });

    test(`${method} accepts numeric text as a TTL, and refuses other text`, async () => {
      const prefix = unique();
      // Keyv 6 discards a TTL that is not a number, so only a direct call brings one to the store.
      const keyv = IS_KEYV_5 ? keyvAt(prefix) : new KeyvStore(client, { prefix });
      const set = (ttl) => (method === "set" ? keyv.set("a", 1, ttl) : keyv.setMany([{ key: "a", value: 1, ttl }]));

      for (const [ttl, hours] of [["3600000", 1], ["0", null], [" 7200000.5\n", 2], ["1.08e7", 3]]) {
        await set(ttl);
        assert.equal(await hoursLeft(prefix), hours);
      }
      for (const ttl of ["", " ", "1h", "60_000", "0x10", "NaN", "Infinity", "undefined", true, [5], new Date()]) {
        await assert.rejects(set(ttl), /^TypeError: invalid ttl/);
      }
      assert.equal(await hoursLeft(prefix), 3);

      await set("-1");
      assert.deepEqual(await keysWith(prefix), []);
    });
  }

  if (IS_KEYV_5) {
    test("the default TTL of Keyv and of cache-manager can be text", async () => {
      const [first, second] = [unique(), unique()];
      await keyvAt(first, { ttl: "3600000" }).set("a", 1);
      await createCache({ stores: [keyvAt(second)], ttl: "7200000" }).set("a", 1);
      assert.deepEqual([await hoursLeft(first), await hoursLeft(second)], [1, 2]);
    });
  }

  test("deleteMany has the result that its version of Keyv documents", async () => {
    const keyv = keyvAt(unique());
    await keyv.set("a", 1);
    assert.deepEqual(await keyv.deleteMany(["missing", "a"]), IS_KEYV_5 ? false : [false, true]);
  });

  test("the bulk methods and iteration handle more than one batch", async () => {
    const keyv = keyvAt(unique());
    const keys = Array.from({ length: 1100 }, (_, index) => `${index}`);

    const results = await keyv.setMany(keys.map((key) => ({ key, value: key, ttl: HOUR_MS })));
    assert.deepEqual(results, keys.map(() => true));
    assert.deepEqual(await keyv.getMany([...keys, "missing"]), [...keys, undefined]);
    assert.deepEqual(await keyv.hasMany(["missing", "7"]), [false, true]);
    assert.equal((await entriesOf(keyv)).size, keys.length);

    assert.deepEqual(await keyv.deleteMany([...keys, "7"]), IS_KEYV_5 ? true : [...keys.map(() => true), false]);
    assert.equal((await entriesOf(keyv)).size, 0);
  });

  test("setMany keeps each entry's TTL, and the last entry of a key", async () => {
    const prefix = unique();
    const keyv = keyvAt(prefix);
    const entry = (key, hours) => ({ key, value: hours, ttl: hours * HOUR_MS });

    await keyv.setMany([entry("a", 1), entry("b", 2), entry("c", 3), entry("b", 1)]);
    assert.deepEqual(await keyv.getMany(["a", "b", "c"]), [1, 1, 3]);
    const start = prefix + (IS_KEYV_5 ? "keyv:keyv:" : ":");
    assert.equal(await hoursLeft(`${start}b`), 1);
    assert.equal(await hoursLeft(`${start}c`), 3);
  });

  test("a large value is stored", async () => {
    const keyv = keyvAt(unique());
    const value = Buffer.alloc(2 ** 21, 0xff);
    await keyv.set("large", value);
    assert.deepEqual(await keyv.getMany(["large"]), [value]);
  });

  test("Keyv hides an outage unless it has throwOnErrors, or in version 6 no listener for errors", async () => {
    const keyv = new Keyv({ store: new KeyvStore(unreachable()) });
    const listener = () => {};
    keyv.on("error", listener);
    assert.equal(await keyv.get("key"), undefined);
    assert.equal(await keyv.delete("key"), false);

    if (IS_KEYV_5) keyv.throwOnErrors = true;
    else keyv.off("error", listener);
    await assert.rejects(keyv.get("key"), CacheUnavailable);
    await assert.rejects(keyv.delete("key"), CacheUnavailable);
  });

  test("cache-manager works on the store", async () => {
    const prefix = unique();
    const [cache, second] = [1, 2].map(() => createCache({ stores: [keyvAt(prefix)], ttl: HOUR_MS }));

    assert.deepEqual(await cache.wrap("user", () => ({ name: "Ann" })), { name: "Ann" });
    assert.deepEqual(await second.wrap("user", () => assert.fail("the value is cached")), { name: "Ann" });
    assert.equal(await hoursLeft(prefix), 1);
    assert.ok((await cache.ttl("user")) > Date.now());

    await cache.mset([{ key: "a", value: 1 }, { key: "b", value: 2, ttl: 2 * HOUR_MS }]);
    await cache.set("c", 3);
    await cache.del("a");
    await cache.mdel(["user"]);
    assert.deepEqual(await second.mget(["a", "b", "c", "user"]), [undefined, 2, 3, undefined]);

    await cache.clear();
    assert.deepEqual(await keysWith(prefix), []);
  });
});

describe("SessionStore", () => {
  /** Returns the methods of a new store as functions that return promises. */
  function storeAt(prefix, options, storeClient = client) {
    const store = new SessionStore(storeClient, { prefix, ...options });
    const methods = ["get", "set", "touch", "destroy", "clear", "load"];
    return Object.fromEntries(methods.map((name) => [name, promisify(store[name].bind(store))]));
  }

  const lasting = (hours) => ({ user: "ann", cookie: { expires: new Date(Date.now() + hours * HOUR_MS) } });

  test("the key is a hash of the id, and the value does not contain the id", async () => {
    const prefix = unique();
    const store = storeAt(prefix);
    await store.set("the-secret", lasting(1));
    await store.set("the-secret", await store.load("the-secret"));

    const key = prefix + createHash("sha256").update("the-secret").digest("hex");
    assert.deepEqual(await keysWith(prefix), [key]);
    assert.deepEqual(Object.keys(JSON.parse((await client.get(key)).value)).sort(), ["cookie", "user"]);
  });

  test("the TTL follows the cookie, or else the option", async () => {
    const prefix = unique();
    const store = storeAt(prefix);

    for (const write of [store.set, store.touch]) {
      for (const [session, hours] of [[lasting(2), 2], [{ cookie: {} }, 24], [lasting(2e6), 100 * 365 * 24]]) {
        await write("id", session);
        assert.equal(await hoursLeft(prefix), hours);
      }
    }
    await storeAt(prefix, { ttlMs: 3 * HOUR_MS }).touch("id", { cookie: { expires: null } });
    assert.equal(await hoursLeft(prefix), 3);
    assert.throws(() => storeAt(prefix, { ttlMs: 0 }), /invalid ttlMs 0/);

    for (const write of [store.set, store.touch]) {
      await store.set("id", lasting(1));
      await write("id", lasting(-1));
      assert.equal(await store.get("id"), null);
    }
  });

  test("a touch keeps the data, and a later save keeps the time that the touch has added", async () => {
    const prefix = unique();
    const store = storeAt(prefix);
    await store.set("id", lasting(1));
    await store.touch("id", { ...lasting(5), user: "bob" });

    const session = await store.load("id");
    assert.equal(session.user, "ann");
    await store.set("id", session);
    assert.equal(await hoursLeft(prefix), 5);
  });

  /** Stores a session that has `leftMs` left. */
  async function storeAged(prefix, data, leftMs) {
    await storeAt(prefix).set("id", data);
    const [key] = await keysWith(prefix);
    await client.touch(key, leftMs);
  }

  const rolling = (hours) => ({ user: "ann", cookie: { ...lasting(hours).cookie, originalMaxAge: hours * HOUR_MS } });

  test("loading renews only a rolling session that has under a minute left", async () => {
    const renewed = [[rolling(2), 59_000, 2], [{ cookie: {} }, 59_000, 24]];
    for (const [stored, leftMs, hours] of [...renewed, [rolling(2), 120_000, 0], [lasting(2), 59_000, 0]]) {
      const prefix = unique();
      await storeAged(prefix, stored, leftMs);
      const loaded = await storeAt(prefix).load("id");
      assert.equal(await hoursLeft(prefix), hours);

      // A save in the middle of the request keeps the renewal.
      await storeAt(prefix).set("id", loaded);
      assert.equal(await hoursLeft(prefix), hours);
    }
  });

  test("a logout between the read and the renewal is not undone", async (t) => {
    const prefix = unique();
    await storeAged(prefix, rolling(1), 59_000);

    const touch = client.touch.bind(client);
    t.mock.method(client, "touch", (key, ttlMs) => client.delete(key).then(() => touch(key, ttlMs)));
    assert.equal(await storeAt(prefix).get("id"), null);
    assert.deepEqual(await keysWith(prefix), []);
  });

  test("a rolling session survives a request that ends after its old expiry time", async (t) => {
    const [prefix, twin] = [unique(), unique()];
    const store = new SessionStore(client, { prefix });
    const options = { resave: false, saveUninitialized: false, rolling: true, cookie: { maxAge: HOUR_MS } };
    const app = express().use(session({ store, secret: "s", ...options }), async (request, response) => {
      while (await client.get(twin)) await sleep(20);
      response.json((request.session.count = (request.session.count ?? 0) + 1));
    });
    const server = app.listen(0, "127.0.0.1");
    t.after(() => server.close());
    await once(server, "listening");

    const url = `http://127.0.0.1:${server.address().port}`;
    const login = await fetch(url);
    assert.equal(await login.json(), 1);
    const headers = { cookie: login.headers.get("set-cookie").split(";")[0] };

    // The next request lasts until the twin has expired, which is just after the session's old expiry time.
    await client.touch((await keysWith(prefix))[0], 2000);
    await client.set(twin, 1, { ttlMs: 2000 });
    for (const count of [2, 3]) assert.equal(await (await fetch(url, { headers })).json(), count);
  });

  for (const end of ["destroy", "clear"]) {
    test(`no write brings back a session after ${end}`, async () => {
      const prefix = unique();
      const store = storeAt(prefix);
      const created = lasting(1);
      await store.set("id", created);
      const read = await store.get("id");
      const sessions = [created, read, { ...read }, await store.load("id")];

      await (end === "clear" ? store.clear() : store.destroy("id"));
      for (const session of sessions) {
        await store.set("id", session);
        await storeAt(prefix).set("id", session);
        await store.touch("id", session);
      }
      assert.deepEqual(await keysWith(prefix), []);
    });
  }

  test("clear leaves other prefixes", async () => {
    const other = storeAt(unique());
    await other.set("id", lasting(1));
    await storeAt(unique()).clear();
    assert.equal((await other.get("id")).user, "ann");
  });

  test("a loaded session can be saved under a new id", async () => {
    const store = storeAt(unique());
    await store.set("old", lasting(1));
    await store.set("new", await store.get("old"));
    assert.equal((await store.get("new")).user, "ann");
  });

  test("only the first of two concurrent saves can create a session", async (t) => {
    const store = storeAt(unique());
    const session = lasting(1);

    // The logout comes between the two writes.
    const set = client.set.bind(client);
    const { mock } = t.mock.method(client, "set", async (...args) => {
      const isSecond = mock.callCount() === 1;
      await Promise.resolve();
      if (isSecond) await first.then(() => store.destroy("id"));
      return set(...args);
    });

    const first = store.set("id", session);
    await Promise.all([first, store.set("id", session)]);
    assert.equal(mock.callCount(), 2);
    assert.equal(await store.get("id"), null);
  });

  test("an outage is an error, and the failed save of a new session can be repeated", async () => {
    const prefix = unique();
    const down = storeAt(prefix, {}, unreachable());
    const session = lasting(1);

    await assert.rejects(down.get("id"), CacheUnavailable);
    await assert.rejects(down.destroy("id"), CacheUnavailable);
    await assert.rejects(down.touch("id", session), CacheUnavailable);
    await assert.rejects(down.set("id", session), CacheUnavailable);

    await storeAt(prefix).set("id", session);
    assert.equal(await hoursLeft(prefix), 1);
  });
});
