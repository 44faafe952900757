// Divides any number of operations into batches within the server's limits, and sends them one after another.

import { ProblemError, QuorateError } from "../errors.js";
import { type BatchResults, encodeAll, type Item, sendBatch } from "./batch.js";
import type { Dispatcher } from "./dispatcher.js";
import type { Endpoint } from "./endpoint.js";
import { hasWrite } from "./operations.js";
import type { Operation, OperationResult, ReadOptions } from "./types.js";

const BATCH_OPERATIONS_MAX = 1000;
/** The server's limit depends on its `--value-max`, so a batch that it refuses as too large is divided further. */
const BATCH_BYTES_MAX = 2 ** 20;

/** A result, the position of its operation in the application's list, and the endpoint that has sent it. */
export type ItemResult = { index: number; result: OperationResult; endpoint: Endpoint };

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
  const pending = divide(encodeAll(dispatcher.namespace, operations));

  for (let batch = pending.shift(); batch; batch = pending.shift()) {
    let reply: BatchResults;
    try {
      reply = await sendBatch(dispatcher, batch, options);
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
      const result = reply.results[position]!;
      const isLeftOver = !result.ok && isTooLarge(result.error) && item.operation.op !== "set";
      if (isLeftOver && batch.length > 1) remaining.push(item);
      else final.push({ index: item.index, result, endpoint: reply.endpoint! });
    }

    if (final.length === 0) pending.unshift(...halves(remaining));
    else if (remaining.length > 0) pending.unshift(remaining);
    yield final;
  }
}

/** Divides encoded operations into batches within the server's limits. */
export function divide<T extends { json: string }>(operations: T[]): T[][] {
  const batches: T[][] = [];
  let batch: T[] = [];
  let batchBytes = 0;

  for (const operation of operations) {
    const bytes = Buffer.byteLength(operation.json);
    if (batches.length === 0 || batch.length === BATCH_OPERATIONS_MAX || batchBytes + bytes > BATCH_BYTES_MAX) {
      batches.push((batch = []));
      batchBytes = 0;
    }
    batch.push(operation);
    batchBytes += bytes;
  }
  return batches;
}

export function halves<T>(batch: T[]): T[][] {
  const middle = Math.ceil(batch.length / 2);
  return [batch.slice(0, middle), batch.slice(middle)];
}

/** A write whose outcome is unknown must not be sent again, because a new call has a new idempotency key. */
function isTooLarge(error: unknown): boolean {
  return error instanceof ProblemError && error.status === 413 && error.outcome !== "unknown";
}
