// A load fetches a missing key with the application's loader. It needs the key's fill lease, which is the exclusive
// right to do that, and which a fill token identifies. The fill is the write that stores the value with that token.

import { setTimeout as sleep } from "node:timers/promises";
import type { Backend, Claim, Fill, LockWait, Lookup, Reader } from "../backend.js";
import { Breaker } from "../breaker.js";
import { CacheUnavailable, full, ProblemError, unavailable } from "../errors.js";
import { parseJson, stringifyJson } from "../json.js";
import { invalid, type Settings } from "../options.js";
import { type LockHolder, lockHolder } from "../owner.js";
import { abortable, backoffMs, until, type Wait, WAIT_SLICE_MS } from "../waiting.js";
import { BACKOFF_FIRST_MS, type Limits } from "./call.js";
import type { Request } from "./connections.js";
import { bodyOf, type Dispatcher, type Message, UNHEDGED_TIMEOUT_SHARE } from "./dispatcher.js";
import type { Endpoint } from "./endpoint.js";
import { FILL_SILENCE_MAX_MS, FillBatches } from "./fills.js";
import { inBatches } from "./many.js";
import type { ReadReply, Reads } from "./reads.js";
import { type Body, isSuccess, problemError, problemType } from "./response.js";
import type { Operation, OperationResult } from "./types.js";
import { checkedKey, keyBytes, percentEncode, valueFields, valueOf } from "./values.js";

const INSUFFICIENT_STORAGE = 507;

type GetResult = OperationResult<{ op: "get"; key: string }>;

/**
 * Sends the requests of loads and locks over HTTP. An encoded value is a JSON object with the field `value` or
 * `value_b64`, as in the body of a write.
 */
export class HttpBackend implements Backend {
  readonly #breaker = new Breaker(() => this.#loading(this.#checkReadiness()));

  constructor(private readonly dispatcher: Dispatcher, private readonly reads: Reads) {}

  encode(value: unknown): Buffer {
    return Buffer.from(stringifyJson(valueFields(value)));
  }

  decode(data: Buffer): unknown {
    return valueOf(parseJson(data.toString()) as Body);
  }

  hasOutage(): boolean {
    return this.#breaker.isOpen();
  }

  read(key: string, leaseMs: number, call: Settings, wait?: Wait): Promise<Lookup> {
    return this.#loading(this.#read(key, leaseMs, call, wait));
  }

