// The fill leases of `getOrLoadMany`, whose steps travel in batches to `POST /v1/fills`.

import type { Fill, LeaseRequests } from "../backend.js";
import { ignore, isTransient } from "../errors.js";
import type { Settings } from "../options.js";
import { batchJson } from "./batch.js";
import { type Dispatcher, type Message, UNHEDGED_TIMEOUT_SHARE } from "./dispatcher.js";
import type { Endpoint } from "./endpoint.js";
import { Gathering } from "./gathering.js";
import { divide, halves } from "./many.js";
import { isSuccess, problemError, problemType, type Result, resultsOf } from "./response.js";
import { keyJson } from "./values.js";

/** A request for leases has failed when its node has been silent for this long after the request's wait. */
export const FILL_SILENCE_MAX_MS = 2000;

/** One operation of a request. */
type Encoded = { key: string; json: string };

/** An operation with a fill token. */
interface Step extends Encoded {
  /** Reports whether the token was still valid. */
  resolve(isValid: boolean): void;
  reject(error: unknown): void;
}

/** Requests the leases of missing keys, and batches the further steps that are taken in one turn of the event loop. */
export class FillBatches implements LeaseRequests {
  readonly #fills = new Gathering<Step>((steps) => this.#sendAll(steps, { isExempt: false }));
  /** A renewal or a release that waited in the queue could come too late. */
  readonly #urgent = new Gathering<Step>((steps) => this.#sendAll(steps, { isExempt: true }));

  /** `observe` converts the error of a request, and reports its end. */
  constructor(
    private readonly dispatcher: Dispatcher,
    private readonly observe: <T>(request: Promise<T>) => Promise<T>,
  ) {}

  /**
   * Returns the results by key, without the keys of a request that has failed. A request has only one attempt, and no
   * signal cancels it, because the leases in a lost response could not be released.
   */
  async acquire(keys: string[], leaseMs: number, { refreshMs }: Settings, at: Endpoint): Promise<Map<string, Result>> {
    const fields = `"ttl_ms":${leaseMs}${refreshMs > 0 ? `,"refresh_ms":${refreshMs}` : ""}`;
    const operations = keys.map((key) => this.#operation("acquire", key, fields));
    const results = new Map<string, Result>();

    const send = async (batch: Encoded[]) => {
      const message = { ...messageOf(batch), timeoutShare: UNHEDGED_TIMEOUT_SHARE };
      const { response } = await this.dispatcher.readOnce(message, this.dispatcher.limits(), at, FILL_SILENCE_MAX_MS);
      resultsOf(response, batch.length)?.forEach((result, index) => results.set(batch[index]!.key, result));
    };
    await Promise.all(divide(operations).map((batch) => send(batch).catch(ignore)));
    return results;
  }

  renewLease(key: string, token: string, leaseMs: number): Promise<boolean> {
    const operation = this.#operation("renew", key, `"fill":${token},"ttl_ms":${leaseMs}`);
    return this.#add(this.#urgent, operation);
  }

  releaseLease(key: string, token: string): Promise<boolean> {
    const operation = this.#operation("release", key, `"fill":${token}`);
    return this.#add(this.#urgent, operation);
  }

  fill(key: string, token: string, { data, ttlMs, tags }: Fill): Promise<boolean> {
    let fields = `"fill":${token}`;
    if (ttlMs !== undefined) fields += `,"ttl_ms":${ttlMs}`;
    if (tags.length > 0) fields += `,"tags":${JSON.stringify(tags)}`;
    // The value is already encoded as an object with one field.
    if (data) fields += `,${data.toString("utf8", 1, data.length - 1)}`;

    const operation = this.#operation(data ? "set" : "absent", key, fields);
    return this.#add(this.#fills, operation);
  }

  /** `fields` is JSON text without braces. A fill token is a number of 64 bits there, which must keep its digits. */
  #operation(op: string, key: string, fields: string): Encoded {
    return { key, json: `{"op":"${op}","ns":${JSON.stringify(this.dispatcher.namespace)},${keyJson(key)},${fields}}` };
  }

  #add(gathering: Gathering<Step>, { key, json }: Encoded): Promise<boolean> {
    return this.observe(new Promise((resolve, reject) => gathering.add({ key, json, resolve, reject })));
  }

  /** The batches go concurrently, because a lease is no longer renewed while its fill waits. */
  #sendAll(steps: Step[], options: Pick<Message, "isExempt">): void {
    for (const batch of divide(steps)) void this.#send(batch, options);
  }

  async #send(steps: Step[], options: Pick<Message, "isExempt">): Promise<void> {
    // A repeated fill finds that its lease has ended, so each step keeps its first result that is not transient.
    const results: Result[] = [];
    const examine = (response: Result) => {
      if (!isSuccess(response)) return undefined;
      const latest = resultsOf(response, steps.length);
      if (!latest) return [];

      for (const [index, result] of latest.entries()) if (!isFinal(results[index])) results[index] = result;
      const failures = results.filter((result) => !isFinal(result));
      return failures.length === 0 || failures;
    };

    let refusal: Result | undefined;
    let failure: unknown;
    try {
      const message = { ...messageOf(steps), ...options, examine };
      ({ response: refusal } = await this.dispatcher.writeWithFillToken(message, this.dispatcher.limits()));
    } catch (error) {
      failure = error;
    }

    if (refusal?.status === 413 && steps.length > 1 && results.length === 0) {
      for (const half of halves(steps)) void this.#send(half, options);
      return;
    }
    for (const [index, step] of steps.entries()) {
      const result = results[index] ?? refusal;
      if (result) settle(step, result);
      else step.reject(failure);
    }
  }
}

function messageOf(operations: Encoded[]): Message {
  const body = batchJson(operations.map(({ json }) => json));
  return { method: "POST", path: "/v1/fills", body, key: operations[0]!.key, expects: "results" };
}

function isFinal(result: Result | undefined): boolean {
  return result !== undefined && !isTransient(result.status, problemType(result));
}

function settle(step: Step, result: Result): void {
  if (isSuccess(result) || problemType(result) === "version-mismatch") step.resolve(isSuccess(result));
  else step.reject(problemError(result, undefined));
}
