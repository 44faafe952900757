// What a response means. The results of a batch have the same form as a response, so the rules apply to both.

import type { IncomingHttpHeaders } from "node:http";
import { type Outcome, ProblemError } from "../errors.js";
import type { Endpoint } from "./endpoint.js";
import type { EventStream } from "./events.js";

/** A JSON object from the server, with the fields that the OpenAPI description lists. */
export type Body = Record<string, any>;

/** A response, or the result of one operation. `body` is empty unless it is a JSON object. */
export interface Result {
  status: number;
  body: Body;
  headers?: IncomingHttpHeaders;
}

export interface Response extends Result {
  headers: IncomingHttpHeaders;
  endpoint: Endpoint;
  /** When the request was started, in milliseconds of `performance.now()`. */
  sentAt: number;
  /** The same moment, in milliseconds of `Date.now()`. */
  sentAtWall: number;
  durationMs: number;
  /** The node's reading of the cluster's replicated clock, if the response has one. */
  clusterTimeMs: number | undefined;
  /** The open stream of a watch. */
  events: EventStream | undefined;
}

const PROBLEM_PREFIX = "/problems/";

export function isSuccess({ status }: Result): boolean {
  return status >= 200 && status < 300;
}

/** Returns the results of a batch of `count` operations, or undefined if the response is a refusal or malformed. */
export function resultsOf(response: Result, count: number): Result[] | undefined {
  const { results } = response.body;
  if (!isSuccess(response) || !Array.isArray(results) || results.length !== count) return undefined;
  if (!results.every((body) => typeof body?.status === "number")) return undefined;
  return results.map((body) => ({ status: body.status, body }));
}

/** Returns whether the cluster has stored this result under the idempotency key, so that every attempt gets it. */
export function isStored({ headers, body }: Result): boolean {
  return headers ? headers["x-quorate-stored"] === "true" : body.stored === true;
}

export function problemType({ body: { type } }: Result): string | undefined {
  return typeof type === "string" && type.startsWith(PROBLEM_PREFIX) ? type.slice(PROBLEM_PREFIX.length) : undefined;
}

/** Returns whether a write has arrived after its validity had ended. */
export function isExpired(result: Result): boolean {
  return problemType(result) === "request-expired";
}

/** Returns the outcome of the one attempt that got this refusal. */
export function outcomeOf(result: Result): Outcome {
  // A proxy may have sent an earlier copy of the attempt, which the cluster has executed and forgotten.
  if (isExpired(result)) return "unknown";

  const { outcome } = result.body;
  if (problemType(result) && (outcome === "not_applied" || outcome === "unknown")) return outcome;
  return result.status >= 300 && result.status < 500 ? "not_applied" : "unknown";
}

export function retryAfterMs({ headers, body }: Result): number | undefined {
  if (typeof body.retry_after_ms === "number") return body.retry_after_ms;

  const value = headers?.["retry-after"];
  if (value === undefined) return undefined;
  if (/^\d+$/.test(value)) return Number(value) * 1000;

  // The response's own date makes the result independent of this host's clock.
  const delayMs = Date.parse(value) - (Date.parse(headers?.date ?? "") || Date.now());
  return Number.isNaN(delayMs) ? undefined : Math.max(0, delayMs);
}

/**
 * Converts a refusal to an error. It quotes the body only if that is a problem document of Quorate, because the error
 * page of a proxy could repeat the token.
 */
export function problemError(result: Result, outcome: Outcome | undefined): ProblemError {
  const { status, body } = result;
  const type = problemType(result);
  const message = type ? `${type}: ${body.detail}` : `the endpoint responded with the HTTP status ${status}`;
  const currentVersion = type && body.current_version != null ? BigInt(body.current_version) : undefined;
  return new ProblemError(message, { type, status, outcome, currentVersion, retryAfterMs: retryAfterMs(result) });
}

/** Returns whether the error is a refusal of this type, after which no attempt can be applied. */
export function isRefusal(error: unknown, type: string): boolean {
  return error instanceof ProblemError && error.type === type && error.outcome !== "unknown";
}
