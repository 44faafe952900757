// Shared by the test programs: a sequential case runner, and connections to the server under test.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const { Cluster, Redis } = require("ioredis");

const CASE_MS_MAX = 10_000;
// test_js.py passes two ports: that of a standalone server, and that of a Redis Cluster.
const [standalonePort, cluster] = process.argv.slice(2).map(Number);
const opened = [];

/** Registers a resource to be closed after the current case. */
function closeAfterCase(resource) {
  opened.push(resource);
  return resource;
}

const connect = (options) => closeAfterCase(new Redis({ host: "127.0.0.1", port: standalonePort, ...options }));
const connectCluster = (options) => closeAfterCase(new Cluster([{ host: "127.0.0.1", port: cluster }], options));

/** Waits for an event and returns its arguments. */
const next = (emitter, event) => new Promise((resolve) => emitter.once(event, (...all) => resolve(all)));

/** Polls until `condition` returns true. */
async function until(condition) {
  while (!(await condition())) await sleep(5);
}

/** Closes resources in reverse order, since later ones may depend on earlier ones. */
async function closeAll() {
  while (opened.length > 0) {
    const resource = opened.pop();
    await (resource.disconnect ? resource.disconnect() : resource.close());
  }
}

let onUncaught;
process.on("uncaughtException", (error) => onUncaught(error));

/** Runs a function, failing on a timeout, an error, or an uncaught exception. */
async function runGuarded(run) {
  const timer = new AbortController();
  const timeout = sleep(CASE_MS_MAX, undefined, timer).then(() => {
    throw new Error(`not done within ${CASE_MS_MAX} ms`);
  });
  const uncaught = new Promise((_, reject) => (onUncaught = reject));
  await Promise.race([run(), timeout, uncaught]).finally(() => timer.abort());
}

/** Runs each function as a named test case, then exits: with status 1 if any case failed. */
async function runCases(cases) {
  for (const [name, run] of Object.entries(cases)) {
    let failure;
    for (const step of [run, closeAll]) await runGuarded(step).catch((error) => (failure ??= error));
    if (failure) process.exitCode = 1;
    console.log(failure ? `not ok ${name}: ${failure.message.replace(/\s+/g, " ")}` : `ok ${name}`);
  }
  process.exit();
}

module.exports = { connect, connectCluster, closeAfterCase, next, standalonePort, runCases, until };
