// Runs the shared scenarios' requests with the npm package, over HTTP or on ioredis or node-redis. The requests and
// replies are JSON lines on stdin and stdout. The runner copies this file next to a node_modules that has the installed
// package.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { inspect } from "node:util";
import { Cache, CacheUnavailable, Client, LockLost, LockTimeout, WaitTimeout } from "quorate";
import { AbortError, ConnectionError, DecodeError, ProblemError, TimeoutError } from "quorate";

// A JSON value travels as text, so the driver needs the package's parser, which keeps all digits and is not exported.
const require = createRequire(import.meta.url);
const { parseJson, stringifyJson } = require(require.resolve("quorate").replace(/index\.js$/, "json.js"));

const HIT_COST_ROUNDS = 20;

const config = JSON.parse(process.argv[2]);
const isHttp = config.client === "node-http";
const nodes = config.addresses?.map((address) => {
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

const commonOptions = {
  leaseMs: config.lease_ms ?? undefined,
  loadMaxMs: config.load_max_ms ?? undefined,
  timeoutMs: config.timeout_ms ?? undefined,
};

const attempts = [];

function createHttpClient(namespace = config.namespace) {
  return new Client({
    ...commonOptions,
    endpoints: config.endpoints,
    namespace: namespace ?? undefined,
    token: config.token ?? undefined,
    ca: config.ca_file ? readFileSync(config.ca_file) : undefined,
    cert: config.cert_file ? readFileSync(config.cert_file) : undefined,
    key: config.key_file ? readFileSync(config.key_file) : undefined,
    discovery: config.discovery ?? undefined,
    hedgeDelayMs: config.hedge_delay_ms ?? undefined,
    maxConnections: config.max_connections ?? undefined,
    shareReads: config.share_reads ?? undefined,
    onAttempt: config.attempt_hook ? (attempt) => attempts.push(attempt) : undefined,
  });
}

const client = await { "node-http": createHttpClient, ioredis: connectIoredis, "node-redis": connectNodeRedis }[
  config.client
]();
const serializer = config.serializer === "reversed" ? reversed : undefined;
const cache = isHttp ? client : new Cache(client, { ...commonOptions, serializer });
const watches = new Map();
const locks = new Map();
const cancellations = new Map();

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

/** Returns the signal that `cancel_lock` aborts. */
function signalOf({ id, cancellable }) {
  return cancellable ? cancellations.set(id, new AbortController()).get(id).signal : undefined;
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

  async invalidate(request) {
    await (isHttp ? cache.invalidate(request.tags, callOptions(request)) : cache.invalidate(request.tags));
    return true;
  },

  async delete({ keys, ...request }) {
    const deleteOne = (key) => client.delete(key, callOptions(request));
    await (isHttp ? Promise.all([keys].flat().map(deleteOne)) : cache.delete(keys));
    return true;
  },

  async plain_get({ id, key, ttl_ms }) {
    if (isHttp) {
      const entry = await client.get(key);
      if (entry) return entry.value;
      const value = (await load(id, [key]))[key] ?? null;
      await client.set(key, value, { ttlMs: ttl_ms });
      return value;
    }

    const cached = await client.get(key);
    if (cached !== null) return JSON.parse(cached);
    const value = (await load(id, [key]))[key] ?? null;
    const expiry = config.client === "ioredis" ? ["PX", ttl_ms] : [{ expiration: { type: "PX", value: ttl_ms } }];
    await client.set(key, JSON.stringify(value), ...expiry);
    return value;
  },

  lock({ id, name, ttl_ms, wait_ms, label, namespace, cancellable }) {
    const options = { ttlMs: ttl_ms, waitMs: wait_ms, label, signal: signalOf({ id, cancellable }) };

    return new Promise((resolve, reject) => {
      const scope = (namespace ? createHttpClient(namespace) : cache).withLock(name, options, (lock) => {
        resolve(Number(lock.fence));
        return new Promise((leave) => locks.set(id, { lock, leave, scope }));
      });
      scope.catch(reject);
    });
  },

  async lock_holder({ name }) {
    const holder = await cache.lockHolder(name);
    if (holder === null) return null;
    return { label: holder.label, owner: holder.owner, fence: Number(holder.fence), expires_in_ms: holder.expiresInMs };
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
    const get = { call: isHttp ? () => client.get(key) : async () => JSON.parse(await client.get(key)), samples: [] };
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

const decodeKey = (key) => (typeof key === "string" ? key : Buffer.from(key.b64, "base64"));
const encodeKey = (key) => (typeof key === "string" ? key : { b64: key.toString("base64") });
const decodeInteger = (text) => (text === undefined || text === null ? undefined : BigInt(text));

function decodeValue(value) {
  if ("b64" in value) return Buffer.from(value.b64, "base64");
  return "text" in value ? value.text : parseJson(value.json);
}

/** Like `stringifyJson`, but without recursion, because a stored value may be nested deeper than the call stack. */
function jsonText(/** @type {unknown} */ root) {
  let text = "";
  // A string in this stack is finished text.
  const pending = [{ value: root }];
  while (pending.length > 0) {
    const next = pending.pop();
    if (typeof next === "string" || typeof next.value !== "object" || next.value === null) {
      text += typeof next === "string" ? next : stringifyJson(next.value);
      continue;
    }

    const isArray = Array.isArray(next.value);
    text += isArray ? "[" : "{";
    pending.push(isArray ? "]" : "}");
    for (const [index, [name, value]] of [...Object.entries(next.value).entries()].reverse()) {
      pending.push({ value }, (index > 0 ? "," : "") + (isArray ? "" : `${JSON.stringify(name)}:`));
    }
  }
  return text;
}

function encodeValue(value) {
  if (Buffer.isBuffer(value)) return { b64: value.toString("base64") };
  return typeof value === "string" ? { text: value } : { json: jsonText(value) };
}

function encodeEntry({ key, value, version, expiresInMs }) {
  return { key: encodeKey(key), value: encodeValue(value), version: `${version}`, expires_in_ms: expiresInMs };
}

/** Converts the result of any operation on one key. */
function encodeResult(result) {
  if (typeof result === "bigint") return `${result}`;
  if (result === null || typeof result === "boolean") return result;
  return "key" in result ? encodeEntry(result) : { version: `${result.version}`, created: result.created };
}

function callOptions(request) {
  return { timeoutMs: request.timeout_ms ?? undefined };
}

/** Returns only the options that the request has, because the client refuses those that a call does not take. */
function writeOptions(request) {
  const options = {
    timeoutMs: request.timeout_ms,
    ttlMs: request.ttl_ms,
    keepTtl: request.keep_ttl,
    tags: request.tags,
    ifVersion: decodeInteger(request.if_version),
    ifAbsent: request.if_absent,
    ifPresent: request.if_present,
    by: decodeInteger(request.by),
    lock: locks.get(request.lock)?.lock,
  };
  return Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined && value !== null));
}

function decodeOperation(operation) {
  const op = operation.op === "incr" ? "increment" : operation.op;
  const value = op === "set" ? { value: decodeValue(operation.value) } : {};
  return { op, key: decodeKey(operation.key), ...value, ...writeOptions(operation) };
}

function decodeComparison({ key, version, present }) {
  return present === undefined ? { key: decodeKey(key), version: BigInt(version) } : { key: decodeKey(key), present };
}

function encodeResults(results) {
  return results.map((result) => (result.ok ? { ok: encodeResult(result.value) } : encodeHttpError(result.error)));
}

function encodeEvent({ type, key, version, value, large }) {
  return {
    type,
    key: key === undefined ? undefined : encodeKey(key),
    version: version?.toString(),
    value: value === undefined ? undefined : encodeValue(value),
    large: large || undefined,
  };
}

const httpOperations = {
  kv_get(request) {
    const options = { ...callOptions(request), consistency: request.consistency, signal: signalOf(request) };
    return client.get(decodeKey(request.key), options).then(encodeResult);
  },

  kv_set: (request) =>
    client.set(decodeKey(request.key), decodeValue(request.value), writeOptions(request)).then(encodeResult),

  kv_delete: (request) => client.delete(decodeKey(request.key), writeOptions(request)),

  kv_cas: ({ key, version, value, ...request }) =>
    client.compareAndSwap(decodeKey(key), BigInt(version), decodeValue(value), callOptions(request)).then(encodeResult),

  kv_incr: (request) => client.increment(decodeKey(request.key), writeOptions(request)).then(encodeResult),

  kv_touch: (request) => client.touch(decodeKey(request.key), request.ttl_ms, callOptions(request)),

  kv_batch: (request) =>
    client.batch(request.operations.map(decodeOperation), callOptions(request)).then(encodeResults),

  async kv_txn(request) {
    const transaction = {
      compare: request.compare?.map(decodeComparison),
      then: request.then?.map(decodeOperation),
      else: request.else?.map(decodeOperation),
    };
    const { succeeded, results } = await client.transaction(transaction, writeOptions(request));
    return { succeeded, results: encodeResults(results) };
  },

  async kv_scan(request) {
    const options = { prefix: decodeKey(request.prefix), pageSize: request.page_size ?? undefined };
    const entries = [];
    for await (const entry of client.scan({ ...options, ...callOptions(request) })) {
      entries.push(encodeEntry(entry));
    }
    return entries;
  },

  async watch({ id, prefix, ...request }) {
    watches.set(id, await client.watch({ prefix: decodeKey(prefix), ...callOptions(request) }));
    return true;
  },

  async watch_next({ handle, count }) {
    const [watch, events] = [watches.get(handle), []];
    while (events.length < count) {
      const { done, value } = await watch.next();
      if (done) throw new Error("the watch is closed");
      events.push(encodeEvent(value));
    }
    return events;
  },

  watch_close({ handle }) {
    watches.get(handle).close();
    return watches.delete(handle);
  },

  cancel_lock({ handle }) {
    cancellations.get(handle).abort();
    return true;
  },

  close: () => client.close().then(() => true),

  invalidate_prefix: (request) =>
    client.invalidatePrefix(decodeKey(request.prefix), callOptions(request)).then(() => true),

  voters: (request) =>
    client.voters(request.group, callOptions(request)).then(({ leader, voters }) => ({ leader, voters })),

  add_voter: (request) => client.addVoter(request.group, request.node, callOptions(request)).then(() => true),

  remove_voter: (request) => client.removeVoter(request.group, request.node, callOptions(request)).then(() => true),

  // The options are an object of the application, so only the client belongs to the package.
  debug_strings: () => [inspect(client, { depth: null, showHidden: true }), JSON.stringify(client), client].join("\n"),

  attempts: () => attempts.map(({ kind, result, durationMs }) => ({ kind, result, duration_ms: durationMs })),

  resources: () => ({ tasks: process.getActiveResourcesInfo().length }),
};

function encodeHttpError(error) {
  let kind = "other";
  if (error instanceof ProblemError) kind = error.type ?? `http-${error.status}`;
  if (error instanceof ConnectionError) kind = "unreachable";
  if (error instanceof TimeoutError) kind = "timeout";
  if (error instanceof LockLost) kind = "lock-lost";
  if (error instanceof AbortError) kind = "cancelled";
  if (error instanceof DecodeError) kind = "decode";
  if (error instanceof TypeError) kind = "invalid";
  return { error: kind, message: inspect(error), outcome: error.outcome };
}

const errorKinds = [
  [LoadError, "load"],
  [WaitTimeout, "wait-timeout"],
  [CacheUnavailable, "unavailable"],
  [LockTimeout, "lock-timeout"],
  [LockLost, "lock-lost"],
  [AbortError, "cancelled"],
];

/** The requests that the Redis drivers also have report every transient failure as `unavailable`. */
function encodeSharedError(error) {
  const isTransient = error instanceof ProblemError && [408, 429, 500, 502, 503, 504].includes(error.status);
  const isOutage = isTransient || error instanceof ConnectionError || error instanceof TimeoutError;
  const kind = errorKinds.find(([type]) => error instanceof type)?.[1] ?? (isOutage ? "unavailable" : "other");
  return { error: kind, message: String(error), outcome: error.outcome ?? error.cause?.outcome };
}

async function serve(request) {
  try {
    const execute = () => (operations[request.op] ?? httpOperations[request.op])(request);
    const result = request.copies ? Promise.all(Array.from({ length: request.copies }, execute)) : execute();
    return { id: request.id, ok: await result };
  } catch (error) {
    return { id: request.id, ...(request.op in httpOperations ? encodeHttpError(error) : encodeSharedError(error)) };
  }
}

const print = (message) => console.log(JSON.stringify(message));
print({ ready: true });
const requests = [];
for await (const line of createInterface({ input: process.stdin })) {
  requests.push(JSON.parse(line));
  if (!requests.at(-1).more) for (const request of requests.splice(0)) serve(request).then(print);
}
process.stdout.write("", () => process.exit());
