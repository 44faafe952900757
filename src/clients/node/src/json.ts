// JSON in which integers keep all their digits. An integer beyond 2^53 is a `bigint`.
//
// `JSON.parse` of Node.js 20 does not show a reviver the text of a number. Large integers therefore pass through the
// built-in functions as strings that begin with a random marker, which no real string contains.

import { randomUUID } from "node:crypto";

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

/** Like `JSON.stringify`, but writes a `bigint` as a number. */
export function stringifyJson(root: unknown): string {
  let marker: string | undefined;
  const text = JSON.stringify(root, function (this: Record<string, unknown>, name, value: unknown) {
    // If the application defines `BigInt.prototype.toJSON`, `value` is already its result, so read the original.
    const original = typeof value === "string" && typeof this[name] === "bigint" ? this[name] : value;
    return typeof original === "bigint" ? `${(marker ??= randomUUID())}${original}` : value;
  });

  return marker ? text.replace(new RegExp(`"${marker}(-?\\d+)"`, "g"), "$1") : text;
}
