// The rules of the HTTP client that need no connection.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import test from "node:test";
import { inspect } from "node:util";
import { runInNewContext } from "node:vm";
import * as imported from "quorate";

const require = createRequire(import.meta.url);
const internal = (name) => require(join(dirname(require.resolve("quorate")), name));
const { parseJson, stringifyJson } = internal("json.js");
const { Breaker } = internal("breaker.js");
const { HedgeBudget } = internal("http/budget.js");
const { EndpointUrl } = internal("http/url.js");
const { slotOf } = internal("http/slot.js");
const { keyLocation } = internal("http/values.js");

test("import has every export of require, as the same object", () => {
  const required = require("quorate");
  assert.ok(required.Client && required.ProblemError);
  for (const name of Object.keys(required)) assert.equal(imported[name], required[name], name);
});

test("a key or a value that would lose data is refused", async (t) => {
  const client = new imported.Client({ endpoints: ["127.0.0.1:1"], timeoutMs: 100 });
  t.after(() => client.close());

  const surrogate = { name: "TypeError", message: /lone surrogate/ };
  await assert.rejects(client.set("a\ud800", 1), surrogate);
  await assert.rejects(client.batch([{ op: "get", key: "\udc00a" }]), surrogate);
  await assert.rejects(client.getOrLoad("a\ud800", assert.fail, { failOpen: true }), surrogate);
  await assert.rejects(client.withLock("a\ud800", { waitMs: 0 }, assert.fail), surrogate);
  await assert.rejects(client.get("a\ud83d\ude00"), imported.QuorateError);

  for (const value of [new ArrayBuffer(2), new DataView(new ArrayBuffer(2)), new Float32Array(2)]) {
    await assert.rejects(client.set("a", value), { name: "TypeError", message: /Uint8Array/ });
  }
});

test("a bare host means port 7070, and a URL means the port of its scheme", () => {
  const urls = {
    node1: "http://node1:7070",
    "node1:80": "http://node1:80",
    "[::1]": "http://[::1]:7070",
    "[::1]:7071": "http://[::1]:7071",
    "http://node1": "http://node1:80",
    "https://cache.example.com/quorate/": "https://cache.example.com:443/quorate",
  };
  for (const [text, url] of Object.entries(urls)) assert.equal(new EndpointUrl(text).text, url);
});

test("a bare host means https on port 7070 if TLS is required", () => {
  const urls = { node1: "https://node1:7070", "node1:80": "https://node1:80", "node1:443": "https://node1:443" };
  for (const [text, url] of Object.entries(urls)) {
    assert.equal(new EndpointUrl(text, { requiresTls: true }).text, url);
  }
});

test("an invalid option is refused without showing a secret", () => {
  const endpoints = ["http://u:secret@a", "secret@a", "http://u:secret#@a", "a?t=secret", "a#secret", "ftp://a", ""];
  const options = [...endpoints.map((text) => ({ endpoints: text })), "http://ann:secret@a", { token: "secret\n" }];

  for (const option of [...options, { endpoints: [] }, { cert: "secret", key: "secret" }, { tokens: "secret" }]) {
    assert.throws(
      () => new imported.Client(option),
      (error) => error instanceof TypeError && /^invalid/.test(error.message) && !inspect(error).includes("secret"),
    );
  }
});

test("only a key that no proxy changes travels in the path", () => {
  assert.deepEqual(keyLocation(Buffer.from("a b%?...")), { segment: "a%20b%25%3F...", headers: {} });
  assert.equal(keyLocation(Buffer.alloc(1024, "k")).segment.length, 1024);

  for (const key of ["", ".", "..", "a/b", "a\n", "é", "k".repeat(1025)].map((text) => Buffer.from(text))) {
    assert.deepEqual(keyLocation(key), { segment: "", headers: { "X-Quorate-Key": key.toString("base64") } });
  }
});

test("slots are those of Redis Cluster", () => {
  const slot = (key) => slotOf(Buffer.from(key));
  assert.deepEqual(["123456789", "foo", "a{foo}{b}", "}{foo}"].map(slot), [0x31c3, 12182, 12182, 12182]);
  assert.notEqual(slot("{}{foo}"), slot("foo"));
});

test("integers keep their digits in JSON, and nothing else becomes a bigint", () => {
  const text =
    String.raw`[9007199254740991,9007199254740993,-18446744073709551616,"\"9007199254740993\\",0.1234567890123456]`;
  const value = [2 ** 53 - 1, 2n ** 53n + 1n, -(2n ** 64n), '"9007199254740993\\', 0.1234567890123456];
  assert.deepEqual(parseJson(text), value);
  assert.equal(stringifyJson(value), text);

  assert.deepEqual(Object.entries(parseJson('{"__proto__":9007199254740993}')), [["__proto__", 2n ** 53n + 1n]]);
  assert.throws(() => parseJson("{9007199254740993:1}"), SyntaxError);
});

