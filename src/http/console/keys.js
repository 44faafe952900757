// Keys view: a tree of prefixes beside a paginated, live-updating prefix scan of a namespace.

import { get, namespaceSegment } from './api.js';
import { byId, el, field, setAttribute, setText } from './dom.js';
import { form } from './dialog.js';
import { editEntry, newEntry } from './entry.js';
import * as format from './format.js';
import { describe, sizeText, tagList } from './key_details.js';
import { keyTree } from './key_tree.js';
import { watch } from './live.js';
import { problemBox } from './problem.js';
import { table, textView } from './table.js';
import { sessionSignal } from './token.js';
import { keyId, keyText } from './value.js';

const PAGE_KEYS = 50;
// How often the countdowns to the keys' expiry are redrawn.
const COUNT_EVERY_MS = 1000;
/** Changes within this interval are batched into one request. */
const SHOW_EVERY_MS = 200;
/** Maximum number of rows that live updates can grow the list to. */
const LIVE_ROWS_MAX = 500;
/** How long the first page waits for the watch to open. */
const WATCH_WAIT_MS = 1000;

function tagsCell() {
  const node = el('span', { class: 'tags' });
  let shown = null;
  return { node, update: ({ tags }) => {
    if (tags !== shown) node.replaceChildren(...tagList(tags ?? []));
    shown = tags;
  } };
}

function expiresIn({ expiresAtMs }) {
  return expiresAtMs === undefined ? '–' : format.left(expiresAtMs === null ? null : expiresAtMs - Date.now());
}

function keyCell(changed) {
  const node = el('button', { type: 'button', class: 'link key-name' });
  let row = null;
  node.addEventListener('click', () => editEntry(row.namespace, row, changed));
  return { node, update: (item) => {
    row = item;
    setText(node, keyText(item));
    setAttribute(node, 'aria-haspopup', 'dialog');
  } };
}

const columns = (changed) => [
  { title: 'Key', header: true, make: () => keyCell(changed) },
  { title: 'Type', text: ({ type, lock, problem }) => (problem ? '–' : type ?? (lock ? 'lock' : 'string')) },
  { title: 'Size', number: true, text: sizeText },
  { title: 'Value', make: () => textView(({ preview, problem }) => (problem ? `▲ ${problem.title}` : preview ?? ''), { class: 'preview' }) },
  { title: 'Tags', make: tagsCell },
  { title: 'Expires in', number: true, text: expiresIn },
  { title: 'Version', number: true, text: ({ version }) => version ?? '–' },
];

async function page(namespace, prefix, cursor) {
  const query = new URLSearchParams({ prefix, limit: PAGE_KEYS, values: false, ...(cursor && { cursor }) });
  const body = await get(`/v1/kv/${namespaceSegment(namespace)}?${query}`);
  return { rows: (await describe(namespace, body.entries)).filter(Boolean), cursor: body.cursor };
}

/** State of the key list: the current query, the rows loaded so far, and the watch that updates them. */
class Browser {
  rows = [];
  cursor = null;
  // The number of the newest page request, by which superseded responses are recognised.
  latestRequest = 0;
  busy = false;
  /** Ends the watch; null while there is none. */
  watching = null;
  /** Keys that the watch reported and that have not been read again yet, by `keyId`. */
  stale = new Map();
  isUpdating = false;
  /** Why the rows are not being updated, or null while they are. */
  notLive = null;
  /** Whether the watch has reported new keys for which the list had no room. */
  hasOverflowed = false;
  /** The timer of the first page, while that waits for the watch. */
  waiting = null;
  /** Why the last page failed, or null. */
  problem = null;

  constructor(show) {
    this.show = show;
  }

  /** Begins again. The first page waits for the watch, so that no change is missed in between. */
  begin(namespace, prefix) {
    Object.assign(this, { namespace, prefix, busy: true, problem: null, notLive: 'The node has not started to report changes.' });
    this.latestRequest += 1;
    this.show();

    clearTimeout(this.waiting);
    this.waiting = setTimeout(() => this.scan(), WATCH_WAIT_MS);
    this.subscribe();
  }

  /** Replaces the rows with the first page. */
  scan() {
    clearTimeout(this.waiting);
    Object.assign(this, { waiting: null, cursor: null, stale: new Map(), hasOverflowed: false });
    this.more([]);
  }

  subscribe() {
    this.unsubscribe();
    this.watching = new AbortController();
    const query = new URLSearchParams({ prefix: this.prefix, values: false });
    watch(`/v1/watch/${encodeURIComponent(this.namespace)}?${query}`, this.watching.signal, (name, data) => this.onEvent(name, data));
  }

  unsubscribe() {
    this.watching?.abort();
    this.watching = null;
  }

  onEvent(name, data) {
    if (byId('view-keys').hidden) return this.unsubscribe();
    if (name === 'lost') return this.onLost(data);
    if (name === 'open') this.notLive = null;
    // Changes were missed before `open` and `reset`, and `invalidate` deletes by tag or prefix without naming the keys.
    if (['open', 'reset', 'invalidate'].includes(name)) return this.scan();
    if (!['put', 'delete', 'expire', 'evict'].includes(name)) return;

    const id = keyId(data);
    if (this.rows.length + this.stale.size < LIVE_ROWS_MAX || this.rows.some((row) => keyId(row) === id)) {
      this.stale.set(id, data);
    } else if (name === 'put' && !this.hasOverflowed) {
      this.hasOverflowed = true;
      this.show();
    }
    if (!this.isUpdating) this.update();
  }

