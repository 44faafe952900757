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
import { checkHealth } from "./health.js";
import type { QuickCalls } from "./quick-calls.js";
import { isStored, isSuccess, outcomeOf, problemType, retryAfterMs } from "./response.js";
import type { Response, Result } from "./response.js";
import type { Service } from "./service.js";
import { requestToken } from "./token.js";
import type { AttemptReport, ClientOptions } from "./types.js";

export const BACKOFF_FIRST_MS = 20;
/** The limit for one call. To send a further attempt, the call abandons its second oldest. */
const IN_FLIGHT_MAX = 8;
/** How often a call that the hedge budget has refused tries again. */
const BUDGET_POLL_MS = 50;
/** A short call hedges after a third of its timeout, but not before this time. */
const EARLY_HEDGE_MIN_MS = 20;

/** The state that the calls of one client share. */
export interface Shared {
  connections: Connections;
  budget: HedgeBudget;
  /** The estimate of the cluster's replicated clock, which the responses update. */
  clock: ClusterClock;
  onAttempt: ClientOptions["onAttempt"];
}

/** The limits of a call. They also apply to the requests that prepare it, such as a probe. */
export interface Limits {
  /** In milliseconds of `performance.now()`, like every point in time in this file. */
  deadline: number;
  timeoutMs: number;
  signal?: AbortSignal | undefined;
}

/** The endpoints that a call may use. */
export interface Route {
  /** In order of preference. Their addresses can change during the call. */
  services: readonly Service[];
  /** An endpoint that has just responded, and so comes before the others. */
  preferred?: Endpoint | undefined;
  /** Restricts the call to some of the addresses. */
  allows?: ((endpoint: Endpoint) => boolean) | undefined;
}

/** What a call sends, where it may send it, and how it may repeat it. */
export interface Plan extends Limits, Route {
  request: Request;
  isWrite?: boolean;
  /** Whether the call continues while the client's `close` waits for the releases of locks. */
  outlivesClose?: boolean | undefined;
  /** The time for which the server may wait on purpose. */
  waitMs?: number | undefined;
  /** The counter of the call's kind. Without one, the call neither counts nor hedges early after quick calls. */
  quickCalls?: QuickCalls | undefined;
  /**
   * Examines a response before the general rules. It returns true to end the call with the response, a list of
   * transient failures to retry, or undefined to leave it to the general rules. An empty list retries a malformed one.
   */
  examine?: ((response: Response) => true | Result[] | undefined) | undefined;
  /** Set for a call that is never hedged. */
  unhedged?: {
    /** When a transient failure is retried. `if-not-applied` requires that no attempt can have taken effect. */
    retries: "always" | "if-not-applied" | "never";
    /** Returns the endpoint that responds to a probe. */
    probe?: (allows: Route["allows"]) => Promise<Endpoint>;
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
  const { tokenFunction } = shared.connections;
  const { isAnonymous, token } = plan.request;
  if (!tokenFunction || isAnonymous || token !== undefined) return new Call(shared, plan).reply;

  // All attempts have the same token, because the cluster knows an idempotency key only for one user.
  return requestToken(tokenFunction, plan).then((token) => {
    return new Call(shared, { ...plan, request: { ...plan.request, token } }).reply;
  });
}

/** Returns the silence after which a call with these limits hedges. */
export function hedgeDelayOf({ connections }: Shared, { timeoutMs }: Limits): number {
  return Math.min(connections.hedgeDelayMs, Math.max(EARLY_HEDGE_MIN_MS, timeoutMs / 3));
}

/** A state machine. Each event updates the state, and `#advance` then decides what happens next. */
export class Call {
  readonly reply: Promise<Reply>;
  hasEnded = false;
  readonly #hedgeDelayMs: number;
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

  /** Whether an attempt was abandoned while it was waiting for a connection. */
  #wasQueued = false;

  #timer: SilenceTimer | undefined;
  readonly #wake = () => this.#advance();
  readonly #closed: AbortSignal;
  readonly #unsubscribeFromSignal: () => void;
  readonly #unsubscribeFromClose: () => void;
  #resolve!: (reply: Reply) => void;
  #reject!: (error: unknown) => void;

