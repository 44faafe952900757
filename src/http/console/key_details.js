// Reads the type, size, tags and expiry of keys without reading their values, which may be huge.

import { Problem, sendJson } from './api.js';
import { TYPES } from './collection_types.js';
import { el } from './dom.js';
import * as format from './format.js';
import { database, readAll, replyBytes, withoutOutcome } from './redis.js';
import { keyBytes, printable } from './value.js';

/** Bytes of a string that the list shows. */
const PREVIEW_BYTES = 80;

/**
 * Returns a row for each key, or null if it does not exist. `type` is undefined for a string. A key that cannot be read,
 * for example because its group has no leader, has a `problem`.
 */
export async function describe(namespace, keys) {
  if (keys.length === 0) return [];
  const names = keys.map(({ key, key_b64: encoded }) => ({ key, key_b64: encoded }));
  const operations = names.map((name) => ({ op: 'get', ns: namespace, ...name }));
  const [db, { results }] = await Promise.all([database(namespace),
    sendJson('POST', '/v1/batch?values=false', { operations }).catch(withoutOutcome)]);
  const rows = results.map((found, at) => {
    const name = { ...names[at], namespace, db };
    if (found.status !== 200) return found.status === 404 ? null : { ...name, problem: new Problem(found.status, found) };
    const { type, tags, version, group, expires_in_ms: leftMs } = found;
    return { ...name, type, tags, version, group, expiresAtMs: leftMs === null ? null : Date.now() + leftMs };
  });
  const readable = rows.filter((row) => row && !row.problem);
  const strings = readable.filter(({ type }) => !type);
  const replies = await readAll(db, [...readable.map((row) => [TYPES[row.type]?.length ?? 'STRLEN', keyBytes(row)]),
    ...strings.map((row) => ['GETRANGE', keyBytes(row), 0, PREVIEW_BYTES])]);
  // A command fails if the key has changed its type meanwhile. That leaves its cell empty.
  readable.forEach((row, at) => { row.size = replies[at].result; });
  strings.forEach((row, at) => { row.preview = printable(replyBytes(replies[readable.length + at].result ?? ''), PREVIEW_BYTES); });
  return rows;
}

/** The length of a string in bytes, or the number of elements of a collection. */
export function sizeText({ type, size }) {
  return TYPES[type] ? `${format.count(size)} ${TYPES[type].unit[size === 1 ? 0 : 1]}` : format.bytes(size);
}

/** An element for each tag. */
export function tagList(tags) {
  return tags.map((tag) => el('span', { class: 'tag' }, tag));
}
