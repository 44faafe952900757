// Runs the load of the failover measurements with ioredis in Sentinel mode.
const { Redis } = require("ioredis");
const { FailoverLoad } = require("./failover-load.js");

const [rate, name, port, ...hosts] = process.argv.slice(2);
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

const load = new FailoverLoad();

async function write(key, value) {
  await redis.set(key, value);
  load.acknowledgedBy(redis.stream.remoteAddress);
}

redis.once("ready", () => load.start(rate, write));
