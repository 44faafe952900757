/**
 * What is known about a write that has failed.
 *
 * - `not_applied`: the write has not happened, and never will.
 * - `unknown`: the write may have happened, or may still happen, at most once.
 */
export type Outcome = "not_applied" | "unknown";

/** The name of a problem type of the HTTP API, without `/problems/`. Later servers may add others. */
export type ProblemType =
  | "bad-request" | "bad-key" | "unauthenticated" | "forbidden" | "miss" | "unknown-namespace" | "unknown-node"
  | "unknown-group" | "unknown-operation" | "not-found" | "conflict" | "operation-running" | "would-lose-quorum"
  | "request-expired" | "version-mismatch" | "stale-fence" | "too-large" | "misdirected" | "invalid-value"
  | "not-a-number" | "locked" | "queue-full" | "rate-limited" | "internal" | "origin-failed" | "no-leader"
  | "not-ready" | "moving" | "timeout" | "quota-exceeded" | "disk-full" | (string & {});

const TRANSIENT_STATUSES = [408, 429, 500, 502, 503, 504];

/**
 * Returns whether a refusal is retried. `origin-failed` is not, although its status is 502: it reports that the node
 * could not fetch the key from the namespace's origin server.
 */
export function isTransient(status: number, type: string | undefined): boolean {
  return TRANSIENT_STATUSES.includes(status) && type !== "origin-failed";
}

/** The base class of this package's errors. An invalid argument is a `TypeError` instead, and nothing is sent. */
export class QuorateError extends Error {
  override name = "QuorateError";
  /** Whether a write over HTTP has happened. It is undefined for a read, and in the errors about waits and locks. */
  outcome: Outcome | undefined;

  constructor(message: string, options: { cause?: unknown; outcome?: Outcome | undefined } = {}) {
    super(message, options.cause === undefined ? undefined : { cause: options.cause });
    this.outcome = options.outcome;
  }
}

/** A node or a proxy has refused the call. Test `type`, and never the message. */
export class ProblemError extends QuorateError {
  override name = "ProblemError";
  /** The problem type. It is undefined if the response had none, as with the error page of a proxy. */
  readonly type: ProblemType | undefined;
  /** The HTTP status of the response, or of the operation in a batch or a transaction. */
  readonly status: number;
  /** For `version-mismatch`: the version that the key has, if it exists. */
  readonly currentVersion: bigint | undefined;
  /** How long the server wants the client to wait before another call, in milliseconds. */
  readonly retryAfterMs: number | undefined;

  constructor(
    message: string,
    fields: Pick<ProblemError, "status"> &
      Partial<Pick<ProblemError, "type" | "currentVersion" | "retryAfterMs" | "outcome">>,
  ) {
    super(message, fields);
    this.type = fields.type;
    this.status = fields.status;
    this.currentVersion = fields.currentVersion;
    this.retryAfterMs = fields.retryAfterMs;
  }
}

/**
 * The cache is unreachable, or cannot serve requests for now. `error instanceof CacheUnavailable` is the test for an
 * outage. It is also true for a `ProblemError` that the client has retried in vain, such as `no-leader`.
 *
 * Loads, locks and the methods of `Cache` throw this class itself, and its `cause` is the error of the request.
 */
export class CacheUnavailable extends QuorateError {
  override name = "CacheUnavailable";

  /** A transient refusal belongs to two classes, but can extend only one of them. */
  static override [Symbol.hasInstance](error: unknown): boolean {
    if (this === CacheUnavailable && error instanceof ProblemError) return isTransient(error.status, error.type);
    return super[Symbol.hasInstance](error);
  }
}

/** The cache lacks the memory or the disk space for a request of a load or a lock. It still serves reads. */
export class CacheFull extends CacheUnavailable {}

/** No endpoint could be reached, or every certificate was rejected. `cause` is the latest error of the network. */
export class ConnectionError extends CacheUnavailable {
  override name = "ConnectionError";
}

/**
 * A request was sent, but no response arrived before the call's deadline, or the cluster operation that the call
 * waits for was still running then. A write may still happen: see `outcome`.
 */
export class TimeoutError extends CacheUnavailable {
  override name = "TimeoutError";
}

/** The call's `signal` was aborted, and `cause` is its reason, or the client was closed. */
export class AbortError extends QuorateError {
  override name = "AbortError";
}

/** A `Cache` cannot read a stored value, which is left unchanged, or a watch cannot read an event. See `cause`. */
export class DecodeError extends QuorateError {
  override name = "DecodeError";
}

/** Another caller was still loading the key after `waitMs`. */
export class WaitTimeout extends QuorateError {
  override name = "WaitTimeout";
}

/** Another owner still had the lock after `waitMs`. */
export class LockTimeout extends QuorateError {
  override name = "LockTimeout";
}

/** The lock has expired or has a new owner. */
export class LockLost extends QuorateError {
  override name = "LockLost";
}

export function ignore(): void {}

export function ignoreUnavailable(error: unknown): undefined {
  if (!(error instanceof CacheUnavailable)) throw error;
}

export function unavailable(cause: Error): CacheUnavailable {
  const outcome = cause instanceof QuorateError ? cause.outcome : undefined;
  return new CacheUnavailable(`the cache is unavailable: ${cause.message || cause.name}`, { cause, outcome });
}

export function full(cause: Error): CacheFull {
  const outcome = cause instanceof QuorateError ? cause.outcome : undefined;
  return new CacheFull(`the cache is full: ${cause.message}`, { cause, outcome });
}
