// A store for Keyv 5 and 6. Keyv serializes the values and handles the errors, so the store only maps keys and TTLs.
//
// The store has the interface of Keyv 5, with relative TTLs. Keyv 6 converts its expiry times for such a store.

import { EventEmitter } from "node:events";
import type { Client } from "../http/client.js";
import { percentEncode } from "../http/values.js";
import { invalid, record } from "../options.js";
import { checkedClient, checkedPrefix, roundedTtlMs } from "./settings.js";

/** So many keys fit into a request even if each has several kilobytes. */
const DELETIONS_MAX = 100;
const DECIMAL = /^\s*[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?\s*$/i;

/** Milliseconds. Keyv 5 passes on whatever the application has given it, such as `process.env.TTL`. */
type Ttl = number | string | null | undefined;

/** The options of a `KeyvStore`. */
export interface KeyvStoreOptions {
  /** Comes before every key. It must not be empty, or be able to match `lock:`. Default: `keyv:`. */
  prefix?: string | undefined;
}

/**
 * A store for Keyv 5 and 6, and so for cache-manager and NestJS. Give each `Keyv` a store of its own, because Keyv
 * assigns its namespace to the store. The stores can share a client, which they never close.
 *
 * @example
 * const keyv = new Keyv({ store: new KeyvStore(client) });
 */
export class KeyvStore extends EventEmitter {
  /** Keyv 5 offers iteration only if the dialect is in its own fixed list. The name has no other effect. */
  opts: Record<string, unknown> = { dialect: "etcd" };
  /** Keyv's namespace, which is a part of each key. It is unrelated to the client's namespace. */
  namespace: string | undefined;

  readonly #client: Client;
  readonly #prefix: string;
  #isInKeyv6 = false;

  constructor(client: Client, options: KeyvStoreOptions = {}) {
    super();
    const { prefix = "keyv:" } = record(options, ["prefix"]);
    this.#client = checkedClient(client);
    this.#prefix = checkedPrefix(prefix);
  }

  /** Keyv 6 reads this when it receives the store, and Keyv 5 never does. The version matters only to `deleteMany`. */
  get capabilities(): undefined {
    this.#isInKeyv6 = true;
    return undefined;
  }

  async get<T>(key: string): Promise<T | undefined> {
    return (await this.#client.get<T>(this.#keyOf(key)))?.value;
  }

  async getMany<T>(keys: string[]): Promise<(T | undefined)[]> {
    const entries = await this.#client.getMany<T>(keys.map((key) => this.#keyOf(key)));
    return entries.map((entry) => entry?.value);
  }

  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined;
  }

  async hasMany(keys: string[]): Promise<boolean[]> {
    return (await this.getMany(keys)).map((value) => value !== undefined);
  }

  /** Without a TTL, the key gets the default TTL of the client's namespace. A negative TTL deletes the key. */
  async set(key: string, value: unknown, ttl?: Ttl): Promise<void> {
    const ttlMs = ttlMsOf(ttl);
    if (hasElapsed(ttlMs)) await this.delete(key);
    else await this.#client.set(this.#keyOf(key), value, { ttlMs });
  }

  /**
   * Returns `true` for each entry, and throws if any write fails. The result's type is `any`, because Keyv 5 declares
   * it as `void`, but passes it to its own caller as a `boolean[]`.
   */
  async setMany(entries: { key: string; value: unknown; ttl?: Ttl }[]): Promise<any> {
    // A call of the client has one TTL. The calls run concurrently, so only the last entry of each key may remain.
    const lastEntries = new Map(entries.map((entry) => [this.#keyOf(entry.key), entry]));
    const valuesByTtl = new Map<number | undefined, Map<string, unknown>>();
    for (const [key, { value, ttl }] of lastEntries) {
      const ttlMs = ttlMsOf(ttl);
      valuesByTtl.set(ttlMs, (valuesByTtl.get(ttlMs) ?? new Map()).set(key, value));
    }

    const calls = Array.from(valuesByTtl, ([ttlMs, values]) => {
      return hasElapsed(ttlMs) ? this.#client.deleteMany([...values.keys()]) : this.#client.setMany(values, { ttlMs });
    });
    await Promise.all(calls);
    return entries.map(() => true);
  }

  /** Returns whether the key existed. */
  async delete(key: string): Promise<boolean> {
    return this.#client.delete(this.#keyOf(key));
  }

  /** Returns whether each key existed, or for Keyv 5, whether all did. */
  async deleteMany(keys: string[]): Promise<any> {
    if (this.#isInKeyv6) return this.#deleteEach(keys);

    const distinct = Array.from(new Set(keys), (key) => this.#keyOf(key));
    return (await this.#client.deleteMany(distinct)) === distinct.length;
  }

  async #deleteEach(keys: string[]): Promise<boolean[]> {
    const operations = keys.map((key) => ({ op: "delete" as const, key: this.#keyOf(key) }));

    const existed: boolean[] = [];
    for (let start = 0; start < operations.length; start += DELETIONS_MAX) {
      for (const result of await this.#client.batch(operations.slice(start, start + DELETIONS_MAX))) {
        if (!result.ok) throw result.error;
        existed.push(result.value);
      }
    }
    return existed;
  }

  /** Invalidates the keys that have this store's prefix and Keyv's namespace. */
  async clear(): Promise<void> {
    await this.#client.invalidatePrefix(this.#keyOf(""));
  }

  /** Yields the keys that `clear` would invalidate, with their values, in no particular order. */
  async *iterator<T>(): AsyncGenerator<[string, Awaited<T>], void> {
    const prefix = this.#keyOf("");
    for await (const { key, value } of this.#client.scan<Awaited<T>>({ prefix })) {
      yield [key.toString().slice(prefix.length), value];
    }
  }

  /**
   * Only Keyv 5 with `useKeyPrefix` puts the namespace into its key, and the store cannot see that option, so it always
   * adds the namespace. The encoding removes colons, so that clearing the namespace `a` leaves `a:b` alone.
   */
  #keyOf(key: string): string {
    return `${this.#prefix}${percentEncode(this.namespace ?? "")}:${key}`;
  }
}

/** For Keyv, 0 and `NaN` mean that there is no TTL, as an absent value does. */
function ttlMsOf(ttl: Ttl): number | undefined {
  if (ttl === undefined || ttl === null) return undefined;
  if (typeof ttl !== "number" && !(typeof ttl === "string" && DECIMAL.test(ttl))) {
    throw invalid("ttl", ttl, "a number of milliseconds, such as 60000, or undefined");
  }

  const ttlMs = Number(ttl);
  return ttlMs === 0 || Number.isNaN(ttlMs) ? undefined : roundedTtlMs(ttlMs);
}

function hasElapsed(ttlMs: number | undefined): boolean {
  return ttlMs !== undefined && ttlMs <= 0;
}
