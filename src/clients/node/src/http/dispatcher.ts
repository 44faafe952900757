import { AbortError, ignore, QuorateError } from "../errors.js";
import { stringifyJson } from "../json.js";
import { abortSignal, callable, flag, integer, record, text } from "../options.js";
import { throwIfAborted } from "../waiting.js";
import { HedgeBudget } from "./budget.js";
import { Call, execute, type Limits, type Plan, type Reply, type Route, type Shared } from "./call.js";
import { ClusterClock } from "./clock.js";
import { Connections, type Request } from "./connections.js";
import { Discovery } from "./discovery.js";
import type { Endpoint } from "./endpoint.js";
import { idempotencyKey } from "./idempotency.js";
import { SharedProbe } from "./probe.js";
import { QuickCalls } from "./quick-calls.js";
import { type Body, isSuccess, problemError, type Response, type Result } from "./response.js";
import { Service } from "./service.js";
import { secureContext } from "./tls.js";
import type { TokenFunction } from "./token.js";
import type { CallOptions, ClientOptions } from "./types.js";
import { EndpointUrl } from "./url.js";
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
/** How long `close` waits for the pending releases of locks. */
const CLOSE_WAIT_MAX_MS = 1000;

const CALL_OPTIONS = ["signal", "timeoutMs"];

/** The request of a call, before it is encoded. */
export interface Message
  extends Omit<Request, "body" | "isAnonymous" | "isBackground">,
    Pick<Plan, "waitMs" | "examine" | "outlivesClose"> {
  query?: Record<string, string | undefined>;
  /** An object, or its JSON text. */
  body?: Body | string | undefined;
  /** The key whose replicas discovery prefers. */
  key?: string | Buffer | undefined;
  /** The order of preference, if it has already been chosen for the key. */
  services?: readonly Service[] | undefined;
  /** The share of the call's timeout that the node gets. */
  timeoutShare?: number;
}

