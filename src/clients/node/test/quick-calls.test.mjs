// The early hedge after quick calls. The clock is controlled, so all times are exact.

import assert from "node:assert/strict";
import test from "node:test";
import { Simulation } from "./simulation.mjs";

const [A, B, C] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const read = (client) => client.get("k");
const write = (client) => client.increment("n");
const times = (count, ...items) => Array(count).fill(items).flat();

/** A client of three nodes. */
class Run extends Simulation {
  constructor(t, options) {
    super(t);
    this.subject = this.client([A, B, C], options);
  }

  /** Makes one call after another, for which every node takes these times. */
  async makeCalls(call, latenciesMs) {
    for (const latencyMs of latenciesMs) {
      this.latencyMs = () => latencyMs;
      const result = this.track(call(this.subject));
      while (result.at === undefined) await this.runUntil(this.now + latencyMs);
      assert.ifError(result.error);
    }
    this.latencyMs = () => 0;
  }

  /** Returns the attempts of one call, with the times since its start. */
  async attemptsOf(call, { paused = [A], forMs = 2000 } = {}) {
    const startedAt = this.now;
    this.requests = [];
    this.faults = Object.fromEntries(paused.map((address) => [address, "paused"]));
    this.track(call(this.subject));
    await this.runUntil(startedAt + forMs);
    return this.requests.map(({ at, address }) => `${at - startedAt} ${address}`);
  }
}

for (const call of [read, write]) {
  for (const [history, latenciesMs, hedgeMs] of [
    ["9 quick calls", times(9, 19), 300],
    ["10 quick calls", times(10, 19), 80],
    ["a slow call and 99 quick ones", [...times(200, 0), 20, ...times(99, 0)], 300],
    ["a slow call and 100 quick ones", [20, ...times(100, 0)], 80],
  ]) {
    test(`after ${history}, a ${call.name} hedges after ${hedgeMs} ms`, async (t) => {
      const run = new Run(t);
      await run.makeCalls(call, latenciesMs);
      assert.deepEqual(await run.attemptsOf(call), [`0 ${A}`, `${hedgeMs} ${B}`]);
    });
  }
}

for (const [quick, slow] of [[read, write], [write, read]]) {
  for (const [call, hedgeMs] of [[quick, 80], [slow, 300]]) {
    test(`if only a ${slow.name} was slow, a ${call.name} hedges after ${hedgeMs} ms`, async (t) => {
      const run = new Run(t);
      await run.makeCalls(quick, times(10, 0));
      await run.makeCalls(slow, [50]);
      assert.deepEqual(await run.attemptsOf(call), [`0 ${A}`, `${hedgeMs} ${B}`]);
    });
  }
}

for (const [status, effect, hedgeMs] of [[403, "counts", 300], [429, "is retried, and does not count", 80]]) {
  test(`a call that is slowly refused with ${status} ${effect}`, async (t) => {
    const run = new Run(t);
    await run.makeCalls(write, times(10, 0));
    run.latencyMs = () => 50;
    await run.attemptsOf(write, { forMs: 50 });
    run.requests[0].respond(status);
    await run.runUntil(200);

    run.latencyMs = () => 0;
    assert.deepEqual(await run.attemptsOf(write), [`0 ${A}`, `${hedgeMs} ${B}`]);
  });
}

test("the second hedge follows the whole delay", async (t) => {
  const run = new Run(t);
  await run.makeCalls(read, times(10, 0));
  assert.deepEqual(await run.attemptsOf(read, { paused: [A, B] }), [`0 ${A}`, `80 ${B}`, `380 ${C}`]);
});

test("calls keep hedging early until the whole delay makes the endpoint avoided", async (t) => {
  const run = new Run(t);
  await run.makeCalls(read, times(10, 0));
  for (const expected of [...times(3, [`0 ${A}`, `80 ${B}`]), [`0 ${B}`]]) {
    assert.deepEqual(await run.attemptsOf(read, { forMs: 100 }), expected);
  }
});

test("a delay that the application has set stays fixed", async (t) => {
  const run = new Run(t, { hedgeDelayMs: 300 });
  await run.makeCalls(read, times(10, 0));
  assert.deepEqual(await run.attemptsOf(read), [`0 ${A}`, `300 ${B}`]);
});

for (const [name, call, hedgeMs] of [
  ["a short call", (client) => client.get("k", { timeoutMs: 150 }), 50],
  ["a large write", (client) => client.set("k", "x".repeat(2 ** 20)), 1080],
  ["a watch", (client) => client.watch(), 300],
  ["a wait for a lock", (client) => client.withLock("l", { waitMs: 500 }, () => {}), 800],
]) {
  test(`after quick calls, ${name} hedges after ${hedgeMs} ms`, async (t) => {
    const run = new Run(t);
    for (const quick of [read, write]) await run.makeCalls(quick, times(10, 0));
    assert.deepEqual((await run.attemptsOf(call)).slice(0, 2), [`0 ${A}`, `${hedgeMs} ${B}`]);
  });
}

test("time in the queue neither counts nor delays the hedge", async (t) => {
  const run = new Run(t, { shareReads: false, maxConnections: 1 });
  await run.makeCalls(read, times(10, 0));
  run.requests = [];
  run.latencyMs = () => (run.requests.length <= 10 ? 15 : 1000);
  for (let count = 0; count < 11; count++) run.track(read(run.subject));

  await run.runUntil(299);
  assert.deepEqual(run.schedule().slice(10), [`150 ${A}`, `230 ${B}`]);
});

// In a partition, dials that never end fill the connection limit, so later writes queue until the node is avoided.
for (const [fault, longestMs] of [["paused", 125], ["partitioned", 170]]) {
  test(`at 500 writes a second, a ${fault} leader delays none by more than ${longestMs} ms`, async (t) => {
    const run = new Run(t);
    await run.makeCalls(write, times(10, 0));
    run.faults[A] = fault;
    run.latencyMs = () => 125 - run.now;

    const starts = Array.from({ length: 250 }, (_, index) => 2 * index);
    const writes = await run.callAt(starts, () => write(run.subject));
    await run.runUntil(1000);
    assert.ok(writes.every(({ at, error }) => at && !error));
    assert.equal(Math.max(...writes.map(({ at }, index) => at - starts[index])), longestMs);
  });
}

for (const [cluster, calls, hedges] of [
  ["slow disks", times(101, ...times(9, [read, 1]), [write, 100]), 0],
  ["long round trips", times(505, [read, 100], [write, 101]), 0],
  ["reads that sometimes wait for a sync", times(50, ...times(19, [read, 1]), [read, 100]), 1],
  ["the worst series of latencies", times(10, ...times(100, [write, 1]), [write, 100]), 10],
]) {
  test(`a healthy cluster with ${cluster} gets hedges for less than 1 % of the calls`, async (t) => {
    const run = new Run(t);
    for (const [call, latencyMs] of calls) await run.makeCalls(call, [latencyMs]);
    assert.equal(run.schedule().length - calls.length, hedges);
    assert.ok(hedges < calls.length / 100);
  });
}
