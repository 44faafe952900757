// Failover and hedging. A call is one operation of the application, and an attempt is one HTTP request for it. After a
// transient failure, the call retries. If its attempts are silent, it hedges: it sends another attempt without
// cancelling them. docs/reference/http-clients.md has the rules.

import { AbortError, ConnectionError, ignore, isTransient, type Outcome } from "../errors.js";
import { QuorateError, TimeoutError } from "../errors.js";
import { aborted, backoffMs, onAbort, SilenceTimer } from "../waiting.js";
import { Attempt } from "./attempt.js";
import type { HedgeBudget } from "./budget.js";
import type { ClusterClock } from "./clock.js";
import type { Connections, Request } from "./connections.js";
import type { Endpoint } from "./endpoint.js";
import { isStored, isSuccess, outcomeOf, problemType, retryAfterMs } from "./response.js";
import type { Response, Result } from "./response.js";
import { requestToken } from "./token.js";
import type { AttemptReport, ClientOptions } from "./types.js";

export const BACKOFF_FIRST_MS = 20;
/** The limit for one call. To send a further attempt, the call abandons its second oldest. */
const IN_FLIGHT_MAX = 8;
/** How often a call that the hedge budget has refused tries again. */
const BUDGET_POLL_MS = 50;

/** The state that the calls of one client share. */
export interface Shared {
  connections: Connections;
  budget: HedgeBudget;
  /** The estimate of the cluster's replicated clock, which the responses update. */
  clock: ClusterClock;
  /** The silence after which a call hedges. */
  hedgeDelayMs: number;
  onAttempt: ClientOptions["onAttempt"];
}

/** The limits of a call. They also apply to the requests that prepare it, such as a probe. */
export interface Limits {
  /** In milliseconds of `performance.now()`, like every point in time in this file. */
  deadline: number;
  timeoutMs: number;
  signal?: AbortSignal | undefined;
}

/** What a call sends, where it may send it, and how it may repeat it. */
export interface Plan extends Limits {
  request: Request;
  /** In order of preference. */
  endpoints: Endpoint[];
  isWrite?: boolean;
  /** The time for which the server may wait on purpose. */
  waitMs?: number | undefined;
  /**
   * Examines a response before the general rules. It returns true to end the call with the response, a list of
   * transient failures to retry, or undefined to leave it to the general rules.
   */
  examine?: ((response: Response) => true | Result[] | undefined) | undefined;
  /** Set for a call that is never hedged. */
  unhedged?: {
    /** When a transient failure is retried. `if-not-applied` requires that no attempt can have taken effect. */
    retries: "always" | "if-not-applied" | "never";
    /** Returns the one of these endpoints that responds to a probe. */
    probe?: (endpoints: Endpoint[]) => Promise<Endpoint>;
    /** The call fails after this much silence, if that is before its deadline. */
    silenceMaxMs?: number;
  };
}

/** The response that has ended a call, which may be a refusal. `outcome` covers all attempts of a write. */
export type Reply = { response: Response; outcome: Outcome | undefined };

/**
 * What one call has experienced at one endpoint: the number of attempts, the end of the wait that a 503 has requested,
 * and whether a certificate was rejected.
 */
type Visits = { count: number; notBefore: number; isRejected: boolean };

/** Sends the attempts of a call. Rejects with a `QuorateError` if the call ends without a response. */
export function execute(shared: Shared, plan: Plan): Promise<Reply> {
  const start = (ready: Plan) =>
    new Promise<Reply>((resolve, reject) => new Call(shared, ready, resolve, reject).start());
  const { tokenFunction } = shared.connections;
  if (!tokenFunction || plan.request.isAnonymous) return start(plan);

  // All attempts have the same token, because the cluster knows an idempotency key only for one user.
  return requestToken(tokenFunction, plan).then((token) => start({ ...plan, request: { ...plan.request, token } }));
}

/** A state machine. Each event updates the state, and `#advance` then decides what happens next. */
class Call {
  readonly #startedAt = performance.now();
  readonly #visits = new Map<Endpoint, Visits>();
  /** Oldest first. */
  #inFlight: Attempt[] = [];
  #attempts = 0;
  #hedges = 0;
  /** Whether one of the hedges has exceeded the budget, which is allowed in the second half of the timeout. */
  #hasOverdraft = false;
  /** The number of retries at an endpoint that had already been tried. Each doubles the backoff, up to a limit. */
  #backoffs = 0;

