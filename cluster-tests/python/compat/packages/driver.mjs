// Runs the shared scenarios' requests with the npm package, on ioredis or node-redis. The requests and replies are JSON
// lines on stdin and stdout. The runner copies this file next to a node_modules that has the installed package.

import { createInterface } from "node:readline";
import { inspect } from "node:util";
import { Cache, CacheUnavailable, LockLost, LockTimeout, WaitTimeout } from "quorate";

const HIT_COST_ROUNDS = 20;

const config = JSON.parse(process.argv[2]);
const nodes = config.addresses.map((address) => {
  const colon = address.lastIndexOf(":");
  return { host: address.slice(0, colon), port: Number(address.slice(colon + 1)) };
});

class LoadError extends Error {}

async function connectIoredis() {
  const { Redis, Cluster } = await import("ioredis");
  if (config.mode === "cluster") return new Cluster(nodes).on("error", () => {});
  const options = config.mode === "sentinel" ? { sentinels: nodes, name: config.service } : nodes[0];
  return new Redis(options).on("error", () => {});
}

async function connectNodeRedis() {
  const { createClient, createCluster, createSentinel } = await import("redis");
  const client = {
    standalone: () => createClient({ socket: nodes[0] }),
    // As the guide advises. By default, this client keeps routing to a dead node for 5 s, and leases expire meanwhile.
    cluster: () => createCluster({
      rootNodes: nodes.map((socket) => ({ socket })),
      topologyRefreshOnReconnectionAttemptStrategy: 100,
    }),
    sentinel: () => createSentinel({ name: config.service, sentinelRootNodes: nodes }),
  }[config.mode]();
  // The driver must also become ready if the cache is unreachable, while the client keeps trying to connect.
  await new Promise((resolve) => client.on("error", resolve).connect().then(resolve, resolve));
  return client;
}

const reversed = {
  dumps: (value) => Buffer.from(JSON.stringify(value)).reverse(),
  loads: (data) => JSON.parse(Buffer.from(data).reverse().toString()),
};

const client = await (config.client === "ioredis" ? connectIoredis() : connectNodeRedis());
const cache = new Cache(client, {
  leaseMs: config.lease_ms ?? undefined,
  loadMaxMs: config.load_max_ms ?? undefined,
  timeoutMs: config.timeout_ms ?? undefined,
  serializer: config.serializer === "reversed" ? reversed : undefined,
});
const locks = new Map();

async function load(id, keys) {
  const response = await fetch(`${config.origin}/load`, { method: "POST", body: JSON.stringify({ id, keys }) });
  const body = await response.text();
  if (response.status !== 200) throw new LoadError(`the origin responded with status ${response.status}: ${body}`);
  return JSON.parse(body);
}

function loadOptions(request) {
  return {
    ttlMs: request.ttl_ms,
    tags: request.tags ?? undefined,
    refreshMs: request.refresh_ms,
    absentTtlMs: request.absent_ttl_ms,
    waitMs: request.wait_ms,
    failOpen: request.fail_open,
  };
}

function median(samples) {
  return samples.sort((a, b) => a - b)[samples.length >> 1];
}

const operations = {
  async get(request) {
    const loader = async () => {
      const loaded = await load(request.id, [request.key]);
      return request.lossy ? { at: new Date(0) } : loaded[request.key];
    };
    const value = await cache.getOrLoad(request.key, loader, loadOptions(request));
    return request.lossy ? inspect(value) : value;
  },

  async get_many(request) {
    const loader = (keys) => load(request.id, keys);
    return Object.fromEntries(await cache.getOrLoadMany(request.keys, loader, loadOptions(request)));
  },

  invalidate: ({ tags }) => cache.invalidate(tags).then(() => true),

  delete: ({ keys }) => cache.delete(keys).then(() => true),

  async plain_get({ id, key, ttl_ms }) {
    const cached = await client.get(key);
    if (cached !== null) return JSON.parse(cached);
    const value = (await load(id, [key]))[key] ?? null;
    const expiry = config.client === "ioredis" ? ["PX", ttl_ms] : [{ expiration: { type: "PX", value: ttl_ms } }];
    await client.set(key, JSON.stringify(value), ...expiry);
    return value;
  },

  lock({ id, name, ttl_ms, wait_ms }) {
    return new Promise((resolve, reject) => {
      const scope = cache.withLock(name, { ttlMs: ttl_ms, waitMs: wait_ms }, (lock) => {
        resolve(lock.fence);
        return new Promise((leave) => locks.set(id, { lock, leave, scope }));
      });
      scope.catch(reject);
    });
  },

  async unlock({ handle }) {
    const { leave, scope } = locks.get(handle);
    leave();
    await scope;
    return true;
  },

  async lock_set({ handle, key, value, ttl_ms }) {
    await locks.get(handle).lock.set(key, value, { ttlMs: ttl_ms ?? undefined });
    return true;
  },

  async await_lost({ handle }) {
    const { signal } = locks.get(handle).lock;
    if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
    return true;
  },

  async hit_cost({ id, key, count }) {
    const loader = async () => (await load(id, [key]))[key];
    const get = { call: async () => JSON.parse(await client.get(key)), samples: [] };
    const hit = { call: () => cache.getOrLoad(key, loader), samples: [] };
    for (let round = 0; round < HIT_COST_ROUNDS; round++) {
      for (const { call, samples } of [get, hit]) {
        for (let i = 0; i < count / HIT_COST_ROUNDS; i++) {
          const start = performance.now();
          await call();
          samples.push((performance.now() - start) * 1000);
        }
      }
    }
    return { get_us: median(get.samples), hit_us: median(hit.samples) };
  },
};

const errorKinds = [
  [LoadError, "load"],
  [WaitTimeout, "wait-timeout"],
  [CacheUnavailable, "unavailable"],
  [LockTimeout, "lock-timeout"],
  [LockLost, "lock-lost"],
];

async function serve(request) {
  try {
    const execute = () => operations[request.op](request);
    const result = request.copies ? Promise.all(Array.from({ length: request.copies }, execute)) : execute();
    return { id: request.id, ok: await result };
  } catch (error) {
    const kind = errorKinds.find(([type]) => error instanceof type)?.[1] ?? "other";
    return { id: request.id, error: kind, message: String(error) };
  }
}

const print = (message) => console.log(JSON.stringify(message));
print({ ready: true });
for await (const line of createInterface({ input: process.stdin })) serve(JSON.parse(line)).then(print);
process.stdout.write("", () => process.exit());
