// The rules of shared reads that need a simulated clock or a token function. The conformance suite has the others.

import assert from "node:assert/strict";
import test from "node:test";
import { Simulation } from "./simulation.mjs";

const A = "10.0.0.1";
const HIT = { status: 200, key: "k", value: 1, version: 1 };

/**
 * Returns a client whose endpoint responds only when the test makes it.
 *
 * @param {import("node:test").TestContext} t
 * @param {import("quorate").ClientOptions} [options]
 */
function paused(t, options) {
  const simulation = new Simulation(t);
  simulation.faults = { [A]: "paused" };
  const client = simulation.client([A], { hedgeDelayMs: 60_000, ...options });
  /** @type {(count: number, call?: import("quorate").ReadOptions) => object[]} */
  const read = (count, call) => Array.from({ length: count }, () => simulation.track(client.get("k", call)));
  return { simulation, client, read };
}

/** @type {(simulation: Simulation) => string[]} */
const methods = ({ requests }) => requests.map(({ head }) => head.split(" ")[0]);
/** @type {(...items: object[]) => string} */
const results = (...items) => JSON.stringify({ results: items });

test("after a 400, each read gets the result of its own GET, and later reads share again", async (t) => {
  const { simulation, read } = paused(t);
  const [valid, invalid] = read(2);
  const badRequest = JSON.stringify({ status: 400, type: "/problems/bad-request" });
  await simulation.runUntil(0);
  simulation.requests[0].respond(400, badRequest);
  await simulation.runUntil(0);
  simulation.requests[1].respond(200, JSON.stringify(HIT));
  simulation.requests[2].respond(400, badRequest);
  await simulation.runUntil(0);
  assert.deepEqual([valid.value.value, invalid.error.type], [1, "bad-request"]);

  read(2);
  await simulation.runUntil(0);
  assert.deepEqual(methods(simulation), ["POST", "GET", "GET", "POST"]);
});

test("only reads with the same token share a request, and each runs the token function once", async (t) => {
  const tokens = ["a", "b", "a"];
  const { simulation, read } = paused(t, { token: () => tokens.shift() });
  read(3);
  await simulation.runUntil(0);
  simulation.requests[0].respond(200, results(HIT, { status: 303 }));
  await simulation.runUntil(0);

  assert.deepEqual(methods(simulation), ["POST", "GET", "GET"]);
  assert.deepEqual(simulation.requests.map(({ head }) => /Bearer (\w)/.exec(head)[1]), ["a", "b", "a"]);
});

test("each read of a request ends at its own deadline, with an error of its own", async (t) => {
  const { simulation, read } = paused(t, { timeoutMs: 1000 });
  const reads = read(2);
  simulation.now = 100;
  reads.push(...read(2));
  await simulation.runUntil(2000);

  assert.deepEqual(new Set(methods(simulation)), new Set(["POST"]));
  assert.deepEqual(reads.map(({ at }) => at), [1000, 1000, 1100, 1100]);
  assert.deepEqual(reads.map(({ error }) => error.name), Array(4).fill("TimeoutError"));
  assert.deepEqual([new Set(reads.map(({ error }) => error)).size, simulation.timers.size], [4, 0]);
});

test("a read that is sent alone gives the node a share of the time that is left", async (t) => {
  const { simulation, read } = paused(t, { timeoutMs: 1000 });
  const [hit, alone] = read(2);
  await simulation.runUntil(200);
  simulation.requests[0].respond(200, results(HIT, { status: 503 }));
  await simulation.runUntil(2000);

  assert.equal(simulation.requests[1].path, "/v1/kv/default/k?timeout=640ms");
  assert.deepEqual([hit.at, hit.value.value, alone.at, alone.error.name], [200, 1, 1000, "TimeoutError"]);
});

test("results that do not match the reads are not used", async (t) => {
  const { simulation, read } = paused(t);
  read(2);
  await simulation.runUntil(0);
  simulation.requests[0].respond(200, results(HIT));
  await simulation.runUntil(0);
  assert.deepEqual(methods(simulation), ["POST", "GET", "GET"]);
});

test("a read that is aborted in its turn is not sent, and close ends the others", async (t) => {
  const { simulation, client, read } = paused(t);
  const controller = new AbortController();
  const reads = [...read(1, { signal: controller.signal }), ...read(2)];
  controller.abort();
  await simulation.runUntil(10);
  await client.close();
  await simulation.runUntil(10);

  assert.deepEqual(methods(simulation), ["POST"]);
  assert.deepEqual(reads.map(({ at }) => at), [0, 10, 10]);
  assert.deepEqual(reads.map(({ error }) => error.name), Array(3).fill("AbortError"));
});

test("a fake setImmediate does not stop a read", async (t) => {
  const { simulation, read } = paused(t);
  const fake = t.mock.method(globalThis, "setImmediate", () => {});
  read(1);
  fake.mock.restore();
  await simulation.runUntil(0);
  assert.deepEqual(methods(simulation), ["GET"]);
});

test("reads whose turn has outlasted their timeout are still sent, and get half of it", async (t) => {
  for (const count of [1, 2]) {
    await t.test(`${count} in the turn`, async (subtest) => {
      const { simulation, read } = paused(subtest, { timeoutMs: 1000 });
      const reads = read(count);
      simulation.now = 1500;
      await simulation.runUntil(3000);

      assert.equal(simulation.requests[0]?.at, 1500);
      assert.deepEqual(reads.map(({ at, error }) => `${at} ${error.name}`), Array(count).fill("2000 TimeoutError"));
    });
  }
});

test("a slow token function does not extend the deadline of a read", async (t) => {
  const token = () => new Promise((resolve) => setTimeout(() => resolve("a"), 900));
  const { simulation, read } = paused(t, { timeoutMs: 1000, token });
  const reads = read(2);
  await simulation.runUntil(2000);
  assert.deepEqual(reads.map(({ at }) => at), [1000, 1000]);
});