  batchReader(keys: string[], leaseMs: number, call: Settings): Reader {
    let lookups: Promise<Map<string, Lookup | Error>> | undefined;

    const read = async (key: string): Promise<Lookup> => {
      const lookup = (await (lookups ??= this.#readAll(keys, leaseMs, call))).get(key);
      if (lookup instanceof Error) throw lookup;
      return lookup ?? this.#read(key, leaseMs, call);
    };
    return (key) => this.#loading(read(key));
  }

  renewLease(key: string, token: string, leaseMs: number): Promise<boolean> {
    return this.#loading(this.#sendWithToken("PATCH", key, token, { op: "touch", ttl_ms: leaseMs }));
  }

  releaseLease(key: string, token: string): Promise<unknown> {
    return this.#loading(this.#sendWithToken("DELETE", key, token));
  }

  fill(key: string, token: string, { data, ttlMs, tags }: Fill): Promise<boolean> {
    const value = data ? (parseJson(data.toString()) as Body) : { absent: true };
    const body = { ...value, ttl_ms: ttlMs, tags: tags.length > 0 ? tags : undefined };
    return this.#loading(this.#sendWithToken("PUT", key, token, body));
  }

  async acquireLock({ name, owner, ttlMs, ended }: Claim, { deadline, keepsPlace }: LockWait): Promise<bigint | null> {
    const waitMs = performance.now() < deadline ? until(deadline, WAIT_SLICE_MS) : 0;
    const message = { ...this.#forLock("PUT", name), body: { owner, ttl_ms: ttlMs }, waitMs, expects: "fence" };
    if (keepsPlace) message.query = { keep_place: "true" };

    const body = await this.#sendForLock(message, this.dispatcher.limits({ signal: ended }), "locked");
    return body ? BigInt(body.fence) : null;
  }

  async renewLock({ name, owner, ttlMs, ended }: Claim, fence: bigint, validUntil: number): Promise<bigint | null> {
    const message = { ...this.#forLock("PUT", name), body: { owner, ttl_ms: ttlMs, fence }, expects: "fence" };
    message.isExempt = true;
    const limits = this.dispatcher.limits({ timeoutMs: until(validUntil), signal: ended });
    return (await this.#sendForLock(message, limits, "stale-fence")) ? fence : null;
  }

  releaseLock(claim: Claim): Promise<boolean> {
    return this.#release(claim, {});
  }

  /** The release can overtake an attempt of the wait. Its header makes the leader refuse such an attempt. */
  cancelLockWait(claim: Claim): Promise<unknown> {
    return this.#release(claim, { "Quorate-Cancelled-Wait": "true" });
  }

  delayClose(release: Promise<unknown>): void {
    this.dispatcher.delayClose(release);
  }

  async lockHolder(name: string, limits: Limits): Promise<LockHolder | null> {
    const reply = await this.dispatcher.read({ ...this.#forLock("GET", name), expects: "owner" }, limits);
    if (problemType(reply.response) === "miss") return null;

    const { owner, fence, expires_in_ms: expiresInMs } = bodyOf(reply);
    return lockHolder(owner, BigInt(fence), expiresInMs);
  }

  async #release({ name, owner }: Claim, headers: Record<string, string>): Promise<boolean> {
    const message = { ...this.#forLock("DELETE", name), query: { owner }, headers, expects: "released" };
    message.isExempt = message.outlivesClose = true;
    return (await this.#sendForLock(message, this.dispatcher.limits()))?.released;
  }

  /** Reads keys, and takes the leases of those that need a load. A key that it leaves out needs its own requests. */
  async #readAll(keys: string[], leaseMs: number, call: Settings): Promise<Map<string, Lookup | Error>> {
    const { signal, refreshMs } = call;
    const lookups = new Map<string, Lookup | Error>();
    const needed = new Map<string, Lookup["found"]>();
    let latest: Endpoint | undefined;

    const operations = keys.map((key): Operation => ({ op: "get", key }));
    for await (const batch of inBatches(this.dispatcher, operations, { signal })) {
      for (const item of batch) {
        const [key, result] = [keys[item.index]!, item.result as GetResult];
        latest = item.endpoint;

        if (!result.ok) lookups.set(key, result.error);
        else if (!result.value) needed.set(key, undefined);
        else if (isDue(result.value.expiresInMs, refreshMs)) needed.set(key, result.value);
        else lookups.set(key, { found: result.value, token: undefined });
      }
    }
    if (!latest || needed.size === 0) return lookups;

    const requests = new FillBatches(this.dispatcher, (request) => this.#loading(request));
    for (const [key, result] of await requests.acquire([...needed.keys()], leaseMs, call, latest)) {
      const { lease, fill } = result.body;
      if (result.status === INSUFFICIENT_STORAGE) lookups.set(key, problemError(result, undefined));
      else if (lease === "granted") lookups.set(key, { found: needed.get(key), token: `${fill}`, requests });
      else if (lease === "absent") lookups.set(key, { found: { value: null }, token: undefined });
    }
    return lookups;
  }

  /**
   * Reads a key, and requests its fill lease if it is missing or due for a refresh. That request (`?fill=`) cannot be
   * hedged, that is, sent to a second node while the first is silent, because the losing copy could keep the lease. An
   * ordinary read therefore first finds a node that responds.
   */
  async #read(key: string, leaseMs: number, { refreshMs, signal }: Settings, wait?: Wait): Promise<Lookup> {
    const limits = this.dispatcher.limits();

    for (let attempt = 0; ; attempt++) {
      const first = await this.reads.get(key, undefined, { ...limits, signal });
      const { found } = lookupOf(first);
      if (found && !isDue(first.response.body.expires_in_ms, refreshMs)) return { found, token: undefined };

      // The signal does not cancel this request, because a lease in a lost response could not be released.
      const waitMs = wait ? until(wait.deadline, WAIT_SLICE_MS) : 0;
      const query = { fill: `${leaseMs}ms`, refresh: refreshMs > 0 ? `${refreshMs}ms` : undefined };
      const message = { ...this.dispatcher.forKey("GET", checkedKey(key)), expects: "version" };
      const request = { ...message, query, waitMs, timeoutShare: UNHEDGED_TIMEOUT_SHARE };
      const extended = { ...limits, deadline: limits.deadline + waitMs };
      const { endpoint } = first.response;
      try {
        return lookupOf(await this.dispatcher.readOnce(request, extended, endpoint, FILL_SILENCE_MAX_MS));
      } catch (error) {
        const problem = error instanceof ProblemError ? error : undefined;
        if (!(error instanceof CacheUnavailable) && problem?.type !== "misdirected") throw error;

        // After a 503, the endpoint is avoided, so the wait that it has requested need not delay the others.
        const requestedMs = problem?.status === 503 ? 0 : (problem?.retryAfterMs ?? 0);
        const delayMs = Math.max(requestedMs, backoffMs(attempt, BACKOFF_FIRST_MS));
        if (performance.now() + delayMs >= limits.deadline) throw error;
        await abortable(sleep(delayMs), signal);
      }
    }
  }

  /** Returns false if the fill token is no longer valid, which another attempt of this call may have caused. */
  async #sendWithToken(method: Request["method"], key: string, token: string, body?: Body): Promise<boolean> {
    const message = { ...this.dispatcher.forKey(method, checkedKey(key), { "X-Quorate-Fill": token }), body };
    // A renewal or a release that waited in the queue could come too late. The fill itself is an ordinary write.
    message.isExempt = method !== "PUT";

    const reply = await this.dispatcher.writeWithFillToken(message, this.dispatcher.limits());
    if (problemType(reply.response) === "version-mismatch") return false;

    bodyOf(reply);
    return true;
  }

  #forLock(method: Request["method"], name: string): Message {
    if (name === "") throw invalid("lock name", name, "at least one character");
    const path = `${this.dispatcher.path("locks")}/${percentEncode(keyBytes(name, "lock name"))}`;
    // The cluster stores a lock as the key `lock:NAME`, so that key decides which nodes to prefer.
    return { method, path, key: Buffer.from(`lock:${name}`) };
  }

  /** Returns undefined if the request gets the refusal of the type `expected`. */
  async #sendForLock(message: Message, limits: Limits, expected?: string): Promise<Body | undefined> {
    try {
      const reply = await this.dispatcher.write(message, limits);
      return expected && problemType(reply.response) === expected ? undefined : bodyOf(reply);
    } catch (error) {
      throw error instanceof CacheUnavailable ? unavailable(error) : error;
    }
  }

  async #checkReadiness(): Promise<void> {
    const response = await this.dispatcher.probe(this.dispatcher.limits());
    if (!isSuccess(response)) throw problemError(response, undefined);
  }

  /** Converts the error of a load's request to the one that it gets over Redis, and reports it to the breaker. */
  #loading<T>(request: Promise<T>): Promise<T> {
    const reported = request.catch((error) => {
      if (error.status === INSUFFICIENT_STORAGE) throw full(error);
      throw error instanceof CacheUnavailable ? unavailable(error) : error;
    });
    return this.#breaker.observe(reported);
  }
}

function isDue(expiresInMs: number | null | undefined, refreshMs: number): boolean {
  return refreshMs > 0 && (expiresInMs ?? Infinity) <= refreshMs;
}

/** A shared read has no headers, so a cached absence looks like a miss until the request for the lease shows it. */
function lookupOf(reply: ReadReply): Lookup {
  const { headers = {} } = reply.response;
  const token = headers["x-quorate-fill"]?.toString();
  if (problemType(reply.response) !== "miss") return { found: { value: valueOf(bodyOf(reply)) }, token };

  const isAbsent = `${headers["cache-status"]}`.includes("detail=absent");
  return { found: isAbsent ? { value: null } : undefined, token };
}
