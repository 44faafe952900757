// The acquisition, renewal and release of a distributed lock, for both `Client` and `Cache`. Each acquisition gets a
// fencing token (`fence`), an increasing number by which the cluster rejects the writes of an earlier owner.

import type { Backend, Claim, LockWait } from "./backend.js";
import { CacheUnavailable, ignore, ignoreUnavailable, LockLost, LockTimeout } from "./errors.js";
import { abortSignal, callable, integer, LOCK_OPTIONS, record, text } from "./options.js";
import type { Awaitable, LockOptions } from "./options.js";
import { newOwner } from "./owner.js";
import { abortable, backoff, throwIfAborted, until, WAIT_SLICE_MS } from "./waiting.js";

/** Acquires the lock, and renews it until it is disposed of. `view` makes the object that the application gets. */
export async function acquireLock<L extends object>(
  backend: Backend,
  name: string,
  options: LockOptions,
  view: (holder: Holder) => L,
): Promise<L & AsyncDisposable> {
  const holder = await Holder.acquire(backend, name, options);

  // A second release would find the lock gone, and report it as lost.
  let isDisposed = false;
  const dispose = async (): Promise<void> => {
    if (isDisposed) return;
    isDisposed = true;
    await holder.release();
  };
  return Object.assign(view(holder), { [Symbol.asyncDispose]: dispose });
}

/** Runs `body` with the lock, and renews the lock meanwhile. Unlike with `await using`, its error hides a loss. */
export async function withLock<L, T>(
  backend: Backend,
  name: string,
  options: LockOptions,
  body: (lock: L) => Awaitable<T>,
  view: (holder: Holder) => L,
): Promise<T> {
  callable("body (the third argument)", body);
  const holder = await Holder.acquire(backend, name, options);

  const result = await Promise.try(() => body(view(holder))).catch(async (error) => {
    await holder.release().catch(ignore);
    throw error;
  });

  await holder.release();
  return result;
}

/** One acquisition of a lock, with an owner name of its own. */
export class Holder {
  fence = 0n;
  /** Aborted with a `LockLost` as soon as the lock may have another owner. */
  readonly lost: AbortController = new AbortController();
  /** Aborted when the owner no longer needs the lock. */
  readonly #ended = new AbortController();
  readonly #claim: Claim;
  /**
   * The monotonic time at which the TTL ends. It is counted from when the latest successful request was sent, which is
   * never later than the server counts it.
   */
  #validUntil = 0;
  /** Whether a request of the wait has acquired the lock, or may have or still may. */
  #mayOwn = false;
  #hasPlace = false;
  #renewal: Promise<void> | undefined;
  #renewalTimer: NodeJS.Timeout | undefined;
  #expiryTimer: NodeJS.Timeout | undefined;

  private constructor(
    private readonly backend: Backend,
    readonly name: string,
    owner: string,
    private readonly ttlMs: number,
  ) {
    this.#claim = { name, owner, ttlMs, ended: this.#ended.signal };
  }

