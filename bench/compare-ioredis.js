// The ioredis workloads of bench/compare: concurrent GETs and SETs on one connection, as a Node.js service sends them.
// Prints the requests per second, and the number of requests including those of the warm-up.
const { Redis } = require("ioredis");
const { setTimeout: sleep } = require("node:timers/promises");

// Gives the JIT compiler time to optimise the client.
const WARMUP_MS = 500;

const [port, seconds, concurrency, writePercent, keys, valueBytes, waitAof] = process.argv.slice(2).map(Number);
// An error ends the process, instead of being retried and counted as a slow request.
const redis = new Redis({ host: "127.0.0.1", port, retryStrategy: null });
const value = "x".repeat(valueBytes);
let completed = 0;

function request() {
  // The format of valkey-benchmark, which wrote the keys.
  const key = `key:${String(Math.floor(Math.random() * keys)).padStart(12, "0")}`;
  if (Math.random() * 100 >= writePercent) return redis.get(key);
  const write = redis.set(key, value);
  return waitAof ? Promise.all([write, redis.call("WAITAOF", 1, 1, 0)]) : write;
}

async function sendRequests() {
  for (;;) {
    await request();
    completed++;
  }
}

async function main() {
  await redis.ping();
  for (let sender = 0; sender < concurrency; sender++) sendRequests();
  await sleep(WARMUP_MS);
  const completedBefore = completed;
  const startedMs = performance.now();
  await sleep(seconds * 1000);
  const rate = ((completed - completedBefore) * 1000) / (performance.now() - startedMs);
  if (rate === 0) throw new Error(`no request completed in ${seconds} s`);
  // With WAITAOF, the requests in flight would take many seconds to finish.
  process.stdout.write(`${rate} ${completed}\n`, () => process.exit());
}

main();
