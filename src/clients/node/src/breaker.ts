import { AbortError, CacheFull, CacheUnavailable, ignore } from "./errors.js";

/** The circuit breaker opens after this many failures in a row. */
const FAILURES_MAX = 3;
const PROBE_INTERVAL_MS = 250;

/**
 * A circuit breaker for loads with `failOpen`, which call the application's loader without caching if the cache is
 * unavailable. While the breaker is open, they do so at once, instead of each waiting for a cache that is down.
 */
export class Breaker {
  #failures = 0;
  /** The monotonic time from which the next probe may start. It is infinite while a probe is in flight. */
  #probeAfter = 0;

  /** `probe` sends a harmless request, and passes it to `observe`. */
  constructor(private readonly probe: () => Promise<unknown>) {}

  /**
   * Counts the request as a failure if the cache was unavailable. An abort shows nothing about the cache, so it is
   * ignored. Any other result closes the breaker, also the refusal of a full cache, whose hits must still be read.
   */
  observe<T>(request: Promise<T>): Promise<T> {
    request.then(
      () => (this.#failures = 0),
      (error) => {
        if (error instanceof CacheUnavailable && !(error instanceof CacheFull)) this.#failures++;
        else if (!(error instanceof AbortError)) this.#failures = 0;
      },
    );
    return request;
  }

  /** Returns whether the latest requests have failed. If so, it probes the cache in the background for a recovery. */
  isOpen(): boolean {
    if (this.#failures < FAILURES_MAX) return false;

    if (performance.now() >= this.#probeAfter) {
      this.#probeAfter = Infinity;
      void this.probe().catch(ignore).then(() => (this.#probeAfter = performance.now() + PROBE_INTERVAL_MS));
    }
    return true;
  }
}