  /** Waits for the lock. The caller must `release` the result, which is renewed until then. */
  static async acquire(backend: Backend, name: string, options: LockOptions): Promise<Holder> {
    const { ttlMs = 30_000, waitMs = 10_000, label, signal } = record(options, LOCK_OPTIONS);
    const holder = new Holder(backend, text("lock name", name), newOwner(label), integer("ttlMs", ttlMs, 1));
    integer("waitMs", waitMs, 0);
    throwIfAborted(abortSignal(signal));

    const acquiring = holder.#acquire(waitMs);
    const waiting = abortable(acquiring, signal);
    // The release follows in the background. The client's `close` ends the wait, so it must expect that release too.
    const settled = waiting.catch(() => holder.#cancelWait(acquiring).catch(ignore));
    backend.delayClose?.(settled);

    await waiting;
    return holder;
  }

  /** Releases the lock, and then throws `LockLost` if it was lost at any time. */
  async release(): Promise<void> {
    // A body that blocks the event loop also delays the expiry timer.
    if (performance.now() >= this.#validUntil) this.#lose("it was not renewed in time");

    const releasing = this.#end();
    this.backend.delayClose?.(releasing);
    if ((await releasing.catch(ignoreUnavailable)) === false) this.#lose("it was gone before its release");
    this.lost.signal.throwIfAborted();
  }

  /** Records that the cluster has refused a fenced write, and returns the error to throw. */
  refused(): LockLost {
    this.#lose("a fenced write was refused");
    return this.lost.signal.reason;
  }

  async #acquire(waitMs: number): Promise<void> {
    const deadline = performance.now() + waitMs;
    // Whether an earlier request has found another owner, so that the backend must wait before it tries again.
    let isBusy = false;

    for (let attempt = 0; !this.#ended.signal.aborted; attempt++) {
      try {
        const keepsPlace = until(deadline) > WAIT_SLICE_MS;
        if (await this.#tryToAcquire({ deadline, attempt, isBusy, keepsPlace })) return;
        isBusy = true;
      } catch (error) {
        if (!(error instanceof CacheUnavailable) || performance.now() >= deadline) throw error;
        await abortable(backoff({ deadline, attempt }), this.#ended.signal);
        continue;
      }

      if (performance.now() >= deadline) {
        throw new LockTimeout(`could not acquire the lock "${this.name}" within ${waitMs} ms; retry or raise waitMs`);
      }
    }
  }

  async #tryToAcquire(wait: LockWait): Promise<boolean> {
    let sent = performance.now();
    let fence = await this.backend.acquireLock(this.#claim, wait).catch((error) => {
      this.#mayOwn ||= error.outcome !== "not_applied";
      throw error;
    });
    this.#mayOwn ||= fence !== null;
    this.#hasPlace = fence === null && wait.keepsPlace;

    // The TTL is counted from the request. After a long wait, little of it would be left without a renewal.
    if (fence !== null && performance.now() - sent > this.ttlMs / 3 && !this.#ended.signal.aborted) {
      sent = performance.now();
      fence = await this.backend.renewLock(this.#claim, fence, sent + this.ttlMs);
    }
    if (fence === null || performance.now() >= sent + this.ttlMs) return false;

    this.fence = fence;
    this.#extend(sent);
    return true;
  }

  /** Records a successful request that was sent at `sent`, and schedules a renewal after a third of the TTL. */
  #extend(sent: number): void {
    if (this.#ended.signal.aborted || this.lost.signal.aborted) return;
    this.#validUntil = sent + this.ttlMs;
    clearTimeout(this.#expiryTimer);
    this.#expiryTimer = setTimeout(() => this.#lose("it was not renewed in time"), until(this.#validUntil));
    this.#scheduleRenewal(until(sent + this.ttlMs / 3));
  }

  #scheduleRenewal(delayMs: number): void {
    if (this.#ended.signal.aborted || this.lost.signal.aborted) return;
    this.#renewalTimer = setTimeout(() => (this.#renewal = this.#renew()), delayMs);
  }

  async #renew(): Promise<void> {
    const sent = performance.now();
    const fence = await this.backend.renewLock(this.#claim, this.fence, this.#validUntil).catch((error) => {
      if (error instanceof CacheUnavailable || this.#ended.signal.aborted) return;
      // The lock keeps its TTL after a refusal. It is not released yet, so that the work has time to stop.
      this.#lose(`its renewal was refused: ${error.message}`);
    });
    // Undefined means that the renewal has failed. It is tried again soon, unless the lock has ended or is lost.
    if (fence === undefined) return this.#scheduleRenewal(this.ttlMs / 10);
    if (fence === this.fence) return this.#extend(sent);

    this.#lose("it has expired, has been deleted or has another owner");
    // Over the Redis protocol, the renewal may have acquired the lock anew, which would only delay the next owner.
    if (fence !== null) await this.backend.releaseLock(this.#claim).catch(ignore);
  }

  #lose(reason: string): void {
    clearTimeout(this.#renewalTimer);
    this.lost.abort(new LockLost(`the lock "${this.name}" with fencing token ${this.fence} is lost: ${reason}`));
  }

  /** Ends the wait, the renewal and the timers. */
  #stop(): void {
    this.#ended.abort();
    clearTimeout(this.#renewalTimer);
    clearTimeout(this.#expiryTimer);
  }

  /** Ends a wait that was aborted or has failed, and gives up whatever it may have got. */
  async #cancelWait(acquiring: Promise<void>): Promise<void> {
    this.#stop();
    await acquiring.catch(ignore);
    if (this.#mayOwn || this.#hasPlace) await this.backend.cancelLockWait(this.#claim);
  }

  /** Stops the renewal and releases the lock. Returns whether this owner still had it. */
  async #end(): Promise<boolean> {
    this.#stop();

    // Over the Redis protocol, a renewal that arrived after the release would acquire the lock again.
    await this.#renewal;
    return this.backend.releaseLock(this.#claim);
  }
}
