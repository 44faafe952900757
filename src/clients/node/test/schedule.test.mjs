// When and where the HTTP client sends its attempts, probes and lookups. The clients of a process share their lookups,
// so each test has its own host names.

import assert from "node:assert/strict";
import test from "node:test";
import { Client } from "quorate";
import { Simulation } from "./simulation.mjs";

const [A, B, C] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const every = (stepMs, from, to) => Array.from({ length: (to - from) / stepMs + 1 }, (_, i) => from + i * stepMs);
const burst = (simulation, count, call) => Array.from({ length: count }, (_, i) => simulation.track(call(i)));
const lookupTimes = ({ lookups }, name) => lookups.filter((lookup) => lookup.name === name).map(({ at }) => at);

for (const [options, delayMs] of [[{}, 300], [{ timeoutMs: 250 }, 84], [{ timeoutMs: 45 }, 20]]) {
  test(`a call with ${JSON.stringify(options)} hedges after ${delayMs} ms, and again after each delay`, async (t) => {
    const simulation = new Simulation(t);
    simulation.faults = { [A]: "paused", [B]: "paused" };
    const read = simulation.track(simulation.client([A, B, C]).get("k", options));

    await simulation.runUntil(delayMs - 1);
    assert.deepEqual(simulation.schedule(), [`0 ${A}`]);
    await simulation.runUntil(5000);
    assert.deepEqual(simulation.schedule(), [`0 ${A}`, `${delayMs} ${B}`, `${2 * delayMs} ${C}`]);
    assert.equal(read.value.value, 1);
  });
}

test("a wait and a large body extend the hedge delay", async (t) => {
  const simulation = new Simulation(t);
  const [locking, writing] = [simulation.client([A, B]), simulation.client([A, C])];
  await Promise.all([locking.get("warm"), writing.get("warm")]);

  simulation.faults[A] = "paused";
  simulation.track(locking.withLock("l", { waitMs: 500 }, () => {}));
  simulation.track(writing.set("large", "x".repeat(2 ** 20 - '{"value":""}'.length)));
  await simulation.runUntil(2000);
  assert.deepEqual(simulation.schedule("/v1/locks").slice(0, 2), [`0 ${A}`, `800 ${B}`]);
  assert.deepEqual(simulation.schedule("/v1/kv/default/large"), [`0 ${A}`, `1300 ${C}`]);
});

for (const fault of ["paused", "partitioned"]) {
  test(`a ${fault} endpoint is avoided exactly a hedge delay after a cancelled request`, async (t) => {
    const simulation = new Simulation(t);
    simulation.faults[A] = fault;
    const client = simulation.client([A, B], { timeoutMs: 240 });

    const reads = await simulation.callAt([0, 299, 300], () => client.get("k"));
    await simulation.runUntil(1000);
    assert.deepEqual(reads.map(({ at, value }) => value && at), [80, 379, 300]);
  });
}

test("a response restarts the silence of the requests that are still in flight", async (t) => {
  const simulation = new Simulation(t);
  simulation.faults[A] = "paused";
  const client = simulation.client([A, B], { shareReads: false });
  burst(simulation, 2, () => client.get("slow"));
  await simulation.runUntil(200);
  simulation.requests[0].respond();

  await simulation.callAt([499, 500], () => client.get("later"));
  assert.deepEqual(simulation.schedule("/v1/kv/default/later"), [`499 ${A}`, `500 ${B}`]);
});

test("short writes of a new client share one probe, and go to the node that has responded to it", async (t) => {
  const simulation = new Simulation(t);
  simulation.faults[A] = "paused";
  const client = simulation.client([A, B], { timeoutMs: 240 });
  const calls = burst(simulation, 20, (i) => (i % 2 ? client.increment("n") : client.invalidate("tag")));

  await simulation.runUntil(240);
  assert.deepEqual(simulation.schedule("/readyz"), [`0 ${A}`, `80 ${B}`]);
  assert.deepEqual(simulation.schedule(), Array(20).fill(`80 ${B}`));
  assert.ok(calls.every(({ at, error }) => at === 80 && !error));
});

