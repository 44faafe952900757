/** A call is quick if its first attempt ends it in less than this time. */
const QUICK_MS = 20;
const HEDGE_MS = 80;
const NEEDED_AT_START = 10;
/** With this number, less than 1 % of a series of calls can be both slow and hedged early. */
const NEEDED_AFTER_SLOW_CALL = 100;

/** Decides whether the recent calls of one kind, reads or writes, were so quick that a short silence is suspect. */
export class QuickCalls {
  #needed = NEEDED_AT_START;

  /**
   * Counts a call that its first attempt has ended after this time.
   *
   * A call that a hedge has ended must not count as slow. Otherwise, the calls that follow it during a failover would
   * wait for the whole hedge delay at the silent node, which is not avoided yet.
   */
  record(durationMs: number): void {
    this.#needed = durationMs < QUICK_MS ? Math.max(0, this.#needed - 1) : NEEDED_AFTER_SLOW_CALL;
  }

  firstHedgeDelayMs(callHedgeDelayMs: number): number {
    return this.#needed > 0 ? callHedgeDelayMs : Math.min(callHedgeDelayMs, HEDGE_MS);
  }
}
