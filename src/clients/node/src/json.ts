// JSON in which integers keep all their digits. An integer beyond 2^53 is a `bigint`.
//
// `JSON.parse` of Node.js 20 does not show a reviver the text of a number. Large integers therefore pass through the
// built-in functions as strings that begin with a random marker, which no real string contains.

import { randomUUID } from "node:crypto";
import { types } from "node:util";
import { invalid } from "./options.js";

/** The smallest integer that a `number` cannot represent has 16 digits. */
const LONG_DIGITS = /\d{16}/;
const ESCAPE_QUOTE_OR_NUMBER = /\\.|"|-?\d[\d.eE+-]*/g;
const INTEGER = /^-?[1-9]\d*$/;

/** Parses JSON, or throws a `SyntaxError`. */
export function parseJson(text: string): unknown {
  // Parsing the original text also checks its syntax. The quotes that are added below could make invalid JSON valid.
  const rounded: unknown = JSON.parse(text);
  if (!LONG_DIGITS.test(text)) return rounded;

  const marker = randomUUID();
  let isInString = false;
  const marked = text.replace(ESCAPE_QUOTE_OR_NUMBER, (token) => {
    if (token === '"') isInString = !isInString;
    const isLarge = !isInString && INTEGER.test(token) && !Number.isSafeInteger(Number(token));
    return isLarge ? `"${marker}${token}"` : token;
  });

  return JSON.parse(marked, (_, value: unknown) => {
    return typeof value === "string" && value.startsWith(marker) ? BigInt(value.slice(marker.length)) : value;
  });
}

/**
 * Like `JSON.stringify`, but writes a `bigint` as a number, and throws a `TypeError` for a value that would be lost.
 * A `number` beyond 2^53 gets an exponent, so that `parseJson` does not take it for a `bigint`.
 */
export function stringifyJson(root: unknown): string {
  let marker: string | undefined;
  const unquoted = (digits: string) => (marker ??= randomUUID()) + digits;

  const text = JSON.stringify(root, function (this: Record<string, unknown>, name, value: unknown) {
    // `value` is already the result of `toJSON`. That hides an invalid date, and also a `bigint` if the application
    // defines `BigInt.prototype.toJSON`.
    const original = this[name];
    if (typeof original === "bigint") return unquoted(`${original}`);
    if (typeof value === "bigint") return unquoted(`${value}`);

    const becomesNull = value === undefined ? Array.isArray(this) : value === null && types.isDate(original);
    if (becomesNull || !isRepresentable(value)) {
      throw invalid("value", original, "data that JSON can represent; convert it, or give it a toJSON method");
    }

    const isLarge = typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER;
    return isLarge ? unquoted(value.toExponential()) : value;
  });

  return marker ? text.replace(new RegExp(`"${marker}([^"]+)"`, "g"), "$1") : text;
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
