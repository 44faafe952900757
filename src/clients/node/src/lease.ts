// The state of a load in progress. A fill lease is the exclusive right, granted by the cluster, to load one missing
// key. Its owner stores the value with a fill, which the cluster rejects if the key was written or invalidated
// meanwhile. The other callers in this process wait for the result in the key's `Flight`.

import type { LeaseRequests } from "./backend.js";
import { CacheUnavailable, ignore } from "./errors.js";
import type { Settings } from "./options.js";
import { onAbort, until } from "./waiting.js";

/** The result of a load for the callers that joined it. `data` is null if the key is absent. */
export type LoadResult =
  | { kind: "stored"; data: Buffer | null }
  | { kind: "failed"; error: unknown }
  | { kind: "retry" };

/** The rendezvous of the callers in this process that need the same key. It is in `table` while callers may join. */
export class Flight {
  outcome: LoadResult | undefined;
  readonly #joiners = new Set<(outcome: LoadResult) => void>();

  constructor(private readonly table: Map<string, Flight>, private readonly key: string) {
    table.set(key, this);
  }

  /** Waits for the outcome, which is "retry" at the deadline or after an abort. */
  join(deadline: number, signal: AbortSignal | undefined): Promise<LoadResult> {
    return new Promise((resolve) => {
      const leave = (outcome: LoadResult) => {
        clearTimeout(timer);
        unsubscribe();
        this.#joiners.delete(leave);
        resolve(outcome);
      };
      const timer = setTimeout(leave, until(deadline), { kind: "retry" });
      const unsubscribe = onAbort(signal, () => leave({ kind: "retry" }));
      this.#joiners.add(leave);
    });
  }

  /** Admits no more callers. */
  close(): void {
    if (this.table.get(this.key) === this) this.table.delete(this.key);
  }

  end(outcome: LoadResult): void {
    this.close();
    this.outcome ??= outcome;
    for (const leave of this.#joiners) leave(this.outcome);
  }
}

/** A lease that cannot be released expires soon, so a failure is not reported. */
export function releaseToken(backend: LeaseRequests, key: string, token: string): Promise<unknown> {
  return backend.releaseLease(key, token).catch(ignore);
}

/** A fill lease, which is renewed until `fill` or `release` is called. */
export class Lease {
  #timer: NodeJS.Timeout | undefined;

  constructor(readonly backend: LeaseRequests, readonly key: string, readonly token: string, readonly flight: Flight) {}

  /**
   * Renews the lease after each third of its duration. If it is lost, or the load has taken `loadMaxMs`, the renewal
   * stops, and the callers that joined read again.
   */
  keepRenewed(leaseMs: number, loadMaxMs: number): this {
    const deadline = performance.now() + loadMaxMs;
    let renewing = false;
    const renew = async () => {
      if (renewing) return;
      renewing = true;
      // A failed renewal is repeated at the next tick.
      const isOverdue = performance.now() >= deadline;
      const isValid = !isOverdue && (await this.backend.renewLease(this.key, this.token, leaseMs).catch(() => true));
      renewing = false;
      if (isValid) return;

      clearInterval(this.#timer);
      this.flight.end({ kind: "retry" });
    };
    this.#timer = setInterval(renew, leaseMs / 3).unref();
    return this;
  }

  /** Stores the value, or the key's absence if `data` is null. */
  async fill(data: Buffer | null, tags: string[], { ttlMs, absentTtlMs }: Settings): Promise<void> {
    // A TTL of 0 means that absences are not cached.
    if (data === null && absentTtlMs === 0) return this.release();
    clearInterval(this.#timer);
    // A caller that arrives after the fill was sent may have seen a later invalidation, so it must not get this value.
    this.flight.close();

    const fill = { data, tags, ttlMs: data === null ? absentTtlMs : ttlMs };
    try {
      // After a rejected fill, `release` makes the callers that joined read again.
      if (await this.backend.fill(this.key, this.token, fill)) this.flight.end({ kind: "stored", data });
      else void this.release();
    } catch (error) {
      if (error instanceof CacheUnavailable) return void this.release();
      await this.release({ error });
      throw error;
    }
  }

  /** Releases the lease. The callers that joined get the error, or read again if there is none. */
  async release(failure?: { error: unknown }): Promise<void> {
    clearInterval(this.#timer);
    this.flight.end(failure ? { kind: "failed", ...failure } : { kind: "retry" });
    await releaseToken(this.backend, this.key, this.token);
  }
}
