// This file is only compiled, with `tsc --strict` against the installed package.

import { Cluster, Redis } from "ioredis";
import { Cache, CacheUnavailable, Client, type Lock, ProblemError, type Serializer } from "quorate";
import { createClient, createClientPool, createCluster, createSentinel } from "redis";

type User = { id: number; name: string };
declare function findUser(id: number): Promise<User | undefined>;
declare const serializer: Serializer;

const nodes = [{ host: "localhost", port: 7270 }];
const cache = new Cache(new Redis(), { ttlMs: 60_000, serializer });
new Cache(new Redis({ sentinels: nodes, name: "quorate" }));
new Cache(new Cluster(nodes));
new Cache(createClient({ RESP: 2 }));
new Cache(createClient({ RESP: 3 }));
new Cache(createClientPool());
new Cache(createCluster({ rootNodes: [{ url: "redis://localhost:7370" }] }));
new Cache(createSentinel({ name: "quorate", sentinelRootNodes: nodes }));
// @ts-expect-error: An address is not a client.
new Cache("redis://localhost");

export async function use(signal: AbortSignal): Promise<unknown> {
  const user: User | null = await cache.getOrLoad("user:1", () => findUser(1), { tags: "users", failOpen: true });
  // @ts-expect-error: The user may be absent.
  user.name;

  const fromMap: Map<string, User> = await cache.getOrLoadMany(["1"], async () => new Map([["1", await findUser(1)]]));
  const fromObject: Map<string, number> = await cache.getOrLoadMany(
    new Set(["a"]),
    (keys) => Object.fromEntries(keys.map((key) => [key, key.length])),
    { tags: (key) => [key, "all"] },
  );

  const cached = cache.wrap(findUser, { key: (id) => `user:${id.toFixed()}`, tags: () => "users" });
  const wrapped: User | null = await cached(1);
  // @ts-expect-error: The wrapper has the parameters of the function.
  await cached("1");

  const method = cache.wrap(function (this: { id: number }) { return findUser(this.id); }, {
    key() { return `user:${this.id.toFixed()}`; },
  });
  const owner = { id: 1, method };
  await owner.method();
  // @ts-expect-error: The wrapper has the `this` of the function.
  await method();

  await cache.invalidate(["users"]).catch((error) => error instanceof CacheUnavailable && error.cause);
  await cache.delete("user:1");

  const fence: number = await cache.withLock("{job}", { waitMs: 0, signal }, async (lock: Lock) => {
    lock.signal.throwIfAborted();
    await lock.set("{job}:report", { rows: 1 }, { ttlMs: 1000 });
    return lock.fence;
  });
  return [fromMap, fromObject, wrapped, fence];
}

export async function useHttp(signal: AbortSignal): Promise<unknown> {
  const client = new Client({ endpoints: ["node1"], discovery: true, ttlMs: 60_000 });
  const entry = await client.get<User>("user:1", { signal });
  const name: string | undefined = entry?.value.name;
  // @ts-expect-error: A version is a bigint.
  await client.compareAndSwap("user:1", 1, name);
  await client.delete(new Uint8Array([255])).catch((error) => error instanceof ProblemError && error.outcome);

  const [read, counted] = await client.batch([{ op: "get", key: "a" }, { op: "increment", key: "b", by: 2n }]);
  const numbers: (bigint | undefined)[] = [read.ok ? read.value?.version : 0n, counted.ok ? counted.value : 0n];

  await client.setMany(new Map([["a", 1]]), { ttlMs: 1000 });
  for (const found of await client.getMany<User>(["a"], { consistency: "local" })) found?.value.name.trim();
  new Client({ token: async () => "token", onAttempt: ({ durationMs }) => durationMs.toFixed() });

  const compare = [{ key: "a", present: true }];
  const result = await client.transaction({ compare, then: [{ op: "delete", key: "a" }] });
  const existed: boolean = result.succeeded && result.results[0].ok && result.results[0].value;

  for await (const { value } of client.scan<User>({ prefix: "user:" })) value.name.trim();
  for await (const event of await client.watch({ signal })) if (event.type === "put") numbers.push(event.version);

  const user: User | null = await client.getOrLoad("user:1", () => findUser(1), { signal });
  const fence: bigint = await client.withLock("job", {}, (lock) => lock.fence);
  return [existed, user, fence];
}

export async function useScopes(): Promise<[bigint, number]> {
  await using client = new Client();
  await using httpLock = await client.lock("job");
  await using redisLock = await cache.lock("{job}", { waitMs: 0 });
  // @ts-expect-error: `withLock` releases its lock itself.
  await client.withLock("other", {}, (lock) => lock[Symbol.asyncDispose]());
  await client.set("report", 1, { lock: httpLock });
  // @ts-expect-error: The lock of a `Cache` has no namespace.
  await client.set("report", 1, { lock: redisLock });
  (await client.lockHolder("job"))?.fence satisfies bigint | undefined;
  (await cache.lockHolder("job"))?.label satisfies string | null | undefined;
  return [httpLock.fence, redisLock.fence];
}
