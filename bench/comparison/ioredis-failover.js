// The client of the failover measurements: ioredis in Sentinel mode, which writes unique keys at a fixed rate.
// It prints a server's address whenever acknowledgements start to come from another one. SIGUSR2 announces the fault.
// After SIGTERM, it waits for the writes in flight, and prints its results as JSON.
const { Redis } = require("ioredis");

const [name, rate, port, ...hosts] = process.argv.slice(2);
const redis = new Redis({
  name,
  sentinels: hosts.map((host) => ({ host, port: Number(port) })),
  // Without this, ioredis stays with a paused or partitioned primary for as long as the connection is open.
  failoverDetector: true,
  // The default delays would add seconds to every system's pause, and most to the longest one.
  retryStrategy: () => 50,
  sentinelRetryStrategy: () => 50,
  disconnectTimeout: 50,
  connectTimeout: 1000,
  sentinelCommandTimeout: 1000,
  // A write fails if it is not acknowledged within a second, however often the client has reconnected.
  commandTimeout: 1000,
  maxRetriesPerRequest: null,
});
// A broken connection counts only through the writes that it delays or fails.
redis.on("error", () => {});

const acknowledged = [];
const errorMessages = {};
const inFlight = new Set();
let sent = 0;
let errors = 0;
let longestPauseMs = 0;
let lastAcknowledgedMs;
let primary;

function onAcknowledged(number) {
  acknowledged.push(number);
  const nowMs = performance.now();
  longestPauseMs = Math.max(longestPauseMs, nowMs - (lastAcknowledgedMs ?? nowMs));
  lastAcknowledgedMs = nowMs;
  const address = redis.stream.remoteAddress;
  if (address && address !== primary) console.log((primary = address));
}

function onError(error) {
  errors++;
  errorMessages[error.message] = (errorMessages[error.message] ?? 0) + 1;
}

function write(number) {
  const request = redis
    .set(`write:${number}`, number)
    .then(() => onAcknowledged(number), onError)
    .then(() => inFlight.delete(request));
  inFlight.add(request);
}

async function finish(timer) {
  clearInterval(timer);
  const stoppedMs = performance.now();
  await Promise.all(inFlight);
  // A pause that has not ended counts too.
  const pauseMs = Math.max(longestPauseMs, stoppedMs - lastAcknowledgedMs);
  const results = { pause_s: pauseMs / 1000, errors, error_messages: errorMessages, acknowledged };
  process.stdout.write(JSON.stringify(results), () => process.exit());
}

redis.once("ready", () => {
  const startedMs = performance.now();
  const timer = setInterval(() => {
    while (sent < ((performance.now() - startedMs) * rate) / 1000) write(sent++);
  }, 1000 / rate);
  process.on("SIGUSR2", () => (longestPauseMs = 0));
  process.on("SIGTERM", () => finish(timer));
});
