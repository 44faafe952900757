// Converts values between bytes and editable text. Pure functions. The server stores bytes and a media type.

import { namespaceSegment } from './api.js';

// Throws on invalid UTF-8, and keeps a leading byte order mark, so that the text encodes to the same bytes
// again.
const STRICT = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
const HEX_PAIRS = /^(?:[0-9a-fA-F]{2}\s*)*$/;
/** Bytes per `String.fromCharCode` call. Too many arguments would overflow the stack. */
const CHUNK = 8192;

/** How values are shown, by name, with the media type that a new value of this kind has. */
export const KINDS = {
  text: { label: 'Text', mediaType: 'text/plain; charset=utf-8' },
  json: { label: 'JSON', mediaType: 'application/json' },
  base64: { label: 'Bytes, as base64', mediaType: 'application/octet-stream' },
  hex: { label: 'Bytes, as hexadecimal', mediaType: 'application/octet-stream' },
};

/** The kind that suits a stored media type, provided that the bytes are valid UTF-8. */
export function kindOf(mediaType) {
  const essence = mediaType.split(';')[0].trim().toLowerCase();
  return essence === 'application/json' ? 'json' : 'text';
}

/** Renders bytes in the given format. Throws if the text would not round-trip through editing. */
export function toText(kind, bytes) {
  if (kind === 'base64') return encodeBase64(bytes);
  if (kind === 'hex') return [...bytes].map((byte, at) => byte.toString(16).padStart(2, '0') + (at % 16 === 15 ? '\n' : ' ')).join('').trim();
  const text = utf8(bytes);
  if (text === null) throw new Error('These bytes are not valid UTF-8; view them as base64 or hexadecimal.');
  // A textarea normalises every line ending to a line feed.
  if (text.includes('\r')) throw new Error('As text this would lose its carriage returns; edit it as base64 or hexadecimal.');
  return text;
}

/** Decodes bytes as UTF-8. Returns null if they are not valid. */
export function utf8(bytes) {
  try {
    return STRICT.decode(bytes);
  } catch {
    return null;
  }
}

const ESCAPES = { '\n': '\\n', '\r': '\\r', '\t': '\\t', '\\': '\\\\' };

/**
 * Bytes for display, shortened to `bytesMax`. As in redis-cli, control characters and binary data are escaped (`\xff`).
 * So are invisible characters such as direction overrides, with which a value could pass for another.
 */
export function printable(bytes, bytesMax = Infinity) {
  const hex = (part) => [...part].map((byte) => `\\x${byte.toString(16).padStart(2, '0')}`).join('');
  let end = Math.min(bytes.length, bytesMax);
  // Do not cut within a character, which has at most three continuation bytes.
  for (let back = 0; back < 3 && (bytes[end] & 0xc0) === 0x80; back += 1) end -= 1;
  const shown = bytes.subarray(0, end);
  const ascii = (byte) => ESCAPES[String.fromCharCode(byte)] ?? (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : hex([byte]));
  const text = utf8(shown)?.replace(/[\\\p{Cc}\p{Cf}]/gu, (found) => ESCAPES[found] ?? hex(new TextEncoder().encode(found)));
  return (text ?? [...shown].map(ascii).join('')) + (end < bytes.length ? '…' : '');
}

/** Parses text in the given format into bytes. Throws on invalid input. */
export function toBytes(kind, text) {
  if (kind === 'base64') return decodeBase64(text);
  if (kind === 'hex') return decodeHex(text);
  return new TextEncoder().encode(text);
}

/** Base64 with the standard alphabet, padded. */
export function encodeBase64(bytes) {
  let characters = '';
  for (let at = 0; at < bytes.length; at += CHUNK) characters += String.fromCharCode(...bytes.subarray(at, at + CHUNK));
  return btoa(characters);
}

/** Decodes base64, ignoring whitespace. */
export function decodeBase64(text) {
  try {
    return Uint8Array.from(atob(text.replace(/\s/g, '')), (character) => character.charCodeAt(0));
  } catch {
    throw new Error('Invalid base64: expected A–Z, a–z, 0–9, + and /, padded with =.');
  }
}

function decodeHex(text) {
  const trimmed = text.trim();
  if (!HEX_PAIRS.test(trimmed)) throw new Error('Invalid hexadecimal: expected pairs of 0–9 and a–f.');
  return Uint8Array.from(trimmed.match(/[0-9a-fA-F]{2}/g) ?? [], (pair) => parseInt(pair, 16));
}

// The value that the cluster writes for a lock. `JSON.parse` would round its fencing token, which has 64 bits.
const LOCK_VALUE = /^\{"owner":("(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*"),"fence":(\d{1,20})\}$/;
// The cluster takes no longer value for a lock.
const LOCK_VALUE_BYTES_MAX = 2048;

/** Returns the owner and the fencing token for display, or null unless the key is `lock:NAME` and has a lock's value. */
export function lockOf({ key }, bytes) {
  if (!key?.startsWith('lock:') || bytes.length > LOCK_VALUE_BYTES_MAX) return null;
  const found = LOCK_VALUE.exec(utf8(bytes) ?? '');
  return found && { owner: printable(new TextEncoder().encode(JSON.parse(found[1]))), fence: found[2] };
}

/** The key of a scan result, as bytes. */
export function keyBytes({ key, key_b64: encoded }) {
  return encoded === undefined ? new TextEncoder().encode(key) : decodeBase64(encoded);
}

/** Whether a text has no visible character. */
export function isBlank(text) {
  return /^[\s\p{Cc}\p{Cf}]*$/u.test(text);
}

/** A key for display: its text, in quotes if it is blank, or its base64 with a `base64:` prefix. */
export function keyText({ key, key_b64: encoded }) {
  if (encoded !== undefined) return `base64:${encoded}`;
  return isBlank(key) ? `"${printable(keyBytes({ key }))}"` : key;
}

/** Identifies a key. Unlike `keyText`, it differs for a binary key and the text that displays it. */
export function keyId({ key, key_b64: encoded }) {
  return encoded === undefined ? `text:${key}` : `base64:${encoded}`;
}

/** The path of a key's bytes in the raw view. Every byte that has a meaning in a path is encoded. */
export function rawPath(namespace, bytes) {
  const isUnreserved = (byte) => /[A-Za-z0-9_~.-]/.test(String.fromCharCode(byte));
  const coded = [...bytes].map((byte) => isUnreserved(byte) ? String.fromCharCode(byte) : `%${byte.toString(16).padStart(2, '0')}`).join('');
  if (coded === '.' || coded === '..') throw new Error('No browser can address the keys “.” and “..”; use quorate get, set and del.');
  return `/v1/raw/${namespaceSegment(namespace)}/${coded}`;
}
