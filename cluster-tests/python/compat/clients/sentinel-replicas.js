// Sentinel clients that want a replica: `sentinel-replicas.js PORT`, where PORT is the standalone port of a node.
"use strict";

const assert = require("node:assert");
const { Redis } = require("ioredis");
const { createSentinel } = require("redis");

// The name of the master, for which the clients ask. Each node also acts as a sentinel.
const name = "quorate";

/** Returns the ports of the master and of the nodes that should serve as replicas. */
async function ports(sentinel) {
  const client = new Redis(sentinel);
  const [, master] = await client.sentinel("get-master-addr-by-name", name);
  // A sentinel is a map, or else the flat list `name, NAME, ip, IP, port, PORT, ...`.
  const others = (await client.sentinel("sentinels", name)).map((node) => Number(node.port ?? node[5]));
  client.disconnect();
  const replicas = [sentinel.port, ...others].filter((port) => port !== Number(master));
  return { master: Number(master), replicas: replicas.length ? replicas : [Number(master)] };
}

async function ioredis(sentinel, expected) {
  const options = { sentinels: [sentinel], name, sentinelRetryStrategy: null, retryStrategy: null };
  const master = new Redis(options);
  const replica = new Redis({ ...options, role: "slave" });
  await master.set("replica:ioredis", "1");
  assert.strictEqual(await replica.get("replica:ioredis"), "1");
  assert.strictEqual(master.stream.remotePort, expected.master);
  assert.ok(expected.replicas.includes(replica.stream.remotePort));
  console.log(`ioredis: wrote to port ${expected.master}, read from port ${replica.stream.remotePort}`);
}

async function nodeRedis(sentinel, expected) {
  const client = await createSentinel({ name, sentinelRootNodes: [sentinel], replicaPoolSize: 1 }).connect();
  await client.set("replica:node-redis", "1");
  for (const _ of expected.replicas) assert.strictEqual(await client.get("replica:node-redis"), "1");
  const used = [...client.getReplicaNodes().keys()].map((node) => node.port);
  assert.deepStrictEqual(used.sort(), expected.replicas.sort());
  console.log(`node-redis: wrote to port ${expected.master}, read from ports ${used.join(" and ")}`);
}

async function main(port) {
  const sentinel = { host: "127.0.0.1", port: Number(port) };
  const expected = await ports(sentinel);
  await ioredis(sentinel, expected);
  await nodeRedis(sentinel, expected);
  process.exit(0);
}

main(process.argv[2]);
