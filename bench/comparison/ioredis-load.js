// The ioredis workloads of bench/compare: concurrent GETs and SETs on one connection, as a Node.js service sends them.
// Prints the requests per second, and the number of requests including those of the warm-up, as JSON.
const { Redis } = require("ioredis");
const { setTimeout: sleep } = require("node:timers/promises");

// Gives the JIT compiler time to optimise the client.
const WARMUP_MS = 500;

const host = process.argv[2];
const [port, seconds, concurrency, writePercent, keys, valueBytes] = process.argv.slice(3).map(Number);
// An error ends the process, instead of being retried and counted as a slow request.
const redis = new Redis({ host, port, retryStrategy: null });
const value = "x".repeat(valueBytes);
let completed = 0;

function request() {
  // quorate-bench has already written the keys, as zero-padded numbers of 16 digits.
  const key = String(Math.floor(Math.random() * keys)).padStart(16, "0");
  return Math.random() * 100 < writePercent ? redis.set(key, value) : redis.get(key);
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
  process.stdout.write(JSON.stringify({ per_second: rate, requests: completed }), () => process.exit());
}

main();