  constructor(private readonly shared: Shared, private readonly plan: Plan) {
    this.reply = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
    this.#hedgeDelayMs = hedgeDelayOf(shared, plan);
    this.#unsubscribeFromSignal = onAbort(plan.signal, this.#wake);
    this.#closed = plan.outlivesClose ? shared.connections.closed : shared.connections.closing;
    this.#unsubscribeFromClose = onAbort(this.#closed, this.#wake);

    shared.budget.callStarted();
    this.#retryAt = this.#startedAt;
    this.#advance();
  }

  /** Reports what the call would fail with if it ended now: its latest refusal, or else an error. */
  reportFailure(outcome: Outcome | undefined, resolve: (reply: Reply) => void, reject: (error: Error) => void): void {
    if (this.#refusal) return resolve({ response: this.#refusal, outcome });

    const lookupError = this.plan.services.find(({ host }) => host.error)?.host.error;
    const details = { outcome, cause: this.#networkError?.cause ?? lookupError };
    const latest = this.#networkError ?? lookupError;
    let reason = latest ? `; the latest error was from ${latest.message}` : "";
    if (this.#wasQueued) reason += `; all ${this.shared.connections.limit} connections were busy (maxConnections)`;

    const elapsedMs = Math.round(performance.now() - this.#startedAt);
    const wasSent = this.#wasSent || this.#inFlight.some(({ isSent }) => isSent);
    if (wasSent) reject(new TimeoutError(`no response after ${elapsedMs} ms${reason}`, details));
    else reject(new ConnectionError(`could not connect to any endpoint in ${elapsedMs} ms${reason}`, details));
  }

  /** Ends a call whose result is no longer needed. */
  cancel(): void {
    if (!this.hasEnded) this.#abort(new AbortError("the call was cancelled"));
  }

  #advance(): void {
    if (this.hasEnded) return;
    this.#stopWaiting();
    const { signal, unhedged } = this.plan;
    const now = performance.now();

    if (signal?.aborted) return this.#abort(aborted(signal));
    if (this.#closed.aborted) return this.#abort(new AbortError("the client is closed"));
    if (now >= this.#deadline()) return this.#fail();

    if (this.#stopAt !== undefined) {
      for (const attempt of this.#inFlight) if (attempt.isQueued) this.#abandon(attempt);
      return this.#failAt(this.#inFlight.length > 0 ? this.#stopAt : now, now);
    }
    if (this.#retryAt !== undefined) return this.#retry(this.#retryAt, now);
    // Without an attempt or a retry, the call is waiting for its probe, which has the same deadline.
    if (this.#inFlight.length === 0) return;

    let silentSince = -Infinity;
    for (const attempt of this.#inFlight) {
      if (attempt.isQueued) return this.#waitInQueue(attempt, now);
      silentSince = Math.max(silentSince, attempt.silentSince);
    }

    if (unhedged) return this.#failAt(silentSince + (unhedged.silenceMaxMs ?? Infinity), now);
    const hedgeAt = silentSince + this.#nextHedgeDelayMs();
    if (now < hedgeAt) return this.#wakeAt(hedgeAt, now);
    this.#hedge(now);
  }

  #nextHedgeDelayMs(): number {
    const { quickCalls } = this.plan;
    return quickCalls && this.#hedges === 0 ? quickCalls.firstHedgeDelayMs(this.#hedgeDelayMs) : this.#hedgeDelayMs;
  }

  /** Sends the first attempt or a retry, or waits until that is allowed. */
  #retry(backoffEnd: number, now: number): void {
    const [endpoint] = this.#candidates(now);
    if (!endpoint) return this.#waitForEndpoint(now);

    const isRepeat = this.#visitsTo(endpoint).count > 0;
    if (isRepeat && now < backoffEnd) {
      const isHopeless = this.#inFlight.length === 0 && backoffEnd >= this.plan.deadline && !this.#awaitsAddresses();
      return isHopeless ? this.#fail() : this.#wakeAfterLookup(backoffEnd, now);
    }

    const probe = this.plan.unhedged?.probe;
    const dialAt = probe ? now : this.#dialAllowedAt(endpoint, now);
    if (now < dialAt) return this.#wakeAfterLookup(dialAt, now);

    if (isRepeat) this.#backoffs++;
    this.#retryAt = undefined;
    if (!probe) return this.#send(endpoint);

    // A probe without a restriction can be shared with other calls.
    const allows = (other: Endpoint) => this.#isAllowed(other, performance.now());
    const isRestricted = [...this.#visits.keys()].some((other) => !allows(other));
    probe(isRestricted ? allows : undefined).then(
      (responsive) => this.#send(responsive),
      (error) => (this.#attempts > 0 && !(error instanceof AbortError) ? this.#fail() : this.#throw(error)),
    );
  }

  #hedge(now: number): void {
    const [endpoint] = this.#candidates(now);
    if (!endpoint) return this.#waitForEndpoint(now);

    const dialAt = this.#dialAllowedAt(endpoint, now);
    if (now < dialAt) return this.#wakeAfterLookup(dialAt, now);

    const { budget } = this.shared;
    if (!budget.tryHedge()) {
      const isUrgent = now >= this.#startedAt + this.plan.timeoutMs / 2;
      if (!isUrgent || !budget.tryOverdraft(now)) return this.#wakeAt(now + BUDGET_POLL_MS, now);
      this.#hasOverdraft = true;
    }

    this.#hedges++;
    this.#send(endpoint, "hedge");
  }

  /** Leaves the attempt in its queue, unless its endpoint has failed and there is a better one. */
  #waitInQueue(attempt: Attempt, now: number): void {
    const { endpoint } = attempt;
    const { unhedged } = this.plan;
    const isUsable = endpoint.isTrusted && !endpoint.pool.isRetired;
    if (isUsable && !endpoint.isAvoided(now)) return this.#wakeAt(endpoint.avoidedFrom, now);

    // A call that is tied to its endpoint fails, so that its caller can choose another.
    if (unhedged?.retries === "never") return this.#fail();
    const better = this.#candidates(now).find((other) => !isUsable || !other.isAvoided(now));
    if (isUsable && !better) return this.#wakeAt(Infinity, now);

    const dialAt = better && !unhedged ? this.#dialAllowedAt(better, now) : now;
    if (now < dialAt) return this.#wakeAfterLookup(dialAt, now);

    // The attempt has sent nothing, so it counts neither for the hook nor for the choice of an endpoint.
    attempt.cancel();
    this.#remove(attempt);
    this.#visitsTo(endpoint).count--;
    this.#attempts--;

    if (better && !unhedged) return this.#send(better, attempt.kind);
    this.#retryAt = now;
    this.#advance();
  }

  /** Waits until a requested wait has ended or a lookup has found an address. Fails if that would be too late. */
  #waitForEndpoint(now: number): void {
    let next = Infinity;
    for (const endpoint of this.#endpoints()) {
      const { isRejected, notBefore } = this.#visitsTo(endpoint);
      if (endpoint.isTrusted && !isRejected) next = Math.min(next, notBefore);
    }
    for (const { host, clusterId } of this.plan.services) {
      const needsLookup = host.addresses.length === 0 && clusterId === undefined && !host.lookup;
      if (needsLookup) next = Math.min(next, host.nextLookupAt);
    }
    next = Math.max(next, this.#notBefore);

    const mayFindAddress = this.#notBefore < this.plan.deadline && this.#awaitsAddresses();
    if (this.#inFlight.length === 0 && next >= this.plan.deadline && !mayFindAddress) this.#fail();
    else this.#wakeAfterLookup(next, now);
  }

  /** Returns whether a lookup is in flight for a given name that has no address yet. */
  #awaitsAddresses(): boolean {
    return this.plan.services.some(({ host, clusterId }) => {
      return host.lookup !== undefined && host.addresses.length === 0 && clusterId === undefined;
    });
  }

  /** Returns when an attempt may start at the endpoint. A dial to a stale address first waits for a new lookup. */
  #dialAllowedAt({ pool, service: { host } }: Endpoint, now: number): number {
    if (pool.hasIdle || !host.isStale(now)) return now;
    host.refresh(now);

    const wouldQueue = pool.isFull && !this.plan.request.isExempt;
    return host.lookup && !wouldQueue ? host.lookupStartedAt + this.#hedgeDelayMs : now;
  }

  /** Starts the lookups and probes that are due, and returns the endpoints that may get an attempt, the best first. */
  #candidates(now: number): Endpoint[] {
    checkHealth(this.shared.connections, this.plan.services, now);
    if (now < this.#notBefore) return [];

    const { preferred } = this.plan;
    const allowed = this.#endpoints().filter((endpoint) => this.#isAllowed(endpoint, now));
    return allowed.sort(
      (a, b) =>
        this.#inFlightTo(a) - this.#inFlightTo(b) ||
        Number(a.isAvoided(now)) - Number(b.isAvoided(now)) ||
        this.#inFlightToName(a) - this.#inFlightToName(b) ||
        (this.#visits.get(a)?.count ?? 0) - (this.#visits.get(b)?.count ?? 0) ||
        Number(b === preferred) - Number(a === preferred),
    );
  }

  #endpoints(): Endpoint[] {
    const { services, allows } = this.plan;
    const endpoints: Endpoint[] = [];
    for (const service of services) {
      for (const endpoint of service.endpoints) if (!allows || allows(endpoint)) endpoints.push(endpoint);
    }
    return endpoints;
  }

  #isAllowed(endpoint: Endpoint, now: number): boolean {
    const visits = this.#visits.get(endpoint);
    return endpoint.isTrusted && (!visits || (!visits.isRejected && now >= visits.notBefore));
  }

  #inFlightTo(endpoint: Endpoint): number {
    let count = 0;
    for (const attempt of this.#inFlight) if (attempt.endpoint === endpoint) count++;
    return count;
  }

  /** Counts the attempts to the endpoint's name and port, because two addresses of one name may be the same node. */
  #inFlightToName({ service: { url } }: Endpoint): number {
    let count = 0;
    for (const { endpoint } of this.#inFlight) if (endpoint.service.url.authority === url.authority) count++;
    return count;
  }

  #visitsTo(endpoint: Endpoint): Visits {
    let visits = this.#visits.get(endpoint);
    if (!visits) this.#visits.set(endpoint, (visits = { count: 0, notBefore: 0, isRejected: false }));
    return visits;
  }

  #send(endpoint: Endpoint, kind: AttemptReport["kind"] = this.#attempts === 0 ? "first" : "retry"): void {
    if (this.hasEnded) return;
    const oldestHedge = this.#inFlight[1];
    if (oldestHedge && this.#inFlight.length >= IN_FLIGHT_MAX) this.#abandon(oldestHedge);

    const attempt = new Attempt(this.shared.connections, endpoint, this.plan.request, this.plan.waitMs, this.#wake);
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
    this.#networkError = new Error(`${attempt.endpoint.label}: ${error.message || error.name}`, { cause: error });
    this.#visitsTo(attempt.endpoint).isRejected = attempt.isCertificateRejected;
    attempt.endpoint.disconnected();
    this.#scheduleRetry([], attempt.endpoint);
  }

  #onResponse(attempt: Attempt, response: Response): void {
    const hasOvertaken = this.#inFlight[0] !== attempt;
    this.#remove(attempt);
    this.#wasSent = true;

    // A discovered address, which has a `clusterId`, responds with 421 if it belongs to another cluster. Such a
    // response must not set the clock.
    const { endpoint, status } = response;
    const isForeign = status === 421 && endpoint.service.clusterId !== undefined;
    const mayRetry = isForeign || isTransient(status, problemType(response));
    if (isForeign) endpoint.disconnected();
    else this.shared.clock.observe(response);

    if (mayRetry && status >= 500) endpoint.avoid();
    else if (!mayRetry) endpoint.restore(performance.now());

    const verdict = isForeign ? undefined : this.plan.examine?.(response);
    this.#report(attempt, Array.isArray(verdict) && verdict.length === 0 ? "failed" : status);
    if (Array.isArray(verdict)) return this.#scheduleRetry(verdict, endpoint);

    const isSettled = verdict || isSuccess(response) || isStored(response);
    if (attempt.kind === "first" && (isSettled || !mayRetry)) this.plan.quickCalls?.record(response.durationMs);
    if (isSettled) return this.#succeed(response, hasOvertaken);

    // The first refusal that is not transient is the call's error, whatever the other attempts report.
    this.#mayBeApplied ||= outcomeOf(response) === "unknown";
    if (this.#stopAt === undefined) this.#refusal = response;
    if (mayRetry) return this.#scheduleRetry([response], endpoint);

    // Another attempt of a write may still get the response that the cluster has stored under the idempotency key. That
    // response would be the call's result, so a write waits briefly for it.
    this.#stopAt ??= performance.now() + (this.plan.isWrite ? this.#hedgeDelayMs : 0);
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
    this.#remove(attempt);
    this.#wasQueued ||= attempt.isQueued;
    this.#wasSent ||= attempt.isSent;
    this.#mayBeApplied ||= attempt.isSent;
  }

  #remove(attempt: Attempt): void {
    this.#inFlight = this.#inFlight.filter((other) => other !== attempt);
  }

  #report(attempt: Attempt, result: AttemptReport["result"]): void {
    const { onAttempt } = this.shared;
    if (!onAttempt || this.plan.request.isBackground) return;

    // The hook runs in a microtask, so that it cannot throw into this call, or abort it in the middle of a step.
    Promise.resolve(attempt.report(result)).then(onAttempt).catch(ignore);
  }

  /** A watch that a node has accepted gets time for its first event, or a short call could never open an idle one. */
  #deadline(): number {
    const { deadline, request: { progressMs } } = this.plan;
    const isOpening = progressMs !== undefined && this.#inFlight.some(({ isStreaming }) => isStreaming);
    return isOpening ? deadline + progressMs : deadline;
  }

  #wakeAt(time: number, now: number): void {
    // Leaving the queue, or the first bytes of a response, can move an attempt's `silentSince` from the future to the
    // present. While attempts are in flight, the state is therefore checked once in each hedge delay.
    const latest = this.#inFlight.length > 0 ? now + this.#nextHedgeDelayMs() : Infinity;
    this.#timer = new SilenceTimer(Math.min(time, latest, this.#deadline()), this.#wake);
    if (this.plan.request.isBackground) this.#timer.unref();
  }