test("a shared probe outlives the call that has started it, and ends with the last one", async (t) => {
  const simulation = new Simulation(t);
  simulation.faults[A] = "paused";
  const client = simulation.client([A], { timeoutMs: 240 });
  const writes = await simulation.callAt([0, 100], () => client.increment("n"));

  await simulation.runUntil(340);
  const ends = writes.map(({ at, error }) => [at, error.name, error.outcome]);
  assert.deepEqual(ends, [[240, "TimeoutError", "not_applied"], [340, "TimeoutError", "not_applied"]]);
  assert.deepEqual(simulation.schedule("/readyz"), every(80, 0, 320).map((at) => `${at} ${A}`));
  assert.deepEqual([simulation.timers.size, simulation.openSockets(A)], [0, []]);
});

test("calls start one probe a second at an avoided endpoint, and only a 200 restores it", async (t) => {
  const simulation = new Simulation(t);
  simulation.faults[A] = "paused";
  const reports = [];
  const client = simulation.client([A, B], { token: "secret", onAttempt: (report) => reports.push(report) });
  const get = () => client.get("k");

  await simulation.callAt([0, 1299, ...every(100, 1300, 3300)], get);
  assert.deepEqual(simulation.schedule("/readyz"), [`1300 ${A}`, `2300 ${A}`, `3300 ${A}`]);
  const latestProbe = () => simulation.requests.findLast(({ path }) => path === "/readyz");
  assert.doesNotMatch(latestProbe().head, /secret/);
  latestProbe().respond(503);

  // An idle client sends nothing, and time alone restores nothing.
  await simulation.callAt([3400, 20_000], get);
  assert.deepEqual(simulation.schedule("/readyz").slice(3), [`20000 ${A}`]);
  assert.deepEqual(simulation.schedule().filter((line) => line.endsWith(A)), [`0 ${A}`]);
  assert.equal(reports.length, simulation.schedule().length);

  latestProbe().respond(200);
  await simulation.callAt([20_001], get);
  assert.equal(simulation.schedule().at(-1), `20001 ${A}`);
});

test("a short call can open an idle watch, which then marks no endpoint", async (t) => {
  const simulation = new Simulation(t);
  simulation.faults[A] = "paused";
  const client = simulation.client([A, B], { timeoutMs: 240 });
  const watch = simulation.track(client.watch());
  await simulation.runUntil(0);
  const [{ socket }] = simulation.requests;
  socket.push("HTTP/1.1 200 OK\r\n\r\n");

  await simulation.runUntil(501);
  socket.push('event: progress\nid: c1\ndata: {"age_ms":0}\n\n');
  await simulation.callAt([1500], () => client.get("k"));
  assert.deepEqual([watch.at, watch.error, simulation.schedule()], [501, undefined, [`0 ${A}`, `1500 ${A}`]]);
});

test("each address of a name is an endpoint, and a hedge prefers another name", async (t) => {
  const simulation = new Simulation(t);
  simulation.names = { headless: { addresses: [A, B] }, other: { addresses: [C] } };
  simulation.faults = { [A]: "paused", [C]: "paused" };
  const endpoints = [];
  const onAttempt = ({ endpoint }) => endpoints.push(endpoint);
  simulation.track(simulation.client(["headless", "other"], { onAttempt }).get("k"));

  await simulation.runUntil(1000);
  assert.deepEqual(simulation.schedule(), [`0 ${A}`, `300 ${C}`, `600 ${B}`]);
  assert.match(simulation.requests[2].head, /Host: headless:7070\r/);
  assert.equal(endpoints[0], `http://headless:7070 (${B})`);
});

