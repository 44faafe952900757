// A BullMQ `producer` or `worker`, depending on the argument. report.py describes the events.
"use strict";

const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { connection } = require("connection");

const PACE_MS = 100;

const now = () => (Date.now() / 1000).toFixed(3);
const record = (...fields) => appendFileSync(`${process.env.EVENTS_DIR}/bullmq`, `${now()} ${fields.join(" ")}\n`);

async function produce() {
  const queue = new Queue("jobs", { connection }).on("error", console.error);
  for (;;) {
    const id = now();
    await queue.add("job", { id }).then(
      () => record("enqueued", id),
      (error) => record("error", id, error.name, ...error.message.split(/\s+/)),
    );
    await sleep(PACE_MS);
  }
}

if (process.argv[2] === "producer") {
  produce();
} else {
  new Worker("jobs", async (job) => record("done", job.data.id), { connection }).on("error", console.error);
}
