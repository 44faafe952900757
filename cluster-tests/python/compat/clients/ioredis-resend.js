// Usage: node ioredis-resend.js SENTINEL_PORT...
// Connects, waits for a line, and then writes through a failover. test_late_commands.py describes the writes.
const { once } = require("node:events");
const Redis = require("ioredis");

const sentinels = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const options = { sentinels, name: "quorate", connectionName: "app", failoverDetector: true, disconnectTimeout: 100 };

async function main() {
  const clients = [0, 1, 2].map(() => new Redis(options).on("error", () => {}));
  const [plain, spanning, scripted] = clients;
  await Promise.all(clients.map((client) => client.ping()));

  // ioredis subscribes to the other Sentinels in the background. The test waits for that.
  console.log("connected");
  await once(process.stdin, "data");

  await Promise.all([
    plain.set("v", "old"),
    ...Array.from({ length: 5 }, () => plain.incr("counter")),
    spanning.mset("a", "old", "b", "old", "c", "old"),
    scripted.eval("return redis.call('incr', KEYS[1])", 1, "runs"),
  ]);
  await plain.mset("v", "new", "a", "new", "b", "new", "c", "new");
  process.exit(0);
}

main();
