// JSON in which integers keep all their digits. An integer beyond 2^53 is a `bigint`.

import { types } from "node:util";
import { invalid } from "./options.js";

/** An escape, a quote, or an integer with enough digits to be rounded. */
const TOKEN = /\\.|"|(?<![\d.eE+-])-?\d{16,}(?![\d.eE])/g;

type Container = Record<string, unknown>;

/** Parses any JSON, however deeply it is nested, or throws a `SyntaxError`. */
export function parseJson(text: string): unknown {
  const root = { value: JSON.parse(text) };

  // A reviver would see the digits too, but it recurses, and so overflows the stack on a deeply nested value.
  if (hasLargeNumber(root.value)) restoreIntegers(root, { value: JSON.parse(quoteLongIntegers(text)) });
  return root.value;
}

function quoteLongIntegers(json: string): string {
  let isInString = false;
  return json.replace(TOKEN, (token) => {
    if (token === '"') isInString = !isInString;
    return isInString || token === '"' ? token : `"${token}"`;
  });
}

/** Replaces each rounded integer with the digits that are at the same place in `quoted`. */
function restoreIntegers(rounded: Container, quoted: Container): void {
  const pending: [Container, Container][] = [[rounded, quoted]];

  for (let pair = pending.pop(); pair; pair = pending.pop()) {
    const [target, source] = pair;
    for (const [name, value] of Object.entries(target)) {
      const exact = source[name];
      if (isLargeNumber(value) && typeof exact === "string") target[name] = BigInt(exact);
      if (typeof value === "object" && value !== null) pending.push([value as Container, exact as Container]);
    }
  }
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