  /** Wakes the call at this time, or earlier if a lookup ends. */
  #wakeAfterLookup(time: number, now: number): void {
    this.shared.connections.resolver.waiters.add(this.#wake);
    this.#wakeAt(time, now);
  }

  #stopWaiting(): void {
    this.#timer?.cancel();
    this.shared.connections.resolver.waiters.delete(this.#wake);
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
    this.#resolve({ response, outcome: isSettledRefusal ? outcomeOf(response) : outcome });
  }

  #fail(): void {
    this.reportFailure(this.#end(), this.#resolve, this.#reject);
  }

  #abort(error: AbortError): void {
    // By the documented rule, an aborted write is `unknown` even if nothing was sent.
    this.#mayBeApplied = true;
    this.#throw(error);
  }

  #throw(error: unknown): void {
    const outcome = this.#end();
    if (error instanceof QuorateError) error.outcome = outcome;
    this.#reject(error);
  }

  /** Cancels everything that is left. Returns the outcome of all attempts of a write. */
  #end(): Outcome | undefined {
    if (!this.hasEnded) this.shared.budget.callEnded();
    this.hasEnded = true;
    this.#stopWaiting();
    this.#unsubscribeFromSignal();
    this.#unsubscribeFromClose();
    for (const attempt of this.#inFlight) this.#abandon(attempt);

    if (!this.plan.isWrite) return undefined;
    return this.#mayBeApplied ? "unknown" : "not_applied";
  }
}
