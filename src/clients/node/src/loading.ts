// Read-through loading. A read that misses gets the key's fill lease, which is the exclusive right to load the key,
// unless another caller has it. The lease's owner runs its loader and stores the value. The other callers in this
// process wait in the key's `Flight`, so that at most one of them waits at the server. To fail open means to run the
// loader without storing its result, because the cache is unavailable. A full cache grants no lease, so a miss there
// always fails open.

import type { Backend, Lookup, Reader } from "./backend.js";
import { CacheFull, CacheUnavailable, WaitTimeout } from "./errors.js";
import { Flight, Lease, releaseToken } from "./lease.js";
import { refuseObjectText } from "./object-text.js";
import { callable, integer, invalid, list, settings, text } from "./options.js";
import type { Awaitable, LoadCallOptions, LoaderOptions, LoadOptions, Settings, Tags } from "./options.js";
import { abortable, aborted, throwIfAborted, type Wait } from "./waiting.js";

/** The longest fill lease that the server grants. */
const LEASE_MAX_MS = 60_000;
/** Acquiring more leases at once could take longer than they last. */
const BATCH_KEYS_MAX = 500;

type Mapping<T> = ReadonlyMap<string, T> | Readonly<Record<string, T>>;
type Loader = (keys: string[]) => Awaitable<Mapping<unknown>>;

/** A key to load. It has no lease if the cache is full or unavailable, and is `cached` if it is being refreshed. */
type Miss = { key: string; tags: string[]; lease?: Lease; cached?: Lookup["found"] };

const hasLease = ({ token }: Lookup) => token !== undefined;
const mustWait = ({ found, token }: Lookup) => !found && token === undefined;

/** Loads missing keys with stampede protection. `Client` and `Cache` inherit these methods. */
export abstract class LoadingCache {
  readonly #backend: Backend;
  readonly #defaults: LoadOptions;
  readonly #leaseMs: number;
  readonly #loadMaxMs: number;
  readonly #flights = new Map<string, Flight>();

