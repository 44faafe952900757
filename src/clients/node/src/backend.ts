// The requests that loads (`getOrLoad`) and locks need. One backend sends them over HTTP and another over the Redis
// protocol, so that the logic in loading.ts and lock.ts is written once.
//
// A fill lease is the exclusive right to load one missing key, and is identified by a token. A fill is the write that
// stores the loaded value with that token.

import type { Settings } from "./options.js";
import type { Wait } from "./waiting.js";

/**
 * The result of a read. `found` is missing if the key has neither a readable value nor a cached absence. `token` is set
 * if the read has taken the fill lease. A lease from a batch has `requests`, which send its further steps in batches.
 */
export type Lookup = { found: { value: unknown } | undefined; token: string | undefined; requests?: LeaseRequests };

/** The steps of a lease after it has been granted. */
export type LeaseRequests = Pick<Backend, "renewLease" | "releaseLease" | "fill">;

export type Reader = (key: string) => Promise<Lookup>;

/** An encoded value for a fill, or null for the key's absence. Without `ttlMs`, the namespace's default applies. */
export type Fill = { data: Buffer | null; ttlMs: number | undefined; tags: string[] };

/** One acquisition of a lock. `ended` is aborted when the owner no longer needs the lock. */
export type Claim = { name: string; owner: string; ttlMs: number; ended: AbortSignal };

/**
 * One request of a wait for a lock. `isBusy` means that an earlier request has found another owner. With `keepsPlace`,
 * another request will follow, so the owner should keep its place in the lock's queue until then.
 */
export type LockWait = Wait & { isBusy: boolean; keepsPlace: boolean };

/** A request throws `CacheUnavailable` if it could succeed later, and any other error if it was refused. */
export interface Backend {
  encode(value: unknown): Buffer;
  decode(data: Buffer): unknown;

  /** Returns whether the latest requests have failed, so that a load which may bypass the cache sends none. */
  hasOutage(): boolean;

  /**
   * Reads a key, and takes its fill lease on a miss. With `wait`, it first waits for a while if another caller has the
   * lease.
   */
  read(key: string, leaseMs: number, call: Settings, wait?: Wait): Promise<Lookup>;
  /**
   * Returns a function like `read` for these keys, whose first call reads them and takes their leases in batches. A
   * backend whose connection pipelines its requests does not need this.
   */
  batchReader?(keys: string[], leaseMs: number, call: Settings): Reader;
  /** Returns whether the lease was still valid. */
  renewLease(key: string, token: string, leaseMs: number): Promise<boolean>;
  releaseLease(key: string, token: string): Promise<unknown>;
  /** Returns whether the fill was accepted. */
  fill(key: string, token: string, fill: Fill): Promise<boolean>;

  /**
   * Returns the fencing token, or null if another owner has the lock. It may first wait for a while, and must do so if
   * the lock `isBusy`.
   */
  acquireLock(claim: Claim, wait: LockWait): Promise<bigint | null>;
  /**
   * Returns the fencing token that the owner has now, or null. Any other result than `fence` means a loss. `validUntil`
   * is the `performance.now()` at which the lock expires without this renewal.
   */
  renewLock(claim: Claim, fence: bigint, validUntil: number): Promise<bigint | null>;
  /** Returns whether the owner still had the lock. */
  releaseLock(claim: Claim): Promise<boolean>;
  /** Gives up the lock or the place that a wait may have got, or may still get. The owner is never used again. */
  cancelLockWait(claim: Claim): Promise<unknown>;
  /** Makes the client's `close` wait for a release. A backend whose connection the application closes lacks this. */
  delayClose?(release: Promise<unknown>): void;
}
