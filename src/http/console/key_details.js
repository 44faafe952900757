// Reads the type, size, tags and expiry time of keys, and a short preview of strings, without fetching whole values,
// which may be huge. The server does not count this as an access, so it makes a key neither hot nor recently used.

import { Problem, sendJson } from './api.js';
import { TYPES } from './collection_types.js';
import { el } from './dom.js';
import * as format from './format.js';
import { withoutOutcome } from './redis.js';
import { decodeBase64, lockOf, printable } from './value.js';

/** Bytes of a string that the list shows. */
const PREVIEW_BYTES = 80;

/**
 * Returns a row for each key, or null if it does not exist. `type` is undefined for a string. A key that cannot be read,
 * for example because its group has no leader, has a `problem`. A lock has a `lock`, unless its owner is too long for the
 * server's preview.
 */
export async function describe(namespace, keys) {
  if (keys.length === 0) return [];
  // A key has either `key` or, if it is not valid UTF-8, `key_b64`.
  const names = keys.map(({ key, key_b64: encoded }) => ({ key, key_b64: encoded }));
  const operations = names.map((name) => ({ op: 'get', ns: namespace, ...name }));
  const { results } = await sendJson('POST', '/v1/batch?preview=true', { operations }).catch(withoutOutcome);
  return results.map((found, at) => {
    const name = { ...names[at], namespace };
    if (found.status !== 200) return found.status === 404 ? null : { ...name, problem: new Problem(found.status, found) };
    const { type, tags, version, group, size, created_ms: createdMs, expires_in_ms: leftMs } = found;
    const bytes = type ? null : decodeBase64(found.preview_b64);
    const lock = bytes?.length === size ? lockOf(name, bytes) : null;
    const preview = lock ? `token ${lock.fence}, owner ${lock.owner}` : bytes && printable(bytes, PREVIEW_BYTES);
    return { ...name, type, tags, version, group, size, lock, preview, createdMs, expiresAtMs: leftMs === null ? null : Date.now() + leftMs };
  });
}

/** The length of a string in bytes, or the number of elements of a collection. */
export function sizeText({ type, size }) {
  return TYPES[type] ? `${format.count(size)} ${TYPES[type].unit[size === 1 ? 0 : 1]}` : format.bytes(size);
}

/** An element for each tag. */
export function tagList(tags) {
  return tags.map((tag) => el('span', { class: 'tag' }, tag));
}