  /** The subclass has checked that `options` has no unknown names. */
  protected constructor(backend: Backend, options: LoaderOptions) {
    this.#backend = backend;
    const { ttlMs, refreshMs, absentTtlMs, waitMs, failOpen, leaseMs = 5000, loadMaxMs = 300_000 } = options;
    this.#defaults = { ttlMs, refreshMs, absentTtlMs, waitMs, failOpen };
    // This only validates the defaults, so that an invalid one is reported before the first call.
    settings({}, this.#defaults);
    this.#leaseMs = integer("leaseMs", leaseMs, 1, LEASE_MAX_MS);
    this.#loadMaxMs = integer("loadMaxMs", loadMaxMs, 1);
  }

  /**
   * Returns the cached value, or null if the loader returned null or undefined. On a miss, one caller among all
   * processes runs its loader, and the others wait. The value has always been serialized and parsed again, so a
   * miss and a hit return equal values. If the cache is full, each caller runs its loader, and nothing is stored.
   *
   * @throws `WaitTimeout`, `CacheUnavailable` unless `failOpen` is set, or the error of the loader.
   */
  async getOrLoad<T>(
    key: string,
    loader: () => Awaitable<T>,
    options: LoadCallOptions & { tags?: Tags | undefined } = {},
  ): Promise<NonNullable<T> | null> {
    callable("loader", loader);
    const call = settings(options, this.#defaults);
    const miss = { key: text("key", key), tags: options.tags === undefined ? [] : list("tag", options.tags) };

    const value = this.#get(miss, async () => new Map([[key, await loader()]]), call);
    return (await abortable(value, call.signal)) as NonNullable<T> | null;
  }

  /**
   * Returns the values of the keys that are not absent, in the order of `keys`. One call of the loader gets up to 500
   * keys that no other caller is loading. A key that the loader leaves out is absent, and any other is an error.
   */
  async getOrLoadMany<T>(
    keys: string | Iterable<string>,
    loader: (missing: string[]) => Awaitable<Mapping<T>>,
    options: LoadCallOptions & { tags?: Tags | ((key: string) => Tags) | undefined } = {},
  ): Promise<Map<string, NonNullable<T>>> {
    callable("loader", loader);
    const call = settings(options, this.#defaults);
    const { tags = [] } = options;
    const tagsOf = (key: string) => list("tag", typeof tags === "function" ? tags(key) : tags);
    const requested = list("key", keys).map((key) => ({ key, tags: tagsOf(key) }));

    return (await abortable(this.#getMany(requested, loader, call), call.signal)) as Map<string, NonNullable<T>>;
  }

  /**
   * Returns a cached version of a function or a method. `key` and `tags` are computed from the arguments and the `this`
   * of each call, which throws a `TypeError` if an object has become a text such as `[object Object]` in them.
   */
  wrap<A extends unknown[], T, This = unknown>(
    loader: (this: This, ...args: A) => Awaitable<T>,
    options: LoadOptions & {
      key: (this: NoInfer<This>, ...args: NoInfer<A>) => string;
      tags?: Tags | ((this: NoInfer<This>, ...args: NoInfer<A>) => Tags);
    },
  ): (this: This, ...args: A) => Promise<NonNullable<T> | null> {
    callable("loader", loader);
    callable("key", options?.key);
    const { key: keyOf, tags: tagsOf = [], ...rest } = options;
    settings(rest, this.#defaults);

    const load = (receiver: This, args: A) => {
      const key = text("key", keyOf.apply(receiver, args));
      const tags = list("tag", typeof tagsOf === "function" ? tagsOf.apply(receiver, args) : tagsOf);
      refuseObjectText("key", key, receiver, args);
      for (const tag of tags) refuseObjectText("tag", tag, receiver, args);

      return this.getOrLoad(key, () => loader.apply(receiver, args), { ...rest, tags });
    };
    return async function (...args) {
      return load(this, args);
    };
  }

  async #getMany(requested: Miss[], loader: Loader, call: Settings): Promise<Map<string, unknown>> {
    const values = new Map<string, unknown>(requested.map(({ key }) => [key, null]));

    // This call waits for other callers only after its own leases have ended, so that overlapping batches cannot
    // deadlock. It waits for one key at a time, so that no waiter outlives a failed call and runs its loader
    // afterwards.
    let busy = await this.#readBatch(requested, loader, call, values);
    const deadline = performance.now() + call.waitMs;
    for (let first = busy.shift(); first; first = busy.shift()) {
      values.set(first.key, await this.#get(first, loader, call, deadline));
      busy = await this.#readBatch(busy, loader, call, values);
    }

    return new Map([...values].filter(([, value]) => value !== null));
  }

  /** Reads or loads keys into `values`. Returns those that other callers are loading. */
  async #readBatch(keys: Miss[], loader: Loader, call: Settings, values: Map<string, unknown>): Promise<Miss[]> {
    const misses = new Map<string, Miss>();
    const busy = new Set<Miss>();
    const read = async (miss: Miss, reader: Reader | undefined) => {
      const reply = await this.#read(miss.key, call, undefined, reader);
      if (!reply) misses.set(miss.key, miss);
      else if (hasLease(reply)) misses.set(miss.key, this.#lease(miss, reply));
      else if (mustWait(reply)) busy.add(miss);
      else values.set(miss.key, reply.found?.value);
    };
    for (let start = 0; start < keys.length; start += BATCH_KEYS_MAX) {
      const part = keys.slice(start, start + BATCH_KEYS_MAX);
      const reader = this.#backend.batchReader?.(part.map(({ key }) => key), this.#leaseMs, call);
      const reads = await Promise.allSettled(part.map((miss) => read(miss, reader)));
      const failure = reads.find((result) => result.status === "rejected");
      const missing = part.flatMap(({ key }) => misses.get(key) ?? []);
      if (failure) {
        for (const { lease } of missing) void lease?.release();
        throw failure.reason;
      }
      if (missing.length === 0) continue;
      for (const [key, value] of await this.#load(missing, loader, call)) values.set(key, value);
    }
    return keys.filter((miss) => busy.has(miss));
  }

  async #get(miss: Miss, loader: Loader, call: Settings, deadline = performance.now() + call.waitMs): Promise<unknown> {
    for (;;) {
      let reply = await this.#read(miss.key, call);
      if (reply && mustWait(reply) && performance.now() < deadline) {
        const flight = this.#flights.get(miss.key);
        const outcome = flight && (await flight.join(deadline, call.signal));
        if (!outcome) reply = await this.#watch(miss.key, call, deadline);
        else if (outcome.kind === "stored") return this.#decode(outcome.data && Buffer.from(outcome.data));
        else if (outcome.kind === "failed") throw outcome.error;
        else if (performance.now() < deadline) continue;
      }
      if (!reply) return (await this.#load([miss], loader, call)).get(miss.key);
      if (hasLease(reply)) return (await this.#load([this.#lease(miss, reply)], loader, call)).get(miss.key);
      if (!mustWait(reply)) return reply.found?.value;
      throw new WaitTimeout(`"${miss.key}" is still being loaded after ${call.waitMs} ms; retry or raise waitMs`);
    }
  }

  /** Reads the key, or returns undefined to fail open. With `wait`, it waits for another caller's lease to end. */
  async #read(key: string, call: Settings, wait?: Wait, reader?: Reader): Promise<Lookup | undefined> {
    throwIfAborted(call.signal);
    if (call.failOpen && this.#backend.hasOutage()) return undefined;

    const lookup = reader ? reader(key) : this.#backend.read(key, this.#leaseMs, call, wait);
    return lookup.catch((error: unknown) => {
      if (error instanceof (call.failOpen ? CacheUnavailable : CacheFull)) return undefined;
      throw error;
    });
  }

  /** Waits for another process's load on behalf of all callers in this process. Returns undefined to fail open. */
  async #watch(key: string, call: Settings, deadline: number): Promise<Lookup | undefined> {
    const flight = new Flight(this.#flights, key);
    let reply: Lookup | undefined;
    let attempt = 0;
    try {
      do {
        reply = await this.#read(key, call, { deadline, attempt: attempt++ });
        // Another caller in this process got the lease first, and its loader failed.
        if (flight.outcome?.kind === "failed") {
          if (reply?.token) await releaseToken(this.#backend, key, reply.token);
          throw flight.outcome.error;
        }
      } while (reply && mustWait(reply) && performance.now() < deadline);
      return reply;
    } finally {
      if (!reply || !hasLease(reply)) flight.end({ kind: "retry" });
    }
  }

  #lease(miss: Miss, { found: cached, token, requests = this.#backend }: Lookup): Miss {
    const flight = this.#flights.get(miss.key) ?? new Flight(this.#flights, miss.key);
    const lease = new Lease(requests, miss.key, `${token}`, flight);
    return { ...miss, cached, lease: lease.keepRenewed(this.#leaseMs, this.#loadMaxMs) };
  }

  /** Calls the loader once, and ends all leases. */
  async #load(misses: Miss[], loader: Loader, call: Settings): Promise<Map<string, unknown>> {
    // The abort concerns only this caller, so the callers that have joined it read again.
    if (call.signal?.aborted) {
      await Promise.all(misses.map(({ lease }) => lease?.release()));
      throw aborted(call.signal);
    }

    let results;
    try {
      const requested = new Set(misses.map(({ key }) => key));
      const loaded = await loader([...requested]);
      // A list of rows would otherwise cache every key as absent.
      if (typeof loaded !== "object" || loaded === null || Array.isArray(loaded)) {
        throw invalid("result of the loader", loaded, "a Map or an object from keys to values");
      }
      const values = loaded instanceof Map ? loaded : new Map(Object.entries(loaded));
      // A result that is indexed by id instead of by key would also cache every key as absent.
      for (const key of values.keys()) {
        if (!requested.has(key)) throw invalid("key from the loader", key, "one of the keys that it was given");
      }
      results = misses.map((miss) => {
        const value: unknown = values.get(miss.key);
        const data = value === undefined || value === null ? null : this.#backend.encode(value);
        // The caller gets a decoded copy, so that a miss returns the same value as a later hit.
        return { ...miss, data, value: this.#decode(data && Buffer.from(data)) };
      });
    } catch (error) {
      await Promise.all(misses.map(({ lease }) => lease?.release({ error })));
      // A failed refresh leaves the cached values valid.
      if (!misses.every(({ cached }) => cached)) throw error;
      return new Map(misses.map(({ key, cached }) => [key, cached?.value]));
    }
    await Promise.all(results.map(({ lease, data, tags }) => lease?.fill(data, tags, call)));
    return new Map(results.map(({ key, value }) => [key, value]));
  }

  #decode(data: Buffer | null): unknown {
    return data === null ? null : this.#backend.decode(data);
  }
}