  onLost(problem) {
    this.notLive = problem?.title ?? 'The node has stopped reporting changes.';
    if (this.waiting === null) this.show();
    else this.scan();
  }

  /** Reads the stale keys again, one request at a time, and never while a page loads, which could overwrite the result. */
  async update() {
    this.isUpdating = true;
    while (this.stale.size > 0) {
      await new Promise((wake) => setTimeout(wake, SHOW_EVERY_MS));
      if (this.busy) continue;
      const { stale, latestRequest } = this;
      const keys = [...stale.values()].slice(0, PAGE_KEYS);
      for (const key of keys) stale.delete(keyId(key));
      const found = await describe(this.namespace, keys).catch(() => null);
      // A page was requested meanwhile, so these keys are read again after it.
      if (latestRequest !== this.latestRequest) {
        for (const key of keys) stale.set(keyId(key), key);
        continue;
      }
      found?.forEach((row, at) => this.replace(keyId(keys[at]), row));
      // Without these changes the list is wrong. A new scan either corrects it, or shows the problem.
      if (found === null) this.scan();
      else this.show();
    }
    this.isUpdating = false;
  }

  /** Adds or replaces a row, or removes it if `row` is null. */
  replace(id, row) {
    const at = this.rows.findIndex((known) => keyId(known) === id);
    this.rows = this.rows.toSpliced(Math.max(at, 0), at < 0 ? 0 : 1, ...(row ? [row] : []));
  }

  /**
   * Appends the next page to `before`. The old rows stay visible while it loads, so that they keep the focus. Responses
   * to superseded requests are discarded.
   */
  async more(before = this.rows) {
    const generation = this.latestRequest += 1;
    Object.assign(this, { busy: true, problem: null });
    this.show();
    try {
      const { rows, cursor } = await page(this.namespace, this.prefix, this.cursor);
      if (generation !== this.latestRequest) return;
      // A key that the watch added may also be on the next page.
      const known = new Set(rows.map(keyId));
      Object.assign(this, { rows: [...before.filter((row) => !known.has(keyId(row))), ...rows], cursor, busy: false });
      this.show();
    } catch (problem) {
      if (generation !== this.latestRequest) return;
      Object.assign(this, { rows: before, busy: false, problem });
      this.show();
    }
  }
}

function statusText({ rows, cursor, busy, problem, notLive, hasOverflowed }) {
  if (busy) return 'Scanning…';
  if (problem) return 'The scan failed.';
  const found = rows.length === 1 ? '1 key' : `${format.count(rows.length)} keys`;
  if (notLive) return `${found} shown. ▲ The list may be out of date: ${notLive}`;
  return `${found}${cursor === null && !hasOverflowed ? ' in total.' : ' so far; there are more.'}`;
}

// A hand-typed URL may have invalid percent-encoding.
function decoded(name) {
  try {
    return decodeURIComponent(name);
  } catch {
    return name;
  }
}

/** Builds the view. Returns a function that shows a namespace (initially the default one). */
export function startKeys() {
  const namespace = el('input', { type: 'text', value: 'default', required: true, autocomplete: 'off', spellcheck: 'false' });
  const prefix = el('input', { type: 'text', autocomplete: 'off', spellcheck: 'false' });
  const status = el('p', { class: 'hint', role: 'status' }, 'Scanning…');
  const errorBox = el('div');
  const more = el('button', { type: 'button', hidden: true, onclick: () => browser.more() }, `Next ${PAGE_KEYS} keys`);
  const tree = keyTree((chosenNamespace, chosenPrefix) => {
    [namespace.value, prefix.value] = [chosenNamespace, chosenPrefix];
    browser.begin(chosenNamespace, chosenPrefix);
  });
  const scan = () => {
    tree.begin(namespace.value, prefix.value);
    browser.begin(namespace.value, prefix.value);
  };
  const reload = () => browser.begin(browser.namespace, browser.prefix);
  const list = table({ caption: 'Keys', columns: columns(reload), keyOf: keyId, empty: '' });
  let shownProblem = null;
  const browser = new Browser(() => {
    const { rows, cursor, busy, problem } = browser;
    list.update(rows);
    more.hidden = cursor === null;
    more.disabled = busy;
    if (problem !== shownProblem) errorBox.replaceChildren(...(problem ? [problemBox(problem, () => browser.more())] : []));
    shownProblem = problem;
    setText(status, statusText(browser));
  });
  const fields = form(scan, el('div', { class: 'row' }, field('Namespace', namespace), field('Key or prefix', prefix),
    el('button', { type: 'submit', class: 'primary' }, 'Scan'),
    el('button', { type: 'button', onclick: () => editEntry(namespace.value, { key: prefix.value }, scan) }, 'Open this key'),
    el('button', { type: 'button', onclick: () => newEntry(namespace.value, prefix.value, scan) }, 'New key…')));
  fields.setAttribute('role', 'search');
  byId('view-keys').append(fields, el('div', { class: 'key-browser' }, tree.node, el('div', {}, status, errorBox, list.node, more)));
  const counting = setInterval(() => byId('view-keys').hidden || list.update(browser.rows), COUNT_EVERY_MS);
  sessionSignal().addEventListener('abort', () => {
    clearInterval(counting);
    browser.unsubscribe();
  });
  return (name) => {
    if (name === '' && browser.watching !== null) return;
    if (name !== '') {
      namespace.value = decoded(name);
      byId('view-keys').querySelector('h1').focus();
    }
    scan();
  };
}
