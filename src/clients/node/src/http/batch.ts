import { isTransient, type Outcome } from "../errors.js";
import { decodeResult } from "./operations.js";
import { isStored, isSuccess, outcomeOf, problemType, type Result } from "./response.js";
import type { Operation, OperationResult } from "./types.js";

/** What is known about one operation. A write is settled by a result that every later attempt would repeat. */
type State = { operation: Operation; result?: Result; isSettled: boolean; mayBeApplied: boolean };

/**
 * Combines the results of the attempts of a batch. The whole batch is sent again, with the same idempotency key if it
 * has a write, while one of its operations has a transient failure.
 */
export class BatchProgress {
  /** Whether a success had no usable results. Its attempt may have applied any of the writes. */
  isMalformed = false;
  readonly #states: State[];

  constructor(operations: readonly Operation[]) {
    this.#states = operations.map((operation) => ({ operation, isSettled: false, mayBeApplied: false }));
  }

  /**
   * Adds a response, and serves as the call's `Plan.examine`. Returns true if the batch is final, a list of transient
   * failures if it must be repeated, or undefined if the whole request was refused.
   */
  add(response: Result): true | Result[] | undefined {
    if (!isSuccess(response)) return undefined;

    const { results } = response.body;
    const hasStatus = (body: { status?: unknown } | null) => typeof body?.status === "number";
    if (!Array.isArray(results) || results.length !== this.#states.length || !results.every(hasStatus)) {
      this.isMalformed = true;
      // The empty list repeats the batch, without a failure that could demand a wait.
      return [];
    }

    const failures: Result[] = [];
    for (const [index, state] of this.#states.entries()) {
      if (state.isSettled) continue;
      const result = (state.result = { status: results[index].status, body: results[index] });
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
