// Runs the load of the failover measurements with the HTTP client of Quorate's Node.js package. It also
// reports the longest wait of one write since the fault, and the percentage of the writes before the fault
// that were hedged. A hedge is a further attempt that the client sends while the earlier ones are silent.
// Here, every write with more than one attempt counts as hedged.
const { subscribe } = require("node:diagnostics_channel");
const { Client } = require("quorate");
const { FailoverLoad } = require("./failover-load.js");

const [rate, ...endpoints] = process.argv.slice(2);
// A write fails after a second, as it does with ioredis. The other options have their defaults.
const client = new Client({ endpoints, timeoutMs: 1000 });
const load = new FailoverLoad();

// Each write has its own key, so a path that is requested twice means a second attempt.
const attemptedKeys = new Set();
const hedgedKeys = new Set();
let hedgedPercent;
let longestWaitMs = 0;

// The client does not report its attempts, so they are observed in Node.js's HTTP module.
subscribe("http.client.request.start", ({ request }) => {
  if (request.method !== "PUT") return;
  if (attemptedKeys.has(request.path)) hedgedKeys.add(request.path);
  attemptedKeys.add(request.path);
});
subscribe("http.client.response.finish", ({ request, response }) => {
  if (request.method === "PUT" && response.statusCode < 300) load.acknowledgedBy(request.host);
});

// failover.py sends SIGUSR2 just before it injects the fault.
process.on("SIGUSR2", () => {
  hedgedPercent = (100 * hedgedKeys.size) / attemptedKeys.size;
  longestWaitMs = 0;
});

async function write(key, value) {
  const startedMs = performance.now();
  try {
    await client.set(key, value);
  } finally {
    longestWaitMs = Math.max(longestWaitMs, performance.now() - startedMs);
  }
}

// The load starts when the client is connected, as it does with ioredis.
client.get("ready").then(() => {
  load.start(rate, write, () => ({ wait_s: longestWaitMs / 1000, hedged_percent: hedgedPercent }));
});
