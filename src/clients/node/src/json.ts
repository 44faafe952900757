// JSON in which integers keep all their digits. An integer beyond 2^53 is a `bigint`.

import { types } from "node:util";
import { invalid } from "./options.js";

const INTEGER = /^-?\d+$/;

/** Parses JSON, or throws a `SyntaxError`. */
export function parseJson(text: string): unknown {
  // A reviver makes parsing several times slower, so it runs only if a number may have been rounded.
  const rounded: unknown = JSON.parse(text);
  if (!hasLargeNumber(rounded)) return rounded;

  return JSON.parse(text, (_, value: unknown, { source = "" }) => {
    return isLargeNumber(value) && INTEGER.test(source) ? BigInt(source) : value;
  });
}

/** Searches without recursion, because `JSON.parse` accepts values that are nested deeper than the call stack. */
function hasLargeNumber(root: unknown): boolean {
  const pending: object[] = [[root]];
  const visit = (value: unknown) => {
    if (typeof value === "object" && value !== null) pending.push(value);
    return isLargeNumber(value);
  };

  for (let parent = pending.pop(); parent; parent = pending.pop()) {
    if (Array.isArray(parent)) {
      if (parent.some(visit)) return true;
      continue;
    }
    // Unlike `Object.values`, this allocates nothing. The check skips what was added to the prototype.
    for (const name in parent) {
      if (Object.prototype.hasOwnProperty.call(parent, name) && visit(parent[name as keyof object])) return true;
    }
  }
  return false;
}

function isLargeNumber(value: unknown): boolean {
  return typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER;
}

/**
 * Like `JSON.stringify`, but writes a `bigint` as a number, and throws a `TypeError` for a value that would be lost.
 * A `number` beyond 2^53 gets an exponent, so that `parseJson` does not take it for a `bigint`.
 */
export function stringifyJson(root: unknown): string {
  return JSON.stringify(root, function (this: Record<string, unknown>, name, value: unknown) {
    // `value` is already the result of `toJSON`. That hides an invalid date, and also a `bigint` if the application
    // defines `BigInt.prototype.toJSON`.
    const original = this[name];
    if (typeof original === "bigint") return JSON.rawJSON(`${original}`);
    if (typeof value === "bigint") return JSON.rawJSON(`${value}`);

    const becomesNull = value === undefined ? Array.isArray(this) : value === null && types.isDate(original);
    if (becomesNull || !isRepresentable(value)) {
      throw invalid("value", original, "data that JSON can represent; convert it, or give it a toJSON method");
    }

    return typeof value === "number" && isLargeNumber(value) ? JSON.rawJSON(value.toExponential()) : value;
  });
}

/** Checks a value, but not its elements. An undefined property is left out, and so reads as undefined again. */
function isRepresentable(value: unknown): boolean {
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value !== "object") return typeof value !== "function" && typeof value !== "symbol";
  if (value === null || Array.isArray(value)) return true;

  // A built-in object, such as a `Map`, has its own tag, and keeps its contents where JSON does not see them. Unlike
  // `instanceof`, the tag also works across realms, as in Jest. An object with `then` is a result that was not awaited.
  const isOrdinary = Object.prototype.toString.call(value) === "[object Object]";
  return isOrdinary && typeof (value as { then?: unknown }).then !== "function";
}