test("a lookup after a failure adds and removes addresses, and a failed one keeps them", async (t) => {
  const simulation = new Simulation(t);
  simulation.names.moving = { addresses: [A, B] };
  simulation.faults[A] = "dead";
  const client = simulation.client(["moving"]);
  const get = () => client.get("k");

  await simulation.callAt([0, 999], get);
  simulation.names.moving = {};
  await simulation.callAt([1000, 1999], get);
  simulation.names.moving = { addresses: [C] };
  await simulation.callAt([2000], get);
  assert.deepEqual(simulation.openSockets(B), []);

  await simulation.callAt([2001, 9000], get);
  assert.deepEqual(lookupTimes(simulation, "moving"), [0, 1000, 2000]);
  assert.deepEqual(simulation.schedule().map((line) => line.split(" ")[1]), [B, B, B, B, B, C, C]);
});

test("a slow name has one lookup in flight for all ports and clients, and delays no call", async (t) => {
  const simulation = new Simulation(t);
  simulation.names = { gone: { delayMs: 1450 }, alive: { addresses: [B] } };
  const clients = [simulation.client(["gone:1", "gone:2", "alive"]), simulation.client(["gone", "alive"])];

  const times = every(100, 0, 2900);
  const reads = await simulation.callAt(times, () => Promise.all(clients.map((client) => client.get("k"))));
  assert.deepEqual(reads.map(({ at, value }) => value && at), times);
  assert.deepEqual([lookupTimes(simulation, "gone"), lookupTimes(simulation, "alive")], [[0, 1500], [0]]);
  await simulation.runUntil(3000);
});

test("names that are known to be slow occupy only one thread", async (t) => {
  const simulation = new Simulation(t);
  simulation.names = { slow1: { delayMs: 500 }, slow2: { delayMs: 500 } };
  const client = simulation.client(["slow1", "slow2", A]);

  await simulation.callAt([0, 1000], () => client.get("k"));
  await simulation.runUntil(3000);
  assert.deepEqual([lookupTimes(simulation, "slow1"), lookupTimes(simulation, "slow2")], [[0, 1000], [0, 1500]]);
});

test("a call without an address repeats the lookup once a second, and fails as not_applied", async (t) => {
  const simulation = new Simulation(t);
  const client = simulation.client(["unknown"], { timeoutMs: 2500 });
  const write = simulation.track(client.increment("n"));

  await simulation.runUntil(2500);
  assert.deepEqual(lookupTimes(simulation, "unknown"), [0, 1000, 2000]);
  assert.deepEqual([write.error.name, write.error.outcome], ["ConnectionError", "not_applied"]);
  assert.match(write.error.message, /ENOTFOUND unknown/);
});

test("a dial to an address that is over 30 s old waits for a lookup, for one hedge delay at most", async (t) => {
  const cases = [
    { at: 30_000, delayMs: 100, expected: `30000 ${A}` },
    { at: 30_001, delayMs: 100, expected: `30101 ${B}` },
    { at: 30_001, delayMs: 1000, expected: `30301 ${A}` },
    { at: 30_001, delayMs: 100, hasIdle: true, expected: `30001 ${A}` },
  ];

  const simulation = new Simulation(t);
  for (const [index, { at, delayMs, hasIdle, expected }] of cases.entries()) {
    const name = `stale${index}`;
    simulation.now = 0;
    simulation.names[name] = { addresses: [A] };
    const client = simulation.client([name]);
    await simulation.callAt([0], () => client.get("k"));

    if (!hasIdle) simulation.sockets.at(-1).destroy();
    simulation.names[name] = { addresses: [B], delayMs };
    await simulation.callAt([at], () => client.get("k"));
    await simulation.runUntil(40_000);
    assert.equal(simulation.schedule().at(-1), expected);
  }
});