  /** Set while a retry is due: the end of its backoff. */
  #retryAt: number | undefined;
  /** The end of a wait that a refusal has requested for all endpoints. */
  #notBefore = 0;
  /** Set when no more attempts may be sent: the end of the wait for those in flight. */
  #stopAt: number | undefined;

  /** Whether a request may have reached an endpoint. It decides between `TimeoutError` and `ConnectionError`. */
  #wasSent = false;
  /** Whether an attempt may have taken effect, which makes the outcome of a write `unknown`. */
  #mayBeApplied = false;
  #refusal: Response | undefined;
  #networkError: Error | undefined;

  #timer: SilenceTimer | undefined;
  #unsubscribe: (() => void) | undefined;
  #hasEnded = false;

  constructor(
    private readonly shared: Shared,
    private readonly plan: Plan,
    private readonly resolve: (reply: Reply) => void,
    private readonly reject: (error: unknown) => void,
  ) {}

  start(): void {
    this.shared.budget.callStarted();
    this.#unsubscribe = onAbort(this.plan.signal, () => this.#advance());
    this.#retryAt = this.#startedAt;
    this.#advance();
  }

  #advance(): void {
    if (this.#hasEnded) return;
    this.#timer?.cancel();
    const { signal, deadline, unhedged } = this.plan;
    const now = performance.now();

    if (signal?.aborted) return this.#abort(aborted(signal));
    if (this.shared.connections.isClosed) return this.#abort(new AbortError("the client is closed"));
    if (now >= deadline) return this.#fail();

    if (this.#stopAt !== undefined) return this.#failAt(this.#inFlight.length > 0 ? this.#stopAt : now, now);
    if (this.#retryAt !== undefined) return this.#retry(this.#retryAt, now);

    const silentSince = Math.max(...this.#inFlight.map((attempt) => attempt.silentSince));
    if (unhedged) return this.#failAt(silentSince + (unhedged.silenceMaxMs ?? Infinity), now);
    if (now < silentSince + this.shared.hedgeDelayMs) return this.#wakeAt(silentSince + this.shared.hedgeDelayMs, now);
    this.#hedge(now);
  }

  /** Sends the first attempt or a retry, or waits until that is allowed. */
  #retry(backoffEnd: number, now: number): void {
    const candidates = this.#candidates(now);
    const [endpoint] = candidates;
    const isRepeat = endpoint !== undefined && this.#visitsTo(endpoint).count > 0;

    if (!endpoint || (isRepeat && now < backoffEnd)) {
      const next = endpoint ? backoffEnd : this.#nextAllowedAt();
      const isHopeless = this.#inFlight.length === 0 && next >= this.plan.deadline;
      return isHopeless ? this.#fail() : this.#wakeAt(next, now);
    }

    if (isRepeat) this.#backoffs++;
    this.#retryAt = undefined;
    const probe = this.plan.unhedged?.probe;
    if (!probe) return this.#send(endpoint);

    // The probe has the same deadline and signal, so this call needs no timer meanwhile.
    probe(candidates).then(
      (responsive) => this.#send(responsive),
      (error) => (this.#attempts > 0 && !(error instanceof AbortError) ? this.#fail() : this.#throw(error)),
    );
  }

  #hedge(now: number): void {
    const [endpoint] = this.#candidates(now);
    if (!endpoint) return this.#wakeAt(this.#nextAllowedAt(), now);

    const { budget } = this.shared;
    if (!budget.tryHedge()) {
      const isUrgent = now >= this.#startedAt + this.plan.timeoutMs / 2;
      if (!isUrgent || !budget.tryOverdraft(now)) return this.#wakeAt(now + BUDGET_POLL_MS, now);
      this.#hasOverdraft = true;
    }

    for (const silent of this.#inFlight) silent.endpoint.avoid();
    this.#hedges++;
    this.#send(endpoint, "hedge");
  }

  /** Returns the endpoints that may get an attempt now, the best one first. */
  #candidates(now: number): Endpoint[] {
    if (now < this.#notBefore) return [];

    const allowed = this.#usable().filter((endpoint) => now >= this.#visitsTo(endpoint).notBefore);
    const load = (endpoint: Endpoint) => this.#inFlight.filter((attempt) => attempt.endpoint === endpoint).length;
    return allowed.sort(
      (a, b) =>
        load(a) - load(b) ||
        Number(a.isAvoided) - Number(b.isAvoided) ||
        this.#visitsTo(a).count - this.#visitsTo(b).count,
    );
  }

  /** Returns when the requested waits allow an attempt again, which is never if no endpoint is usable. */
  #nextAllowedAt(): number {
    return Math.max(this.#notBefore, Math.min(...this.#usable().map((endpoint) => this.#visitsTo(endpoint).notBefore)));
  }

  #usable(): Endpoint[] {
    return this.plan.endpoints.filter((endpoint) => endpoint.isTrusted && !this.#visitsTo(endpoint).isRejected);
  }

  #visitsTo(endpoint: Endpoint): Visits {
    let visits = this.#visits.get(endpoint);
    if (!visits) this.#visits.set(endpoint, (visits = { count: 0, notBefore: 0, isRejected: false }));
    return visits;
  }

  #send(endpoint: Endpoint, kind: AttemptReport["kind"] = this.#attempts === 0 ? "first" : "retry"): void {
    if (this.#hasEnded) return;
    const oldestHedge = this.#inFlight[1];
    if (oldestHedge && this.#inFlight.length >= IN_FLIGHT_MAX) this.#abandon(oldestHedge);

    const attempt = new Attempt(this.shared.connections, endpoint, this.plan.request, this.plan.waitMs);
    attempt.kind = kind;
    this.#inFlight.push(attempt);
    this.#visitsTo(endpoint).count++;
    this.#attempts++;

    // An attempt that has been abandoned is no longer in the list.
    attempt.response
      .then(
        (response) => this.#inFlight.includes(attempt) && this.#onResponse(attempt, response),
        (error) => this.#inFlight.includes(attempt) && this.#onNetworkError(attempt, error),
      )
      .catch((error) => this.#throw(error));
    this.#advance();
  }

  #onNetworkError(attempt: Attempt, error: Error): void {
    this.#abandon(attempt, "failed");
    this.#networkError = new Error(`${attempt.endpoint.url}: ${error.message || error.name}`, { cause: error });
    this.#visitsTo(attempt.endpoint).isRejected = attempt.isCertificateRejected;
    attempt.endpoint.disconnected();
    this.#scheduleRetry([], attempt.endpoint);
  }

  #onResponse(attempt: Attempt, response: Response): void {
    this.#report(attempt, response.status);
    const hasOvertaken = this.#inFlight[0] !== attempt;
    this.#inFlight = this.#inFlight.filter((other) => other !== attempt);
    this.#wasSent = true;

    // A discovered address, which has a `clusterId`, responds with 421 if it belongs to another cluster. Such a
    // response must not set the clock.
    const { endpoint, status } = response;
    const isForeign = status === 421 && endpoint.clusterId !== undefined;
    const mayRetry = isForeign || isTransient(status, problemType(response));
    if (isForeign) endpoint.disconnected();
    else this.shared.clock.observe(response);

    if (mayRetry && status >= 500) endpoint.avoid();
    else if (!isForeign) endpoint.stopAvoiding();

    const verdict = isForeign ? undefined : this.plan.examine?.(response);
    if (Array.isArray(verdict)) return this.#scheduleRetry(verdict, endpoint);
    if (verdict || isSuccess(response) || isStored(response)) return this.#succeed(response, hasOvertaken);

    // The first refusal that is not transient is the call's error, whatever the other attempts report.
    this.#mayBeApplied ||= outcomeOf(response) === "unknown";
    if (this.#stopAt === undefined) this.#refusal = response;
    if (mayRetry) return this.#scheduleRetry([response], endpoint);

    // Another attempt of a write may still get the response that the cluster has stored under the idempotency key. That
    // response would be the call's result, so a write waits briefly for it.
    this.#stopAt ??= performance.now() + (this.plan.isWrite ? this.shared.hedgeDelayMs : 0);
    this.#advance();
  }

  #scheduleRetry(failures: Result[], endpoint: Endpoint): void {
    const now = performance.now();
    const visits = this.#visitsTo(endpoint);
    for (const failure of failures) {
      const notBefore = now + (retryAfterMs(failure) ?? 0);
      // A 503 describes one node. Other refusals, such as a rate limit, would be the same at every node.
      if (failure.status === 503) visits.notBefore = Math.max(visits.notBefore, notBefore);
      else this.#notBefore = Math.max(this.#notBefore, notBefore);
    }

    const retries = this.plan.unhedged?.retries;
    if (retries === "never" || (retries === "if-not-applied" && this.#mayBeApplied)) this.#stopAt = now;
    this.#retryAt ??= now + backoffMs(this.#backoffs, BACKOFF_FIRST_MS);
    this.#advance();
  }

  /** Stops waiting for an attempt, whose request may still take effect if it was sent. */
  #abandon(attempt: Attempt, result: "failed" | "cancelled" = "cancelled"): void {
    this.#report(attempt, result);
    attempt.cancel();
    this.#inFlight = this.#inFlight.filter((other) => other !== attempt);
    this.#wasSent ||= attempt.isSent;
    this.#mayBeApplied ||= attempt.isSent;
  }

  #report(attempt: Attempt, result: AttemptReport["result"]): void {
    const { onAttempt } = this.shared;
    if (!onAttempt || this.plan.request.isBackground) return;

    // The hook runs in a microtask, so that it cannot throw into this call, or abort it in the middle of a step.
    Promise.resolve(attempt.report(result)).then(onAttempt).catch(ignore);
  }

  #wakeAt(time: number, now: number): void {
    // The first bytes of a response can move an attempt's `silentSince` from the future to the present, which makes a
    // hedge due earlier. While attempts are in flight, the state is therefore checked once in each hedge delay.
    const latest = this.#inFlight.length > 0 ? now + this.shared.hedgeDelayMs : Infinity;
    this.#timer = new SilenceTimer(Math.min(time, latest, this.plan.deadline), () => this.#advance());
    if (this.plan.request.isBackground) this.#timer.unref();
  }

  #failAt(time: number, now: number): void {
    if (now >= time) this.#fail();
    else this.#wakeAt(time, now);
  }

