import { LoadingCache } from "../loading.js";
import { acquireLock, type Holder, withLock } from "../lock.js";
import { callable, integer, invalid, list, LOADER_OPTIONS, record, text, ttl } from "../options.js";
import type { Awaitable, LoaderOptions, LockOptions, Tags } from "../options.js";
import type { LockHolder } from "../owner.js";
import { json, RedisBackend, type Serializer } from "./backend.js";
import { Adapter, type RedisClient } from "./clients.js";
import { Transport } from "./transport.js";

/** The options of a `Cache`. */
export interface CacheOptions extends LoaderOptions {
  /** A command without a reply after this time fails with `CacheUnavailable`. Default: 10 s. */
  timeoutMs?: number | undefined;
  /** The maximum number of duplicates of the client for blocking commands. Default: 4. */
  waitConnections?: number | undefined;
  /** Default: JSON, and a stored value that is not JSON reads as a string, or as a `Buffer` unless it is UTF-8. */
  serializer?: Serializer | undefined;
}

/** A lock that `Cache.lock` or `Cache.withLock` has acquired. */
export interface Lock {
  /** The fencing token, which is greater than those of all earlier owners. */
  readonly fence: number;
  /** Aborted with a `LockLost` as soon as the lock may have been lost. */
  readonly signal: AbortSignal;
  /** Stores a value atomically with a check of the lock, or throws `LockLost`. Without `ttlMs`, the TTL is kept. */
  set(key: string, value: unknown, options?: { ttlMs?: number | undefined }): Promise<void>;
}

const CACHE_OPTIONS = [...LOADER_OPTIONS, "timeoutMs", "waitConnections", "serializer"];

/** Stampede protection, tags and locks on a Redis client that the application connects and closes. */
export class Cache extends LoadingCache {
  readonly #backend: RedisBackend;

  constructor(client: RedisClient, options: CacheOptions = {}) {
    const { timeoutMs = 10_000, waitConnections = 4, serializer = json } = record(options, CACHE_OPTIONS);
    callable("serializer.dumps", serializer.dumps);
    callable("serializer.loads", serializer.loads);

    const adapter = new Adapter(client);
    const budget = integer("waitConnections", waitConnections, 0);
    const transport = new Transport(adapter, integer("timeoutMs", timeoutMs, 1), budget);
    const backend = new RedisBackend(transport, adapter.prefix, serializer);

    super(backend, options);
    this.#backend = backend;
  }

  /**
   * Removes the values with any of these tags, and rejects their loads in flight. If the cache is unavailable, it
   * throws even with `failOpen`.
   */
  async invalidate(tags: Tags): Promise<void> {
    if (arguments.length > 1) throw invalid("arguments", [...arguments], "one tag or one list of tags");
    const names = list("tag", tags);
    if (names.length > 0) await this.#backend.invalidate(names);
  }

  /**
   * Removes these keys, and rejects their loads in flight. If the cache is unavailable, it throws even with `failOpen`.
   */
  async delete(keys: string | Iterable<string>): Promise<void> {
    if (arguments.length > 1) throw invalid("arguments", [...arguments], "one key or one list of keys");
    await Promise.all(list("key", keys).map((key) => this.#backend.delete(key)));
  }

  /** Runs `body` with the lock, and renews the lock meanwhile. Throws `LockLost` afterwards if the lock was lost. */
  withLock<T>(name: string, options: LockOptions, body: (lock: Lock) => Awaitable<T>): Promise<T> {
    return withLock(this.#backend, name, options, body, (holder) => this.#lock(holder));
  }

  /**
   * Waits for a lock, which is renewed until it is disposed of. Declare it with `await using`: the end of the block
   * releases it, and throws `LockLost` if it was lost.
   */
  lock(name: string, options: LockOptions = {}): Promise<Lock & AsyncDisposable> {
    return acquireLock(this.#backend, name, options, (holder) => this.#lock(holder));
  }

  /** Returns the current owner of a lock with its label, or null if the lock is free. */
  async lockHolder(name: string): Promise<LockHolder<number> | null> {
    return this.#backend.lockHolder(text("lock name", name));
  }

  #lock(holder: Holder): Lock {
    const set: Lock["set"] = async (key, value, options = {}) => {
      const data = this.#backend.encode(value);
      const ttlMs = ttl("ttlMs", record(options, ["ttlMs"]).ttlMs, 1);

      holder.lost.signal.throwIfAborted();
      const isStored = await this.#backend.setFenced(holder.name, holder.fence, text("key", key), data, ttlMs);
      if (!isStored) throw holder.refused();
    };
    return { fence: Number(holder.fence), signal: holder.lost.signal, set };
  }
}