test("attempts queue in order, and time in the queue is not silence", async (t) => {
  const simulation = new Simulation(t);
  simulation.faults[A] = "paused";
  const client = simulation.client([A, B], { maxConnections: 1, shareReads: false });
  burst(simulation, 4, (i) => client.get(`k${i}`));

  for (const time of [299, 598, 897]) {
    await simulation.runUntil(time);
    simulation.requests.at(-1).respond();
  }
  await simulation.runUntil(2000);
  assert.deepEqual(simulation.schedule(), [`0 ${A}`, `299 ${A}`, `598 ${A}`, `897 ${A}`, `1197 ${B}`]);
  assert.deepEqual(simulation.requests.map(({ path }) => /k\d/.exec(path)[0]), ["k0", "k1", "k2", "k3", "k3"]);
  assert.equal(simulation.sockets.length, 2);
});

for (const [fault, at] of [["paused", 300], ["dead", 0]]) {
  test(`the queue of a ${fault} endpoint moves to another one`, async (t) => {
    const simulation = new Simulation(t);
    simulation.faults[A] = fault;
    const client = simulation.client([A, B], { maxConnections: 2, shareReads: false });
    burst(simulation, 6, () => client.get("k"));

    await simulation.runUntil(1000);
    assert.deepEqual(simulation.schedule().filter((line) => line.endsWith(B)), Array(6).fill(`${at} ${B}`));
    assert.deepEqual(simulation.sockets.map(({ address }) => address), [A, A, B, B]);
  });
}

test("a write that ends in the queue is not_applied, and closing the client ends the queue", async (t) => {
  const simulation = new Simulation(t);
  const client = simulation.client([A], { maxConnections: 1 });
  await client.get("k");
  simulation.faults[A] = "paused";
  const writes = [5000, 400, 5000].map((timeoutMs) => simulation.track(client.increment("n", { timeoutMs })));

  await simulation.runUntil(400);
  const { at, error } = writes[1];
  assert.deepEqual([at, error.name, error.outcome], [400, "ConnectionError", "not_applied"]);
  assert.match(error.message, /maxConnections/);

  client.close();
  await simulation.runUntil(400);
  assert.deepEqual([writes[2].error.name, simulation.sockets.length, simulation.timers.size], ["AbortError", 1, 0]);
});

test("a lock's wait, renewal and release neither queue nor stay in a full pool", async (t) => {
  const simulation = new Simulation(t);
  const client = simulation.client([A], { maxConnections: 1, hedgeDelayMs: 5000, timeoutMs: 15_000 });
  for (let count = 0; count < 3; count++) await client.withLock("l", {}, () => {});
  assert.equal(simulation.sockets.length, 1);

  simulation.faults[A] = "paused";
  simulation.track(client.get("k"));
  await simulation.runUntil(1);
  simulation.faults = {};
  const lock = simulation.track(client.withLock("m", { ttlMs: 300 }, () => new Promise((end) => setTimeout(end, 150))));

  await simulation.runUntil(200);
  assert.deepEqual(simulation.schedule("/v1/locks/default/m"), [`1 ${A}`, `101 ${A}`, `151 ${A}`]);
  assert.deepEqual([lock.error, simulation.openSockets(A).length], [undefined, 1]);
});

test("a dial outlives its call by 2 s, counts towards the limit, and fills the pool", async (t) => {
  const simulation = new Simulation(t);
  simulation.faults[A] = "partitioned";
  const client = simulation.client([A], { maxConnections: 2, timeoutMs: 10, hedgeDelayMs: 5000 });
  await simulation.callAt([0, 100, 200], () => client.get("k"));

  await simulation.runUntil(2009);
  assert.deepEqual(simulation.sockets.map(({ destroyed }) => destroyed), [false, false]);
  await simulation.runUntil(2010);
  assert.deepEqual(simulation.sockets.map(({ destroyed }) => destroyed), [true, false]);

  simulation.faults = {};
  simulation.sockets[1].emit("connect");
  const [read] = await simulation.callAt([3000], () => client.get("k"));
  assert.deepEqual([read.value.value, simulation.sockets.length], [1, 2]);
});

test("a connection limit below 1 is refused", () => {
  assert.throws(() => new Client({ maxConnections: 0 }), /invalid maxConnections 0: expected an integer from 1/);
});
