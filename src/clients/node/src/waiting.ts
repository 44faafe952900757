// Deadlines, backoff and cancellation. All times are milliseconds of the monotonic clock, `performance.now()`.

import { setTimeout as sleep } from "node:timers/promises";
import { AbortError, ignore } from "./errors.js";

/** The longest delay of a timer. Node.js fires a timer with a longer delay immediately. */
export const TIMER_MAX_MS = 2 ** 31 - 1;
/**
 * The longest time for which one request waits on the server for a lock or a fill lease (the exclusive right to load a
 * missing key). A longer wait is a series of requests. A lock over a Redis client has a limit of its own.
 */
export const WAIT_SLICE_MS = 1000;
const BACKOFF_FIRST_MS = 50;
const BACKOFF_MAX_MS = 400;

/** A wait for a lock or a fill lease. `attempt` counts its earlier requests. */
export type Wait = { deadline: number; attempt: number };

/** Returns the whole milliseconds until the deadline, from 1 to `maxMs`. */
export function until(deadline: number, maxMs = TIMER_MAX_MS): number {
  return Math.max(1, Math.ceil(Math.min(maxMs, deadline - performance.now())));
}

/** Returns an exponentially growing time with jitter. */
export function backoffMs(attempt: number, firstMs: number): number {
  return Math.min(BACKOFF_MAX_MS, firstMs * 2 ** attempt) * (0.5 + Math.random() / 2);
}

/** Sleeps for a backoff, but not beyond the deadline. */
export function backoff({ deadline, attempt }: Wait, firstMs = BACKOFF_FIRST_MS): Promise<void> {
  return sleep(until(deadline, backoffMs(attempt, firstMs)));
}

/**
 * A timer that lets the sockets deliver their data first. After the event loop was blocked, an ordinary timer fires
 * before a response that has long arrived is read, and a healthy node would seem silent.
 */
export class SilenceTimer {
  readonly #timeout: NodeJS.Timeout;
  #immediate: NodeJS.Immediate | undefined;

  constructor(at: number, callback: () => void) {
    this.#timeout = setTimeout(() => (this.#immediate = setImmediate(callback)), until(at));
  }

  unref(): void {
    this.#timeout.unref();
  }

  cancel(): void {
    clearTimeout(this.#timeout);
    clearImmediate(this.#immediate);
  }
}

/** Each signal gets one listener for all calls, because Node.js warns about a leak if it has more than ten. */
const abortCallbacks = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls `callback` when the signal is aborted from now on. Returns a function that unsubscribes. */
export function onAbort(signal: AbortSignal | undefined, callback: () => void): () => void {
  if (!signal) return ignore;

  const callbacks = abortCallbacks.get(signal) ?? new Set();
  if (!abortCallbacks.has(signal)) {
    abortCallbacks.set(signal, callbacks);
    signal.addEventListener("abort", () => callbacks.forEach((notify) => notify()), { once: true });
  }

  callbacks.add(callback);
  return () => void callbacks.delete(callback);
}

export function aborted(signal: AbortSignal): AbortError {
  const { reason } = signal;
  return new AbortError(`the call was aborted: ${reason?.message ?? String(reason)}`, { cause: reason });
}

export function throwIfAborted(signal: AbortSignal | undefined): void {
  if (signal?.aborted) throw aborted(signal);
}

/** Rejects as soon as the signal is aborted. The work itself continues, so that it can clean up. */
export function abortable<T>(work: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (!signal) return work;

  return new Promise((resolve, reject) => {
    if (signal.aborted) reject(aborted(signal));
    const unsubscribe = onAbort(signal, () => reject(aborted(signal)));
    void work.then(resolve, reject).then(unsubscribe);
  });
}