  #succeed(response: Response, hasOvertaken: boolean): void {
    // A response that has overtaken an earlier attempt shows that one node was silent, and not that the cluster is
    // slow. The hedges are then not charged.
    if (hasOvertaken && this.#hasOverdraft) this.shared.budget.clear();
    else if (hasOvertaken) this.shared.budget.refund(this.#hedges);

    const outcome = this.#end();
    // A refusal that is stored under the idempotency key is the result of all attempts, so its outcome is the call's.
    const isSettledRefusal = outcome && isStored(response) && !isSuccess(response);
    this.resolve({ response, outcome: isSettledRefusal ? outcomeOf(response) : outcome });
  }

  #fail(): void {
    const outcome = this.#end();
    if (this.#refusal) return this.resolve({ response: this.#refusal, outcome });

    const elapsedMs = Math.round(performance.now() - this.#startedAt);
    const details = { outcome, cause: this.#networkError?.cause };
    const latest = this.#networkError ? `; the latest error was from ${this.#networkError.message}` : "";
    if (this.#wasSent) this.reject(new TimeoutError(`no response after ${elapsedMs} ms${latest}`, details));
    else this.reject(new ConnectionError(`could not connect to any endpoint in ${elapsedMs} ms${latest}`, details));
  }

  #abort(error: AbortError): void {
    // By the documented rule, an aborted write is `unknown` even if nothing was sent.
    this.#mayBeApplied = true;
    this.#throw(error);
  }

  #throw(error: unknown): void {
    const outcome = this.#end();
    if (error instanceof QuorateError) error.outcome = outcome;
    this.reject(error);
  }

  /** Cancels everything that is left. Returns the outcome of all attempts of a write. */
  #end(): Outcome | undefined {
    if (!this.#hasEnded) this.shared.budget.callEnded();
    this.#hasEnded = true;
    this.#timer?.cancel();
    this.#unsubscribe?.();
    for (const attempt of this.#inFlight) this.#abandon(attempt);

    if (!this.plan.isWrite) return undefined;
    return this.#mayBeApplied ? "unknown" : "not_applied";
  }
}
