import { randomBytes } from "node:crypto";
import { AbortError, QuorateError } from "../errors.js";
import { stringifyJson } from "../json.js";
import { abortSignal, callable, flag, integer, record, text } from "../options.js";
import { HedgeBudget } from "./budget.js";
import { execute, type Limits, type Plan, type Reply, type Shared } from "./call.js";
import { ClusterClock } from "./clock.js";
import { Connections, type Request } from "./connections.js";
import { Discovery } from "./discovery.js";
import { Endpoint } from "./endpoint.js";
import { type Body, isSuccess, problemError, type Response } from "./response.js";
import { secureContext } from "./tls.js";
import type { CallOptions, ClientOptions } from "./types.js";
import { keyLocation, percentEncode } from "./values.js";

/** The cluster refuses a write whose validity (the time for which it may be executed) exceeds ten minutes. */
const WRITE_TIMEOUT_MAX_MS = 9 * 60_000;
/** A write stays valid for this long after the deadline of its call. */
const VALIDITY_MARGIN_MS = 2000;
const SERVER_TIMEOUT_MAX_MS = 60_000;
/** The share of a call's timeout that a node gets, so that it reports a failure before the deadline. */
const SERVER_TIMEOUT_SHARE = 0.8;
/** The node's share of the timeout of a call that is never hedged. The rest leaves time to try a second node. */
export const UNHEDGED_TIMEOUT_SHARE = 0.5;

/** A probe finds a node that responds, and learns the cluster time, which is the cluster's replicated clock. */
const PROBE: Request = { method: "GET", path: "/readyz", isAnonymous: true };

/** The request of a call, before it is encoded. */
export interface Message extends Omit<Request, "body">, Pick<Plan, "waitMs" | "examine"> {
  query?: Record<string, string | undefined>;
  body?: Body | undefined;
  /** The key whose replicas discovery prefers. */
  key?: Buffer | undefined;
  /** The share of the call's timeout that the node gets. */
  timeoutShare?: number;
}

/** Returns the body of a success, and throws a refusal. */
export function bodyOf({ response, outcome }: Reply): Body {
  if (!isSuccess(response)) throw problemError(response, outcome);
  return response.body;
}

/**
 * Turns the client's messages into calls, with the repetitions that are safe for each kind. Reads and writes with an
 * idempotency key are hedged: if a node is silent, another attempt is sent without waiting for a failure. The other
 * calls have only one attempt at a time.
 */
export class Dispatcher {
  readonly namespace: string;
  readonly #timeoutMs: number;
  readonly #given: Endpoint[];
  readonly #shared: Shared;
  readonly #discovery: Discovery | undefined;

  constructor(options: ClientOptions) {
    const { endpoints = "127.0.0.1:7070", namespace = "default", timeoutMs = 5000, hedgeDelayMs = 300 } = options;
    this.namespace = text("namespace", namespace);
    this.#timeoutMs = integer("timeoutMs", timeoutMs, 1);
    if (options.onAttempt !== undefined) callable("onAttempt", options.onAttempt);

    const urls = typeof endpoints === "string" ? [endpoints] : endpoints;
    if (!Array.isArray(urls) || urls.length === 0 || urls.some((url) => typeof url !== "string")) {
      throw new TypeError("invalid endpoints: expected a string, or an array of at least one string");
    }
    const requiresTls = options.ca !== undefined || options.cert !== undefined;
    this.#given = urls.map((url) => new Endpoint(url, { requiresTls }));

    // Loading the CAs now keeps that time out of the first call.
    const context = secureContext(options);
    if (this.#given.some(({ isTls }) => isTls)) context();

    this.#shared = {
      connections: new Connections(options.token, context),
      budget: new HedgeBudget(integer("hedgeDelayMs", hedgeDelayMs, 1)),
      clock: new ClusterClock(),
      hedgeDelayMs,
      onAttempt: options.onAttempt,
    };
    if (flag("discovery", options.discovery ?? false)) {
      this.#discovery = new Discovery(this.#shared, this.#given, timeoutMs);
    }
  }

  /**
   * Validates a call's options, and computes its deadline from now. `known` are the names that `options` may have
   * besides those of every call.
   */
  limits(options: CallOptions = {}, known: string[] = [], defaultTimeoutMs = this.#timeoutMs): Limits {
    const { signal, timeoutMs = defaultTimeoutMs } = record(options, [...known, "signal", "timeoutMs"]);
    const deadline = performance.now() + integer("timeoutMs", timeoutMs, 1);
    return { deadline, timeoutMs, signal: abortSignal(signal) };
  }

  /** Returns the path of a route that has the namespace after its name. */
  path(route: "kv" | "locks" | "watch"): string {
    return `/v1/${route}/${percentEncode(this.namespace)}`;
  }

