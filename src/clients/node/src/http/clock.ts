import type { Response } from "./response.js";

/** The time in a slower response is too imprecise to replace a known one. */
const RESPONSE_TIME_MAX_MS = 1000;

/**
 * Estimates the cluster time, which is the cluster's replicated clock, from a response and the monotonic clock. A write
 * needs it to state until when it may be executed. The client never uses its own wall clock, which may be wrong.
 */
export class ClusterClock {
  /** The cluster time less the monotonic time. */
  #offset: number | undefined;

  /** Returns the cluster time at a monotonic time, or undefined before the first response that has one. */
  at(time: number): number | undefined {
    return this.#offset === undefined ? undefined : Math.ceil(time + this.#offset);
  }

  /**
   * Takes the time from a response. A slow response does not show when the node read its clock, so it is used only if
   * no time is known yet.
   */
  observe(response: Response): void {
    if (this.#offset === undefined || response.durationMs <= RESPONSE_TIME_MAX_MS) this.set(response);
  }

  /**
   * Takes the time from a response, however slow it was. Counting from the start of the request errs towards a later
   * time, which only gives a write longer.
   */
  set({ clusterTimeMs, sentAt }: Response): void {
    if (clusterTimeMs !== undefined) this.#offset = clusterTimeMs - sentAt;
  }
}