/** Returns the body of a success, and throws a refusal. */
export function bodyOf({ response, outcome }: { response: Result; outcome: Reply["outcome"] }): Body {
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
  readonly #given: Service[];
  readonly #shared: Shared;
  readonly #discovery: Discovery | undefined;
  /** Reads and writes count separately, because only writes wait for the disks. Unset if the hedge delay is fixed. */
  readonly #quickCalls: Record<"read" | "write", QuickCalls> | undefined;
  readonly #pendingReleases = new Set<Promise<unknown>>();
  #latestProbe: SharedProbe | undefined;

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
    const given = urls.map((url) => new EndpointUrl(url, { requiresTls }));

    // Loading the CAs now keeps that time out of the first call.
    const context = secureContext(options);
    if (given.some(({ isTls }) => isTls)) context();

    const connections = new Connections({
      token: options.token,
      secureContext: context,
      limit: integer("maxConnections", options.maxConnections ?? 64, 1),
      hedgeDelayMs: integer("hedgeDelayMs", hedgeDelayMs, 1),
    });
    const budget = new HedgeBudget(hedgeDelayMs);
    this.#shared = { connections, budget, clock: new ClusterClock(), onAttempt: options.onAttempt };
    if (options.hedgeDelayMs === undefined) this.#quickCalls = { read: new QuickCalls(), write: new QuickCalls() };
    this.#given = given.map((url) => new Service(url, connections));
    if (flag("discovery", options.discovery ?? false)) {
      this.#discovery = new Discovery(this.#shared, this.#given, timeoutMs);
    }
  }

  /**
   * Validates a call's options, and computes its deadline from now. `known` are the names that `options` may have
   * besides those of every call.
   */
  limits(options?: CallOptions, known: string[] = [], defaultTimeoutMs = this.#timeoutMs): Limits {
    if (options !== undefined) record(options, known.concat(CALL_OPTIONS));
    const { signal, timeoutMs = defaultTimeoutMs } = options ?? {};
    const deadline = performance.now() + integer("timeoutMs", timeoutMs, 1);
    return { deadline, timeoutMs, signal: abortSignal(signal) };
  }

  /** Returns the path of a route that has the namespace after its name. */
  path(route: "kv" | "locks" | "watch"): string {
    return `/v1/${route}/${percentEncode(this.namespace)}`;
  }

  /** Returns a request for one key. */
  forKey(method: Request["method"], key: string | Buffer, extraHeaders?: Record<string, string>): Message {
    const { segment, headers } = keyLocation(key);
    return { method, key, path: `${this.path("kv")}/${segment}`, headers: { ...headers, ...extraHeaders } };
  }

  /** Sends a hedged read. */
  read(message: Message, limits: Limits): Promise<Reply> {
    return execute(this.#shared, this.#plan(message, limits, this.#quickCalls?.read));
  }

  /** Like `read`, for a call that several callers follow. The message has the result of the token function. */
  startRead(message: Message, limits: Limits): Call {
    return new Call(this.#shared, this.#plan(message, limits, this.#quickCalls?.read));
  }

  /**
   * Sends a hedged write with a fill token, which identifies the exclusive right to load a missing key. It needs no
   * idempotency key, because it succeeds only once.
   */
  writeWithFillToken(message: Message, limits: Limits): Promise<Reply> {
    return execute(this.#shared, this.#plan(message, limits, this.#quickCalls?.write));
  }

  /**
   * Sends a hedged call that the cluster executes at most once. The call states the cluster time until which it is
   * valid, so that the cluster can refuse later attempts and forget its idempotency key.
   */
  async write(message: Message, limits: Limits): Promise<Reply> {
    const timeoutMs = Math.min(limits.timeoutMs, WRITE_TIMEOUT_MAX_MS);
    const deadline = limits.deadline - (limits.timeoutMs - timeoutMs) + (message.waitMs ?? 0);
    const plan = this.#plan(message, { timeoutMs, deadline, signal: limits.signal }, this.#quickCalls?.write);
    plan.isWrite = true;

    let clusterDeadline = this.#shared.clock.at(deadline);
    if (clusterDeadline === undefined) {
      // The probe may have passed a silent node that is not avoided yet, and a short call has no time to do that twice.
      const { clusterTimeMs = 0, sentAt, endpoint } = await this.#probeBeforeWrite(plan);
      clusterDeadline = Math.ceil(clusterTimeMs + deadline - sentAt);
      plan.preferred = endpoint;
    }

    plan.request.headers = {
      ...plan.request.headers,
      "Idempotency-Key": idempotencyKey(),
      "X-Quorate-Valid-Until-Ms": `${clusterDeadline + VALIDITY_MARGIN_MS}`,
    };
    return execute(this.#shared, plan);
  }

  /** Sends a write that has no idempotency key to a node that has just responded to a probe. */
  writeUnhedged(message: Message, limits: Limits, retries: "always" | "if-not-applied"): Promise<Reply> {
    const plan = this.#plan(message, limits);
    const probe = async (allows: Route["allows"]) => (await this.probe({ ...plan, allows })).endpoint;
    return execute(this.#shared, { ...plan, isWrite: true, unhedged: { retries, probe } });
  }

  /** Sends one attempt to one endpoint. */
  readOnce(message: Message, limits: Limits, endpoint: Endpoint, silenceMaxMs: number): Promise<Reply> {
    const route: Route = { services: [endpoint.service], allows: (other) => other === endpoint };
    const plan = { ...this.#plan(message, limits), ...route };
    return execute(this.#shared, { ...plan, unhedged: { retries: "never", silenceMaxMs } });
  }

  /** Returns the first response of `/readyz` that has the cluster time, whatever its status. */
  async probe(call: Limits & Partial<Route>): Promise<Response> {
    throwIfAborted(call.signal);
    const start = () => new SharedProbe(this.#shared, { ...call, services: call.services ?? this.servicesFor() });
    if (call.allows) return start().join(call);

    if (!this.#latestProbe?.suits(call)) this.#latestProbe = start();
    return this.#latestProbe.join(call);
  }

  /** Returns the order of preference for a call with this key. */
  servicesFor(key?: string | Buffer): readonly Service[] {
    return this.#discovery?.servicesFor(typeof key === "string" ? Buffer.from(key) : key) ?? this.#given;
  }

  get tokenFunction(): TokenFunction | undefined {
    return this.#shared.connections.tokenFunction;
  }

  get isClosed(): boolean {
    return this.#shared.connections.closing.aborted;
  }

  /** Makes `close` wait for the release of a lock, or for a wait that may end with one. */
  delayClose(release: Promise<unknown>): void {
    const ended: Promise<unknown> = release.catch(ignore).then(() => this.#pendingReleases.delete(ended));
    this.#pendingReleases.add(ended);
  }

  /** Ends the calls at once, and closes the connections after the pending releases. */
  async close(): Promise<void> {
    const { connections } = this.#shared;
    connections.beginClose();

    if (this.#pendingReleases.size > 0) {
      const limit = Promise.withResolvers<void>();
      const timer = setTimeout(limit.resolve, CLOSE_WAIT_MAX_MS);
      await Promise.race([Promise.all(this.#pendingReleases), limit.promise]);
      clearTimeout(timer);
    }
    connections.close();
  }

  async #probeBeforeWrite(plan: Plan): Promise<Response> {
    try {
      return await this.probe(plan);
    } catch (error) {
      if (error instanceof QuorateError) error.outcome = error instanceof AbortError ? "unknown" : "not_applied";
      throw error;
    }
  }

  /** Copies the fields one by one, because spreading objects of many shapes is a large share of a call's CPU time. */
  #plan(message: Message, { deadline, timeoutMs, signal }: Limits, ofKind?: QuickCalls): Plan {
    const { method, headers, query, body, expects, progressMs, key, waitMs, examine, outlivesClose } = message;

    const serverTimeoutMs = Math.ceil(timeoutMs * (message.timeoutShare ?? SERVER_TIMEOUT_SHARE));
    let path = `${message.path}?timeout=${Math.min(SERVER_TIMEOUT_MAX_MS, serverTimeoutMs)}ms`;
    for (const name in query) {
      const value = query[name];
      if (value !== undefined) path += `&${name}=${percentEncode(value)}`;
    }
    if (waitMs) path += `&wait=${waitMs}ms`;

    const isExempt = message.isExempt || Boolean(waitMs) || progressMs !== undefined;
    const encoded = body === undefined ? undefined : Buffer.from(typeof body === "string" ? body : stringifyJson(body));
    const request = { method, path, headers, body: encoded, expects, progressMs, isExempt, token: message.token };
    const services = message.services ?? this.servicesFor(key);
    const quickCalls = waitMs || progressMs !== undefined ? undefined : ofKind;
    return { deadline, timeoutMs, signal, request, services, waitMs, examine, outlivesClose, quickCalls };
  }
}
