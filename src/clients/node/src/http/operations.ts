// The JSON of operations and of their results. The calls for one key, batches and transactions share it.

import type { Outcome } from "../errors.js";
import { flag, integer, invalid, list, record, ttl } from "../options.js";
import { type Body, isRefusal, isSuccess, problemError, type Result } from "./response.js";
import type { Comparison, IncrementOptions, Operation, OperationResult, ReadOptions } from "./types.js";
import type { ValueOptions, WriteResult } from "./types.js";
import { entryOf, keyFields, valueFields } from "./values.js";

/** The fields that each operation may have besides `op` and `key`. */
const FIELDS: Record<Operation["op"], string[]> = {
  get: [],
  set: ["value", "ttlMs", "tags", "ifVersion", "ifAbsent"],
  delete: ["ifVersion"],
  increment: ["by", "ttlMs"],
  touch: ["ttlMs"],
};

const CONSISTENCIES = ["linearizable", "lease", "local"];

export function readQuery({ consistency }: ReadOptions): Pick<ReadOptions, "consistency"> {
  if (consistency === undefined || CONSISTENCIES.includes(consistency)) return { consistency };
  throw invalid("consistency", consistency, CONSISTENCIES.join(" or "));
}

export function hasWrite(operations: readonly Operation[]): boolean {
  return operations.some(({ op }) => op !== "get");
}

export function version(name: string, value: bigint): bigint {
  if (typeof value === "bigint" && BigInt.asUintN(64, value) === value) return value;
  throw invalid(name, value, "the version of an entry, which is a bigint of 64 bits");
}

export function setFields(value: unknown, { ttlMs, tags }: ValueOptions): Body {
  return {
    ...valueFields(value),
    ttl_ms: ttlMs === null ? null : ttl("ttlMs", ttlMs, 1),
    tags: tags === undefined ? undefined : list("tag", tags),
  };
}

export function incrementFields({ by = 1, ttlMs }: IncrementOptions): Body {
  const isValid = typeof by === "bigint" ? BigInt.asIntN(64, by) === by : Number.isSafeInteger(by);
  if (!isValid) throw invalid("by", by, "a safe integer, or a signed bigint of 64 bits");
  // `init` is the value from which a missing key starts.
  return { op: "incr", by, init: 0, ttl_ms: ttl("ttlMs", ttlMs, 1) };
}

export function touchFields(ttlMs: number): Body {
  return { op: "touch", ttl_ms: integer("ttlMs", ttlMs, 1, Number.MAX_SAFE_INTEGER) };
}

export function array<T>(name: string, items: readonly T[]): readonly T[] {
  if (!Array.isArray(items)) throw invalid(name, items, "an array");
  return items;
}

export function encodeOperation(ns: string, operation: Operation): Body {
  if (!Object.hasOwn(FIELDS, operation?.op)) throw invalid("op", operation?.op, Object.keys(FIELDS).join(" or "));
  record(operation, ["op", "key", ...FIELDS[operation.op]]);

  const body: Body = { op: operation.op, ns, ...keyFields(operation.key) };
  if ("ifVersion" in operation && operation.ifVersion !== undefined) {
    body.if_version = version("ifVersion", operation.ifVersion);
  }

  switch (operation.op) {
    case "set":
      if (flag("ifAbsent", operation.ifAbsent ?? false)) body.if_absent = true;
      return { ...body, ...setFields(operation.value, operation) };
    case "increment":
      return { ...body, ...incrementFields(operation) };
    case "touch":
      return { ...body, ...touchFields(operation.ttlMs) };
    default:
      return body;
  }
}

export function encodeComparison(ns: string, comparison: Comparison): Body {
  const hasVersion = "version" in record(comparison, ["key", "version", "present"]);
  // `in` binds more tightly than `===`, so this refuses a comparison with both fields or with neither.
  if (hasVersion === "present" in comparison) throw invalid("comparison", comparison, "either version or present");

  const body = { ns, ...keyFields(comparison.key) };
  if ("version" in comparison) return { ...body, version: version("version", comparison.version) };
  return { ...body, present: flag("present", comparison.present) };
}

export function writeResultOf(body: Body): WriteResult {
  return { version: BigInt(body.version), created: body.created, expiresInMs: body.expires_in_ms ?? null };
}

/** Converts one result of a batch or a transaction. `outcome` applies if it is the failure of a write. */
export function decodeResult({ op }: Operation, result: Result, outcome: Outcome): OperationResult {
  if (!isSuccess(result)) {
    const error = problemError(result, op === "get" ? undefined : outcome);
    if (op === "get" && isRefusal(error, "miss")) return { ok: true, value: null };
    if (op === "touch" && isRefusal(error, "miss")) return { ok: true, value: false };
    return { ok: false, error };
  }

  switch (op) {
    case "get":
      return { ok: true, value: entryOf(result.body) };
    case "set":
      return { ok: true, value: writeResultOf(result.body) };
    case "delete":
      return { ok: true, value: result.body.deleted };
    case "increment":
      return { ok: true, value: BigInt(result.body.value) };
    case "touch":
      return { ok: true, value: true };
  }
}
