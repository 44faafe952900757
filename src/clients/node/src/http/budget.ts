/** The debt is counted in tenths of a hedge, so that it returns to exactly zero. Each call pays one tenth. */
const HEDGE_COST = 10;
const BURST_MIN = 10;

/**
 * Limits hedges to about a tenth of the calls, so that a slow cluster does not get twice the load. A hedge is an extra
 * attempt that a call sends because its earlier attempts are silent.
 *
 * Each hedge adds to a debt, and each new call repays a little of it. The debt may grow up to the burst, which is
 * `BURST_MIN` hedges plus one for each call that was in flight at the peak.
 */
export class HedgeBudget {
  #debt = 0;
  #inFlight = 0;
  /** The highest number of calls in flight since the debt was last zero. */
  #peak = 0;
  #nextOverdraftAt = -Infinity;

  constructor(private readonly hedgeDelayMs: number) {}

  callStarted(): void {
    this.#inFlight++;
    this.#peak = Math.max(this.#peak, this.#inFlight);
    this.#pay(1);
  }

  callEnded(): void {
    this.#inFlight--;
    this.#pay(0);
  }

  /** Charges for a hedge, unless that would exceed the burst. */
  tryHedge(): boolean {
    if (this.#debt + HEDGE_COST > (BURST_MIN + this.#peak) * HEDGE_COST) return false;
    this.#debt += HEDGE_COST;
    return true;
  }

  /**
   * Charges for a hedge beyond the burst, which the client may send once in each hedge delay (the silence after which a
   * call hedges). A call requests that only after half of its timeout has passed.
   */
  tryOverdraft(now: number): boolean {
    if (now < this.#nextOverdraftAt) return false;
    this.#nextOverdraftAt = now + this.hedgeDelayMs;
    this.#debt += HEDGE_COST;
    return true;
  }

  /** Refunds hedges that have only bypassed a silent node, and so have added no load. */
  refund(hedges: number): void {
    this.#pay(hedges * HEDGE_COST);
  }

  /** Cancels the debt after a call with an overdraft has bypassed a silent node, because the cluster is not slow. */
  clear(): void {
    this.#pay(this.#debt);
  }

  #pay(amount: number): void {
    this.#debt = Math.max(0, this.#debt - amount);
    if (this.#debt === 0) this.#peak = this.#inFlight;
  }
}