test("a large integer keeps its digits below any number of levels", () => {
  const depth = 50_000;
  let value = parseJson(`${"[".repeat(depth)}9007199254740993,1e16,12345678901234567.5${"]".repeat(depth)}`);
  for (let level = 1; level < depth; level++) [value] = value;
  assert.deepEqual(value, [2n ** 53n + 1n, 1e16, 12_345_678_901_234_568]);
});

test("only a number beyond 2^53 makes JSON parse twice", (t) => {
  const parse = t.mock.method(JSON, "parse");
  const safe = "[1000000000000000,9007199254740991,-9007199254740991,0.30000000000000004,\"18446744073709551616\"]";
  parseJson(safe);
  assert.deepEqual(parse.mock.calls.map((call) => call.arguments), [[safe]]);
});

test("a large integer is found at any depth, and beside any text", () => {
  for (const integer of [2n ** 53n, -(2n ** 53n), 10n ** 400n]) {
    for (const value of [integer, [null, { a: [integer] }], { "é€": "😀", integer, after: "€" }]) {
      assert.deepEqual(parseJson(stringifyJson(value)), value);
    }
  }
  assert.deepEqual(parseJson("[9007199254740993.0,9007199254740993e0,1e400]"), [2 ** 53, 2 ** 53, Infinity]);
  assert.equal(parseJson("[".repeat(100_000) + "]".repeat(100_000)).length, 1);
});

test("a number beyond 2^53 returns as a number", () => {
  const value = [2.5e16, -(2 ** 53), 2 ** 64, 1e21, 25_000_000_000_000_000n];
  assert.deepEqual(parseJson(stringifyJson(value)), value);
});

test("a value that JSON would change is refused at any depth, unless it has toJSON", () => {
  const objects = [new Map([[1, 2]]), new Set([1]), Promise.resolve(1), /a/, new Error("a"), new Float32Array(1)];
  const others = [NaN, -Infinity, new Number(NaN), new Date(NaN), () => 1, Symbol(), { toJSON: () => NaN }];
  for (const value of [...objects, ...others, [undefined], Object.create({ then() {} })]) {
    for (const root of [value, { a: [value] }, { a: value }]) {
      assert.throws(() => stringifyJson(root), { name: "TypeError", message: /^invalid value/ }, inspect(root));
    }
  }

  class Point {
    x = 1;
  }
  const map = Object.assign(new Map(), { toJSON: () => "map" });
  const accepted = [new Date(0), map, new Point(), Object.create(null), runInNewContext("({})"), { a: undefined }];
  assert.equal(stringifyJson(accepted), '["1970-01-01T00:00:00.000Z","map",{"x":1},{},{},{}]');
});

test("the errors of loads and locks extend QuorateError", () => {
  for (const name of ["CacheUnavailable", "WaitTimeout", "LockTimeout", "LockLost"]) {
    assert.ok(new imported[name]("") instanceof imported.QuorateError, name);
  }
});

test("an aborted request neither opens nor closes the circuit breaker", async () => {
  const breaker = new Breaker(async () => {});
  const failThrice = async (type) => {
    for (let count = 0; count < 3; count++) await assert.rejects(breaker.observe(Promise.reject(new type(""))));
    return breaker.isOpen();
  };

  assert.equal(await failThrice(imported.AbortError), false);
  assert.equal(await failThrice(imported.CacheUnavailable), true);
  assert.equal(await failThrice(imported.AbortError), true);
});

function hedgeAll(budget) {
  let hedges = 0;
  while (budget.tryHedge()) hedges++;
  return hedges;
}

test("the budget allows a burst for the calls in flight, and then a tenth of the calls", () => {
  const budget = new HedgeBudget(300);
  for (let call = 0; call < 50; call++) budget.callStarted();
  assert.equal(hedgeAll(budget), 60);

  let hedges = 0;
  for (let call = 0; call < 1000; call++) {
    budget.callEnded();
    budget.callStarted();
    hedges += hedgeAll(budget);
  }
  assert.equal(hedges, 100);

  budget.refund(3);
  assert.equal(hedgeAll(budget), 3);
  assert.deepEqual([0, 299, 300].map((now) => budget.tryOverdraft(now)), [true, false, true]);
});

test("the burst forgets earlier calls when the debt is paid", () => {
  const budget = new HedgeBudget(300);
  for (let call = 0; call < 50; call++) budget.callStarted();
  budget.tryHedge();
  for (let call = 0; call < 49; call++) budget.callEnded();

  budget.clear();
  assert.equal(hedgeAll(budget), 11);
});
