// How keys and values travel in paths, headers and JSON.

import { isUtf8 } from "node:buffer";
import { types } from "node:util";
import { invalid } from "../options.js";
import type { Body } from "./response.js";
import type { Entry, Key, Value } from "./types.js";

/** 1 to 1,024 printable ASCII characters other than `/`, except the names `.` and `..`. */
const PATH_KEY = /^(?!\.\.?$)[ -.0-~]{1,1024}$/;
/** ASCII text that percent-encoding leaves unchanged. */
const UNRESERVED = /^(?!\.\.?$)[\w.~-]*$/;

/** Returns a string as it is, and a copy of bytes, which the application may change while the call is in flight. */
export function checkedKey(key: Key, name = "key"): string | Buffer {
  // `Buffer` replaces every lone surrogate with U+FFFD, so different keys would become the same key.
  if (typeof key === "string" && !key.isWellFormed()) throw invalid(name, key, "text without a lone surrogate");
  if (typeof key === "string") return key;
  if (key instanceof Uint8Array) return Buffer.from(key);
  throw invalid(name, key, "a string or a Uint8Array");
}

export function keyBytes(key: Key, name = "key"): Buffer {
  const checked = checkedKey(key, name);
  return typeof checked === "string" ? Buffer.from(checked) : checked;
}

/** The HTTP API takes only text as a prefix. */
export function prefixText(prefix: Key): string {
  const bytes = keyBytes(prefix, "prefix");
  if (!isUtf8(bytes)) throw invalid("prefix", prefix, "valid UTF-8");
  return bytes.toString();
}

/** Encodes a segment of a path, or a value in a query. */
export function percentEncode(text: Key): string {
  if (typeof text === "string" && UNRESERVED.test(text)) return text;

  const bytes = Buffer.from(text).toString("latin1");
  const escape = (byte: string) => `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`;
  // The dots of `.` and `..` are escaped too, because those segments have a meaning in a path.
  return bytes.replace(/^\.\.?$/.test(bytes) ? /\./g : /[^\w.~-]/g, escape);
}

/** Proxies normalise paths, so only a key that survives that is in the path. Any other is in a header. */
export function keyLocation(key: string | Buffer): { segment: string; headers: Record<string, string> } {
  const text = typeof key === "string" ? key : key.toString("latin1");
  if (!PATH_KEY.test(text)) return { segment: "", headers: { "X-Quorate-Key": Buffer.from(key).toString("base64") } };

  // The built-in function is faster than `percentEncode`, but leaves five reserved characters unchanged.
  return { segment: /[!'()*]/.test(text) ? percentEncode(text) : encodeURIComponent(text), headers: {} };
}

export function keyFields(key: Key): Body {
  const checked = checkedKey(key);
  if (typeof checked === "string" || isUtf8(checked)) return { key: checked.toString() };
  return { key_b64: checked.toString("base64") };
}

/** Returns the field of a checked key as JSON text. */
export function keyJson(key: string | Buffer): string {
  return typeof key === "string" ? `"key":${JSON.stringify(key)}` : JSON.stringify(keyFields(key)).slice(1, -1);
}

export function keyOf(body: Body): string | Buffer {
  return body.key ?? Buffer.from(body.key_b64, "base64");
}

export function valueFields(value: unknown): Body {
  if (value instanceof Uint8Array) return { value_b64: Buffer.from(value).toString("base64") };

  // JSON would store an object in place of the bytes, which for an `ArrayBuffer` is empty.
  if (types.isAnyArrayBuffer(value) || ArrayBuffer.isView(value)) {
    throw invalid("value", value, "bytes as a Uint8Array");
  }

  // JSON would drop the field. `stringifyJson` refuses the other values that JSON cannot represent.
  if (value === undefined) throw invalid("value", value, "a string, a Uint8Array or a value that JSON can represent");
  return { value };
}

export function valueOf(body: Body): Value {
  if (typeof body.value_b64 === "string") return Buffer.from(body.value_b64, "base64");

  // A collection with a binary element has all its strings in base64. It keeps the name of the field, so that the
  // application cannot mistake those strings for text.
  if (body.value_b64 !== undefined) return { value_b64: body.value_b64 };

  // A string with a content type stands for stored bytes that are valid UTF-8, such as those from a Redis client.
  return typeof body.value === "string" && body.content_type !== undefined ? Buffer.from(body.value) : body.value;
}

export function entryOf(body: Body): Entry {
  const { version, expires_in_ms: expiresInMs = null, tags = [] } = body;
  return { key: keyOf(body), value: valueOf(body), version: BigInt(version), expiresInMs, tags };
}
