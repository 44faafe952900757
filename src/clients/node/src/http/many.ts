// Divides any number of operations into batches within the server's limits, and sends them one after another.

import { ProblemError, QuorateError } from "../errors.js";
import { stringifyJson } from "../json.js";
import { sendBatch } from "./batch.js";
import type { Dispatcher } from "./dispatcher.js";
import { encodeOperation, hasWrite } from "./operations.js";
import type { Operation, OperationResult, ReadOptions } from "./types.js";

const BATCH_OPERATIONS_MAX = 1000;
/** The server's limit depends on its `--value-max`, so a batch that it refuses as too large is divided further. */
const BATCH_BYTES_MAX = 2 ** 20;

/** An operation, and its position in the application's list. */
type Item = { index: number; operation: Operation };
type ItemResult = { index: number; result: OperationResult };

/** Returns the results' values in the order of the operations. It stops after the first batch with a failure. */
export async function sendAll(
  dispatcher: Dispatcher,
  operations: Operation[],
  options: ReadOptions,
): Promise<unknown[]> {
  const values = new Array<unknown>(operations.length);
  let mayBeApplied = false;

  try {
    for await (const results of inBatches(dispatcher, operations, options)) {
      let failure;
      for (const { index, result } of results) {
        mayBeApplied ||= result.ok || result.error.outcome === "unknown";
        if (result.ok) values[index] = result.value;
        else failure ??= result.error;
      }
      if (failure) throw failure;
    }
  } catch (error) {
    if (error instanceof QuorateError && mayBeApplied && hasWrite(operations)) error.outcome = "unknown";
    throw error;
  }
  return values;
}

/** Yields the final results of each batch. It throws if a batch has no results. */
export async function* inBatches(
  dispatcher: Dispatcher,
  operations: Operation[],
  options: ReadOptions,
): AsyncGenerator<ItemResult[], void> {
  const pending = divide(dispatcher.namespace, operations);

  for (let batch = pending.shift(); batch; batch = pending.shift()) {
    let results: OperationResult[];
    try {
      results = await sendBatch(dispatcher, batch.map(({ operation }) => operation), options);
    } catch (error) {
      if (batch.length === 1 || !isTooLarge(error)) throw error;
      pending.unshift(...halves(batch));
      continue;
    }

    // The server refuses the remaining operations once the response is full. The result of a set is small, so its
    // refusal concerns its value, and is final.
    const final: ItemResult[] = [];
    const remaining: Item[] = [];
    for (const [position, item] of batch.entries()) {
      const result = results[position]!;
      const isLeftOver = !result.ok && isTooLarge(result.error) && item.operation.op !== "set";
      if (isLeftOver && batch.length > 1) remaining.push(item);
      else final.push({ index: item.index, result });
    }

    if (final.length === 0) pending.unshift(...halves(remaining));
    else if (remaining.length > 0) pending.unshift(remaining);
    yield final;
  }
}

/** Encodes every operation to learn its size, so an invalid one is also refused before anything is sent. */
function divide(namespace: string, operations: Operation[]): Item[][] {
  const batches: Item[][] = [];
  let batch: Item[] = [];
  let batchBytes = 0;

  for (const [index, operation] of operations.entries()) {
    const bytes = Buffer.byteLength(stringifyJson(encodeOperation(namespace, operation)));
    if (index === 0 || batch.length === BATCH_OPERATIONS_MAX || batchBytes + bytes > BATCH_BYTES_MAX) {
      batches.push((batch = []));
      batchBytes = 0;
    }
    batch.push({ index, operation });
    batchBytes += bytes;
  }
  return batches;
}

function halves(batch: Item[]): Item[][] {
  const middle = Math.ceil(batch.length / 2);
  return [batch.slice(0, middle), batch.slice(middle)];
}

/** A write whose outcome is unknown must not be sent again, because a new call has a new idempotency key. */
function isTooLarge(error: unknown): boolean {
  return error instanceof ProblemError && error.status === 413 && error.outcome !== "unknown";
}
