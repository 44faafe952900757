// Reads the key that a dialog shows, and writes it only while it is still that key. A version cannot decide this alone,
// because it also changes when a TTL is renewed or an element is written. So a key is the same while it has the same type
// and creation time, and a string also the same value. The value of a lock is its owner and its fencing token.

import { call, conflict, invalid, Problem, readBytes, sendJson } from './api.js';
import { describe } from './key_details.js';
import { GONE } from './redis.js';
import { encodeBase64, keyBytes, lockOf, rawPath } from './value.js';

/** Attempts at a write, each of which fails if the key changes between the check and the write. */
const ATTEMPTS_MAX = 10;

const pathOf = (entry) => rawPath(entry.namespace, keyBytes(entry));

async function describeOne(namespace, row) {
  const [found] = await describe(namespace, [row]);
  if (found?.problem) throw found.problem;
  return found;
}

// The value is read after the description, so a write that finds the described version finds this value too.
async function withValue(found) {
  const { headers, body } = await call('GET', pathOf(found), { read: readBytes });
  // Only a collection has this header.
  if (headers.has('X-Quorate-Type')) throw conflict('The type of the key has just changed.');
  return { ...found, bytes: body, mediaType: headers.get('Content-Type') ?? 'application/octet-stream', lock: lockOf(found, body) };
}

/** Returns a key as `describe` does. A string also has its `bytes` and its `mediaType`. */
export async function readKey(namespace, row) {
  const found = await describeOne(namespace, row);
  if (found === null) throw new Problem(404, { title: 'No such key', detail: 'The key does not exist or has expired.' });
  return found.type ? found : withValue(found);
}

/** Returns the current state of a key that `readKey` returned. Throws a conflict if it is gone, or no longer the same. */
export async function reread(shown) {
  const found = await describeOne(shown.namespace, shown);
  if (found === null) throw conflict(GONE);

  const replaced = () => conflict(`Another client has replaced this key, which now has: ${found.preview ?? `a ${found.type}`}. Reload to see it.`);
  if (found.type !== shown.type || found.createdMs !== shown.createdMs) throw replaced();
  if (found.type) return found;
  if (isSameVersion(found, shown)) return { ...shown, expiresAtMs: found.expiresAtMs };
  if (found.size !== shown.size || found.preview !== shown.preview) throw replaced();

  const now = await withValue(found);
  if (now.bytes.length !== shown.bytes.length || now.bytes.some((byte, at) => byte !== shown.bytes[at])) throw replaced();
  return now;
}

/** Whether two states of a key have the same version. One that JavaScript would round is kept as raw JSON. */
export function isSameVersion(one, other) {
  return JSON.stringify(one.version) === JSON.stringify(other.version);
}

// Calls `write(entry)` with the key's current state. That write must depend on the entry's version.
// `check(entry)` may throw to prevent it.
async function ifSame(shown, write, check = () => {}) {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt += 1) {
    const now = await reread(shown);
    check(now);
    try {
      return await write(now);
    } catch (problem) {
      if (problem.status !== 412) throw problem;
    }
  }
  throw conflict('The key changes too often to check that it is still the one shown. To write it without this check, use the view “Command line”.');
}

/** Applies an operation of a batch to the key, if it is still the same key and `check(now)` passes. */
export function writeKey(shown, operation, check) {
  return ifSame(shown, async ({ namespace, key, key_b64: encoded, version }) => {
    const operations = [{ ...operation, ns: namespace, key, key_b64: encoded, if_version: version }];
    const { results: [result] } = await sendJson('POST', '/v1/batch', { operations });
    if (result.status >= 300) throw new Problem(result.status, result);
  }, check);
}

/** Replaces a string, if it is still the same key. It keeps its tags, and its expiry if `ttlMs` is undefined. */
export function writeValue(shown, { bytes, mediaType }, ttlMs) {
  return ifSame(shown, ({ version, tags }) => {
    // The API shows the bytes of a tag that are not UTF-8 as U+FFFD. Written back, it would no longer invalidate the key.
    if (tags?.some((tag) => tag.includes('\ufffd'))) throw invalid('A tag of this key is not UTF-8, and would be lost. Write the key with CACHE.SET.');

    const ttl = ttlMs === undefined ? { keep_ttl: true } : { ttl_ms: ttlMs };
    const body = JSON.stringify({ value_b64: encodeBase64(bytes), content_type: mediaType, tags, ...ttl });
    const headers = { 'If-Match': `"${JSON.stringify(version)}"`, 'Content-Type': 'application/json' };
    return call('PUT', pathOf(shown).replace('/v1/raw/', '/v1/kv/'), { headers, body });
  });
}

/** Deletes the key, if it is still the same key. `check` is as for `writeKey`, and ignored for a lock. */
export async function deleteKey(shown, check) {
  if (!shown.lock) return writeKey(shown, { op: 'delete' }, check);

  // Unlike a version, the fencing token survives any number of renewals.
  await reread(shown);
  const fence = `${encodeURIComponent(shown.key.slice('lock:'.length))}=${shown.lock.fence}`;
  return call('DELETE', pathOf(shown), { headers: { 'X-Quorate-Fence': fence } });
}
