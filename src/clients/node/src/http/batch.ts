import { AbortError, isTransient, type Outcome, QuorateError } from "../errors.js";
import { stringifyJson } from "../json.js";
import type { Dispatcher, Message } from "./dispatcher.js";
import type { Endpoint } from "./endpoint.js";
import { array, decodeResult, encodeOperation, hasWrite, readQuery } from "./operations.js";
import { isStored, isSuccess, outcomeOf, problemError, problemType, type Result, resultsOf } from "./response.js";
import type { Response } from "./response.js";
import type { Operation, OperationResult, ReadOptions } from "./types.js";
import { keyBytes } from "./values.js";

/** An operation with its JSON text, and its position in the application's list. */
export type Item = { index: number; operation: Operation; json: string };

/** The results of a batch, and the endpoint that has sent the latest of them. An empty batch has none. */
export type BatchResults = { results: OperationResult[]; endpoint: Endpoint | undefined };

/** Throws if an operation is invalid, so nothing is sent then. */
export function encodeAll(namespace: string, operations: readonly Operation[]): Item[] {
  return Array.from(array("operations", operations), (operation, index) => {
    const body = encodeOperation(namespace, operation);
    // A read has only strings, which need none of the checks that make `stringifyJson` slow.
    return { index, operation, json: operation.op === "get" ? JSON.stringify(body) : stringifyJson(body) };
  });
}

/** Returns the body of a request with these operations. */
export function batchJson(operations: string[]): string {
  return `{"operations":[${operations.join()}]}`;
}

/** Sends one batch as a call. It throws only if no response had any results, or if it is aborted. */
export async function sendBatch(dispatcher: Dispatcher, items: Item[], options: ReadOptions): Promise<BatchResults> {
  const limits = dispatcher.limits(options, ["consistency"]);
  const query = readQuery(options);
  const operations = items.map(({ operation }) => operation);
  if (!operations[0]) return { results: [], endpoint: undefined };

  const progress = new BatchProgress(operations);
  const key = keyBytes(operations[0].key);
  const body = batchJson(items.map(({ json }) => json));
  const message: Message = { method: "POST", path: "/v1/batch", query, body, key };
  message.examine = (reply) => progress.add(reply);

  let results;
  try {
    const reply = await (hasWrite(operations) ? dispatcher.write(message, limits) : dispatcher.read(message, limits));
    results = progress.results(reply.outcome);
    if (!results) throw problemError(reply.response, reply.outcome);
  } catch (error) {
    if (!(error instanceof QuorateError) || error instanceof AbortError) throw error;
    results = progress.results(error.outcome);

    // A success without usable results may have applied the writes.
    if (error.outcome && progress.isMalformed) error.outcome = "unknown";
    if (!results) throw error;
  }
  return { results, endpoint: progress.endpoint };
}

/** What is known about one operation. A write is settled by a result that every later attempt would repeat. */
type State = { operation: Operation; result?: Result; isSettled: boolean; mayBeApplied: boolean };

/**
 * Combines the results of the attempts of a batch. The whole batch is sent again, with the same idempotency key if it
 * has a write, while one of its operations has a transient failure.
 */
class BatchProgress {
  /** Whether a success had no usable results. Its attempt may have applied any of the writes. */
  isMalformed = false;
  endpoint: Endpoint | undefined;
  readonly #states: State[];

  constructor(operations: readonly Operation[]) {
    this.#states = operations.map((operation) => ({ operation, isSettled: false, mayBeApplied: false }));
  }

  /**
   * Adds a response, and serves as the call's `Plan.examine`. Returns true if the batch is final, a list of transient
   * failures if it must be repeated, or undefined if the whole request was refused.
   */
  add(response: Response): true | Result[] | undefined {
    if (!isSuccess(response)) return undefined;

    const results = resultsOf(response, this.#states.length);
    if (!results) {
      this.isMalformed = true;
      // The empty list repeats the batch, without a failure that could demand a wait.
      return [];
    }

    this.endpoint = response.endpoint;
    const failures: Result[] = [];
    for (const [index, state] of this.#states.entries()) {
      if (state.isSettled) continue;
      const result = (state.result = results[index]!);
      state.isSettled = state.operation.op !== "get" && (isSuccess(result) || isStored(result));
      if (state.isSettled) continue;

      state.mayBeApplied ||= outcomeOf(result) === "unknown";
      if (isTransient(result.status, problemType(result))) failures.push(result);
    }
    return failures.length === 0 || failures;
  }

  /** Returns undefined if no response had results. `others` is the outcome of the attempts that had none. */
  results(others: Outcome | undefined): OperationResult[] | undefined {
    const results = [];
    for (const { operation, result, isSettled, mayBeApplied } of this.#states) {
      if (!result) return undefined;
      const isUnknown = !isSettled && (mayBeApplied || this.isMalformed || others === "unknown");
      results.push(decodeResult(operation, result, isUnknown ? "unknown" : outcomeOf(result)));
    }
    return results;
  }
}
