import { isExpired, type Response } from "./response.js";

/** The time in a slower response is too imprecise to replace a current estimate. */
const RESPONSE_TIME_MAX_MS = 1000;
const AGE_MAX_MS = 60_000;
/** If the two clocks disagree by this much about an estimate's age, one of them has stood still or jumped. */
const DIVERGENCE_MS = 1000;

/** A cluster time, and when its request was sent by the monotonic clock and by the wall clock. */
type Estimate = { clusterTimeMs: number; sentAt: number; sentAtWall: number };

/**
 * Estimates the cluster time, which is the cluster's replicated clock, from a response and the monotonic clock. A write
 * needs it to state until when it may be executed. The wall clock may be wrong, so it serves only to detect that the
 * monotonic clock has stood still, as on a sleeping laptop.
 */
export class ClusterClock {
  #estimate: Estimate | undefined;

  /** Returns the cluster time at a monotonic time, or undefined if the estimate is missing or outdated. */
  at(time: number): number | undefined {
    const estimate = this.#current();
    // Counting from the start of the request errs towards a later time, which only gives a write longer.
    return estimate && Math.ceil(estimate.clusterTimeMs + time - estimate.sentAt);
  }

  /**
   * Takes the time from a response. A slow response does not show when the node read its clock, so it is used only if
   * there is no current estimate, or if an expired write suggests that the estimate is wrong.
   */
  observe(response: Response): void {
    const { clusterTimeMs, sentAt, sentAtWall, durationMs } = response;
    if (clusterTimeMs === undefined) return;

    if (durationMs <= RESPONSE_TIME_MAX_MS || !this.#current() || hasExpiredWrite(response)) {
      this.#estimate = { clusterTimeMs, sentAt, sentAtWall };
    }
  }

  #current(): Estimate | undefined {
    if (!this.#estimate) return undefined;
    const ageMs = performance.now() - this.#estimate.sentAt;
    const wallAgeMs = Date.now() - this.#estimate.sentAtWall;

    // An age is negative after a clock was set back, for example by the fake timers of a test.
    const isOld = Math.max(Math.abs(ageMs), Math.abs(wallAgeMs)) > AGE_MAX_MS;
    return isOld || Math.abs(ageMs - wallAgeMs) >= DIVERGENCE_MS ? undefined : this.#estimate;
  }
}

/** A batch succeeds as a whole, and reports an expired write among its results. */
function hasExpiredWrite(response: Response): boolean {
  const { results } = response.body;
  if (!Array.isArray(results)) return isExpired(response);
  return results.some((body) => body && isExpired({ status: body.status, body }));
}
