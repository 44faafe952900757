// Polling with adaptive backoff. The delay starts after each response and grows with the response time, so a busy node
// is polled less often. Polling stops while the page is hidden or the token is rejected, and ends with the session.

import { Problem } from './api.js';
import { sessionSignal } from './token.js';

/** Statuses for which retrying is pointless until the token changes. */
const WAIT_FOR_TOKEN = [401, 403];
/** The delay is at least `PAUSE_TIMES` times the response time, and that backoff is capped at `PAUSE_MAX_MS`. */
const PAUSE_TIMES = 2;
const PAUSE_MAX_MS = 5_000;

export class Poll {
  /** Why the last request failed, or null. */
  problem = null;
  /** When a request last succeeded, in ms, or null. */
  succeededAtMs = null;
  #request;
  #everyMs;
  #isWanted;
  #settled;
  #stopped = new AbortController();
  #ended = AbortSignal.any([this.#stopped.signal, sessionSignal()]);
  #timer = null;
  #inFlight = false;
  // Whether the token was rejected, which stops polling until `now()` is called.
  #blocked = false;
  // Whether `now()` was called during a request, so that another one follows at once.
  #again = false;

  /**
   * `request()` performs one poll and throws a `Problem` on failure. `settled(poll)` is called after either. Once
   * `isWanted()` is false, polling stops until `now()` is called.
   */
  constructor(request, everyMs, { isWanted = () => true, settled = () => {} } = {}) {
    this.#request = request;
    this.#everyMs = everyMs;
    this.#isWanted = isWanted;
    this.#settled = settled;
    document.addEventListener('visibilitychange', () => !document.hidden && this.now(), { signal: this.#ended });
  }

  /** Ends the polling for good. */
  stop() {
    this.#stopped.abort();
  }

  /** Polls immediately, even after a token was rejected. */
  now() {
    this.#blocked = false;
    this.#again = this.#inFlight;
    if (!this.#inFlight) this.#run();
  }

  async #run() {
    clearTimeout(this.#timer);
    if (this.#blocked || document.hidden || this.#ended.aborted || !this.#isWanted()) return;
    this.#inFlight = true;
    this.#again = false;
    const startedMs = performance.now();
    try {
      await this.#request();
      [this.problem, this.succeededAtMs] = [null, Date.now()];
    } catch (problem) {
      if (!(problem instanceof Problem)) reportError(problem);
      this.problem = problem;
      this.#blocked = WAIT_FOR_TOKEN.includes(problem.status);
    }

    this.#inFlight = false;
    if (!this.#ended.aborted) this.#settled(this);
    if (this.#again) this.#blocked = false;
    this.#timer = setTimeout(() => this.#run(), this.#again ? 0 : this.#pauseMs(performance.now() - startedMs));
  }

  #pauseMs(tookMs) {
    return Math.max(this.#everyMs, Math.min(PAUSE_TIMES * tookMs, PAUSE_MAX_MS));
  }
}
