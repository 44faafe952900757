// BullMQ as applications use it: each case has a queue of its own.
"use strict";

const assert = require("node:assert");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const { connect, closeAfterCase, next, standalonePort, runCases } = require("./cases");

const connection = { host: "127.0.0.1", port: standalonePort };
let queues = 0;

function newQueue() {
  queues += 1;
  return closeAfterCase(new Queue(`queue-${queues}`, { connection }));
}

/** A worker whose job result is the return value of `work`. */
const newWorker = (queue, work, options) => closeAfterCase(new Worker(queue.name, work, { connection, ...options }));

async function listen(queue) {
  // Read from the first event, because the listener may start after the next event was published.
  const events = closeAfterCase(new QueueEvents(queue.name, { connection, lastEventId: "0" }));
  await events.waitUntilReady();
  return events;
}

/** Waits until a worker has completed `count` jobs, and returns them. */
function finish(worker, count) {
  const jobs = [];
  return new Promise((resolve, reject) => {
    worker.on("completed", (job) => jobs.push(job) === count && resolve(jobs));
    worker.on("error", reject);
  });
}

const named = (count, options) =>
  Array.from({ length: count }, (_, index) => ({ name: `job-${index}`, data: { index }, opts: options }));

runCases({
  async workers() {
    const queue = newQueue();
    const events = await listen(queue);
    const square = async (job) => job.data.index ** 2;
    newWorker(queue, square, { concurrency: 5 });
    newWorker(queue, square, { concurrency: 5 });
    const jobs = await queue.addBulk(named(50));
    const replies = await Promise.all(jobs.map((job) => job.waitUntilFinished(events)));
    assert.deepStrictEqual(
      replies,
      jobs.map((_, index) => index ** 2),
    );
    assert.strictEqual(await queue.getCompletedCount(), 50);
  },

  async "many jobs at once"() {
    const queue = newQueue();
    await queue.addBulk(named(2000)); // A script for each, in one transaction.
    assert.strictEqual(await queue.count(), 2000);
  },

  async "retries with backoff"() {
    const queue = newQueue();
    const tries = [];
    const worker = newWorker(queue, async () => {
      if (tries.push(Date.now()) < 3) throw new Error("not yet");
    });
    const done = finish(worker, 1);
    await queue.add("job", {}, { attempts: 3, backoff: { type: "exponential", delay: 100 } });
    const [job] = await done;
    assert.strictEqual(job.attemptsMade, 3);
    assert(tries[1] - tries[0] >= 100 && tries[2] - tries[1] >= 200, `tried at ${tries}`);
    assert.strictEqual((await queue.getJob(job.id)).stacktrace.length, 2);
  },

  async "manual retry of a failed job"() {
    const queue = newQueue();
    const worker = newWorker(queue, async (job) => {
      if (job.attemptsStarted === 1) throw new Error("broken");
    });
    const failed = next(worker, "failed");
    await queue.add("job", {});
    const [job] = await failed;
    assert.strictEqual((await queue.getFailed())[0].failedReason, "broken");
    const done = finish(worker, 1);
    await job.retry();
    await done;
    assert.strictEqual(await job.getState(), "completed");
  },

  async delayed() {
    const queue = newQueue();
    const done = finish(
      newWorker(queue, async () => {}),
      3,
    );
    const [, , promoted] = await Promise.all(
      [300, 100, 60_000].map((delay) => queue.add(`after ${delay}`, {}, { delay })),
    );
    assert.strictEqual(await promoted.getState(), "delayed");
    await promoted.promote();
    const jobs = await done;
    for (const job of jobs.filter((job) => job.id !== promoted.id)) {
      assert(job.processedOn >= job.timestamp + job.opts.delay, `${job.name} was early`);
    }
  },

  async priorities() {
    const queue = newQueue();
    for (const priority of [3, 1, 2, 1]) await queue.add(`${priority}`, {}, { priority });
    await queue.add("none", {});
    const jobs = await finish(
      newWorker(queue, async () => {}),
      5,
    );
    assert.deepStrictEqual(
      jobs.map((job) => job.name),
      ["none", "1", "1", "2", "3"],
    );
  },

  async "rate limit"() {
    const queue = newQueue();
    await queue.addBulk(named(6));
    const jobs = await finish(
      newWorker(queue, async () => {}, { limiter: { max: 2, duration: 300 } }),
      6,
    );
    const starts = jobs.map((job) => job.processedOn).sort();
    assert(starts[5] - starts[0] >= 500, `started at ${starts}`);
  },

  async "a flow with children"() {
    const [parents, children] = [newQueue(), newQueue()];
    const flows = closeAfterCase(new FlowProducer({ connection }));
    newWorker(children, async (job) => job.data.index + 1);
    const sum = async (job) => Object.values(await job.getChildrenValues()).reduce((one, other) => one + other, 0);
    const done = finish(newWorker(parents, sum), 1);
    const child = (job) => ({ ...job, queueName: children.name });
    await flows.add({ name: "sum", queueName: parents.name, children: named(10).map(child) });
    const [job] = await done;
    assert.strictEqual(job.returnvalue, 55);
    assert.strictEqual((await job.getDependenciesCount()).processed, 10);
  },

  async "repeated jobs"() {
    const queue = newQueue();
    const done = finish(
      newWorker(queue, async () => {}),
      3,
    );
    await queue.upsertJobScheduler("often", { every: 100 }, { name: "again", data: { a: 1 } });
    const jobs = await done;
    assert(jobs.every((job) => job.name === "again" && job.data.a === 1));
    assert.strictEqual((await queue.getJobSchedulers())[0].key, "often");
    assert.strictEqual(await queue.removeJobScheduler("often"), true);
    assert.strictEqual(await queue.getJobSchedulersCount(), 0);
  },

  async events() {
    const queue = newQueue();
    const events = await listen(queue);
    const seen = [];
    for (const event of ["added", "waiting", "active", "progress"]) events.on(event, () => seen.push(event));
    const completed = next(events, "completed");
    newWorker(queue, (job) => job.updateProgress(50).then(() => "done"));
    const job = await queue.add("job", {});
    assert.deepStrictEqual((await completed)[0], { jobId: job.id, returnvalue: "done", prev: "active" });
    assert.deepStrictEqual(seen, ["added", "waiting", "active", "progress"]);
  },

  async "stalled job"() {
    const queue = newQueue();
    const lost = newWorker(queue, null, { lockDuration: 300 });
    await queue.add("job", {});
    await lost.getNextJob("token"); // This worker never completes the job.
    const worker = newWorker(queue, async () => {}, { stalledInterval: 200 });
    const [stalled, [job]] = await Promise.all([next(worker, "stalled"), finish(worker, 1)]);
    assert.strictEqual(stalled[0], job.id);
    assert.strictEqual(job.stalledCounter, 1);
  },

  async "pause and resume"() {
    const queue = newQueue();
    await queue.pause();
    const done = finish(
      newWorker(queue, async () => {}),
      10,
    );
    await queue.addBulk(named(10));
    const byHand = newWorker(queue, null);
    assert.strictEqual(await byHand.getNextJob("token", { block: false }), undefined);
    assert.strictEqual(await queue.getCompletedCount(), 0);
    await queue.resume();
    await done;
  },

  async "deduplication"() {
    const queue = newQueue();
    const deduplication = { id: "same" };
    const [first, second] = [
      await queue.add("job", {}, { deduplication }),
      await queue.add("job", {}, { deduplication }),
    ];
    assert.strictEqual(second.id, first.id);
    assert.strictEqual(await queue.count(), 1);
  },

  async obliterate() {
    const queue = newQueue();
    await queue.addBulk([...named(100), ...named(100, { delay: 60_000 }), ...named(100, { priority: 5 })]);
    await newWorker(queue, null).getNextJob("token");
    await assert.rejects(queue.obliterate(), /active jobs/);
    await queue.obliterate({ force: true });
    assert.deepStrictEqual(await connect().keys(`bull:${queue.name}:*`), []);
  },
});
