// How each type of collection is paged and edited. No command here reads a whole collection.
//
// `page(key, position)` is the command for a page, and `parse(result, position)` returns its `rows` and the
// `next` position, or null. A row has one cell for each of `columns`. `create` returns the command for the
// first element of a new key. `add`, `edit` and `remove` return writes for `changeExisting`. Commands omit the
// key. No write creates the key, or changes an element that another client has changed. Only the last column
// can be edited.

import { GONE, replyBytes } from './redis.js';

/** Elements in a page. For hashes and sets this is a hint to the server. */
export const PAGE_ELEMENTS = 50;

const CHANGED = 'Another client has changed or removed this element. Reload to see the current contents.';
const ENTRY_GONE = 'The entry or its key has been deleted, or has expired.';
const EXISTS = 'This element exists already.';

function pairs(items) {
  return Array.from({ length: items.length / 2 }, (_, at) => [items[2 * at], items[2 * at + 1]]);
}

function scanned([cursor, items], toRows) {
  return { rows: toRows(items.map(replyBytes)), next: cursor === '0' ? null : cursor };
}

// Pages are requested with one extra row, which shows whether there is another page.
function ranged(rows, next) {
  return { rows: rows.slice(0, PAGE_ELEMENTS), next: rows.length > PAGE_ELEMENTS ? next() : null };
}

const unchanged = (check, expected, ...commands) => ({ check, expected, commands, conflict: CHANGED });
const absent = (check, command) => ({ check, expected: 0, commands: [command], conflict: EXISTS });

// Redis cannot remove by index, so the element is replaced by a unique value, which is then removed.
function removeAt([index, value]) {
  const marker = crypto.getRandomValues(new Uint32Array(4)).join('-');
  return unchanged(['LINDEX', index], value, ['LSET', index, marker], ['LREM', 1, marker]);
}

// `unit` names an element in the singular and the plural, `inputs` labels the inputs of `create` and `add`, and
// `first` is the position of the first page. A type can either be filtered by a pattern (`canMatch`), or has an
// input for the position, labelled `start`. With `hasManyFields`, the inputs can be repeated.
export const TYPES = {
  hash: {
    label: 'Hash', unit: ['field', 'fields'], columns: ['Field', 'Value'], inputs: ['Field', 'Value'], first: '0',
    canMatch: true,
    page: (key, cursor, pattern) => ['HSCAN', key, cursor, 'MATCH', pattern, 'COUNT', scanCount(pattern)],
    parse: (result) => scanned(result, pairs),
    create: ([name, value]) => ['HSET', name, value],
    add: ([name, value]) => absent(['HEXISTS', name], ['HSET', name, value]),
    edit: ([name, old], value) => unchanged(['HGET', name], old, ['HSETEX', 'KEEPTTL', 'FIELDS', 1, name, value]),
    remove: ([name, old]) => unchanged(['HGET', name], old, ['HDEL', name]),
  },
  list: {
    label: 'List', unit: ['element', 'elements'], columns: ['Index', 'Value'], inputs: ['Value'], first: 0,
    start: 'Start at index',
    page: (key, index) => ['LRANGE', key, index, Number(index) + PAGE_ELEMENTS],
    parse: (items, index) => ranged(items.map((item, at) => [String(Number(index) + at), replyBytes(item)]), () => Number(index) + PAGE_ELEMENTS),
    create: ([value]) => ['RPUSH', value],
    add: ([value]) => ({ commands: [['RPUSHX', value]], conflict: GONE }),
    edit: ([index, old], value) => unchanged(['LINDEX', index], old, ['LSET', index, value]),
    remove: removeAt,
  },
  set: {
    label: 'Set', unit: ['member', 'members'], columns: ['Member'], inputs: ['Member'], first: '0',
    canMatch: true,
    page: (key, cursor, pattern) => ['SSCAN', key, cursor, 'MATCH', pattern, 'COUNT', scanCount(pattern)],
    parse: (result) => scanned(result, (members) => members.map((member) => [member])),
    create: ([member]) => ['SADD', member],
    add: ([member]) => absent(['SISMEMBER', member], ['SADD', member]),
    remove: ([member]) => unchanged(['SISMEMBER', member], 1, ['SREM', member]),
  },
  zset: {
    label: 'Sorted set', unit: ['member', 'members'], columns: ['Member', 'Score'], inputs: ['Member', 'Score'], first: 0,
    start: 'Start at rank',
    page: (key, rank) => ['ZRANGE', key, rank, Number(rank) + PAGE_ELEMENTS, 'WITHSCORES'],
    parse: (items, rank) => ranged(pairs(items).map(([member, score]) => [replyBytes(member), score]), () => Number(rank) + PAGE_ELEMENTS),
    create: ([member, score]) => ['ZADD', score, member],
    add: ([member, score]) => ({ ...absent(['ZSCORE', member], ['ZADD', score, member]), expected: null }),
    edit: ([member, old], score) => unchanged(['ZSCORE', member], old, ['ZADD', score, member]),
    remove: ([member, old]) => unchanged(['ZSCORE', member], old, ['ZREM', member]),
  },
  stream: {
    label: 'Stream', unit: ['entry', 'entries'], columns: ['ID', 'Fields'], inputs: ['Field', 'Value'], first: '+',
    start: 'Start at ID', hasManyFields: true,
    page: (key, id) => ['XREVRANGE', key, id, '-', 'COUNT', PAGE_ELEMENTS + 1],
    parse: (entries) => ranged(entries.map(([id, fields]) => [id, pairs(fields.map(replyBytes))]), () => entries.at(-1)[0]),
    create: (fields) => ['XADD', '*', ...fields],
    add: (fields) => ({ commands: [['XADD', 'NOMKSTREAM', '*', ...fields]], conflict: GONE }),
    remove: ([id]) => ({ commands: [['XDEL', id]], conflict: ENTRY_GONE }),
  },
};

/** Elements that one step of a search examines. */
const SEARCH_ELEMENTS = 5000;

function scanCount(pattern) {
  return pattern === '*' ? PAGE_ELEMENTS : SEARCH_ELEMENTS;
}