  /** Returns a request for one key. */
  forKey(method: Request["method"], key: Buffer, extraHeaders?: Record<string, string>): Message {
    const { segment, headers } = keyLocation(key);
    return { method, key, path: `${this.path("kv")}/${segment}`, headers: { ...headers, ...extraHeaders } };
  }

  /**
   * Sends a hedged call without an idempotency key: a read, or a request with a fill token, which identifies the
   * exclusive right to load a missing key. The write with that token succeeds only once, so it is safe to repeat.
   */
  read(message: Message, limits: Limits): Promise<Reply> {
    return execute(this.#shared, this.#plan(message, limits));
  }

  /**
   * Sends a hedged call that the cluster executes at most once. The call states the cluster time until which it is
   * valid, so that the cluster can refuse later attempts and forget its idempotency key.
   */
  async write(message: Message, limits: Limits): Promise<Reply> {
    const timeoutMs = Math.min(limits.timeoutMs, WRITE_TIMEOUT_MAX_MS);
    const deadline = limits.deadline - (limits.timeoutMs - timeoutMs) + (message.waitMs ?? 0);
    const plan = { ...this.#plan(message, { ...limits, timeoutMs, deadline }), isWrite: true };

    const clusterDeadline = this.#shared.clock.at(deadline) ?? (await this.#learnClusterTime(plan));
    const headers = {
      ...plan.request.headers,
      "Idempotency-Key": randomBytes(16).toString("hex"),
      "X-Quorate-Valid-Until-Ms": `${clusterDeadline + VALIDITY_MARGIN_MS}`,
    };
    return execute(this.#shared, { ...plan, request: { ...plan.request, headers } });
  }

  /** Sends a write that has no idempotency key to a node that has just responded to a probe. */
  writeUnhedged(message: Message, limits: Limits, retries: "always" | "if-not-applied"): Promise<Reply> {
    const probe = async (endpoints: Endpoint[]) => (await this.probe(limits, endpoints)).endpoint;
    return execute(this.#shared, { ...this.#plan(message, limits), isWrite: true, unhedged: { retries, probe } });
  }

  /** Sends one attempt to one endpoint. */
  readOnce(message: Message, limits: Limits, endpoint: Endpoint, silenceMaxMs: number): Promise<Reply> {
    const plan = { ...this.#plan(message, limits), endpoints: [endpoint] };
    return execute(this.#shared, { ...plan, unhedged: { retries: "never", silenceMaxMs } });
  }

  /** Returns the first response of `/readyz` that has the cluster time, whatever its status. */
  async probe({ deadline, timeoutMs, signal }: Limits, endpoints = this.#endpointsFor(undefined)): Promise<Response> {
    const examine = (response: Response) => {
      if (response.clusterTimeMs !== undefined) return true;
      // The empty list retries a success that lacks the time. A refusal is left to the general rules.
      return isSuccess(response) ? [] : undefined;
    };

    const plan = { request: PROBE, endpoints, examine, deadline, timeoutMs, signal };
    const { response } = await execute(this.#shared, plan);
    if (response.clusterTimeMs === undefined) throw problemError(response, undefined);
    return response;
  }

  close(): void {
    this.#shared.connections.close();
  }

  /** Probes, and returns the cluster time of the write's deadline. */
  async #learnClusterTime(plan: Plan): Promise<number> {
    try {
      const { clusterTimeMs = 0, sentAt } = await this.probe(plan, plan.endpoints);
      return Math.ceil(clusterTimeMs + plan.deadline - sentAt);
    } catch (error) {
      if (error instanceof QuorateError) error.outcome = error instanceof AbortError ? "unknown" : "not_applied";
      throw error;
    }
  }

  #plan(message: Message, limits: Limits): Plan {
    const { query, body, key, waitMs, examine, timeoutShare = SERVER_TIMEOUT_SHARE, ...request } = message;

    const serverTimeoutMs = Math.min(SERVER_TIMEOUT_MAX_MS, Math.ceil(limits.timeoutMs * timeoutShare));
    let path = `${request.path}?timeout=${serverTimeoutMs}ms`;
    for (const [name, value] of Object.entries({ ...query, wait: waitMs ? `${waitMs}ms` : undefined })) {
      if (value !== undefined) path += `&${name}=${percentEncode(value)}`;
    }

    const encoded = { ...request, path, body: body && Buffer.from(stringifyJson(body)) };
    return { ...limits, request: encoded, endpoints: this.#endpointsFor(key), waitMs, examine };
  }

  #endpointsFor(key: Buffer | undefined): Endpoint[] {
    return this.#discovery?.endpointsFor(key) ?? this.#given;
  }
}
