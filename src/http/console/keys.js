// Keys view: a paginated, live-updating prefix scan of a namespace.

import { get } from './api.js';
import { byId, el, field, setAttribute, setText } from './dom.js';
import { form } from './dialog.js';
import { editEntry, newEntry } from './entry.js';
import * as format from './format.js';
import { watch } from './live.js';
import { problemBox } from './problem.js';
import { table, textView } from './table.js';
import { keyText } from './value.js';

const PAGE_KEYS = 50;
/** Characters of a value in the list. */
const PREVIEW_CHARS = 80;
const COUNT_EVERY_MS = 1000;
/** Changes within this interval are batched into one render. */
const SHOW_EVERY_MS = 200;
/** Maximum number of rows that live updates can grow the list to. */
const LIVE_ROWS_MAX = 500;

function preview({ value, value_b64: encoded }) {
  const text = encoded === undefined ? (typeof value === 'string' ? value : JSON.stringify(value)) : `base64:${encoded}`;
  return text.length > PREVIEW_CHARS ? `${text.slice(0, PREVIEW_CHARS)}…` : text;
}

function kind({ type, value, value_b64: encoded }) {
  if (type !== undefined) return type;
  if (encoded !== undefined) return 'bytes';
  return typeof value === 'string' ? 'text' : 'JSON';
}

const leftMs = ({ expires_in_ms: ms, readMs }) => (ms === null ? null : Math.max(0, ms - (Date.now() - readMs)));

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
  { title: 'Kind', text: kind },
  { title: 'Value', make: () => textView(preview, { class: 'preview' }) },
  { title: 'Version', number: true, text: ({ version }) => version },
  { title: 'Expires in', number: true, text: (item) => format.left(leftMs(item)) },
  { title: 'Modified', number: true, text: (item) => format.moment(item.modified_ms) },
];

async function page(namespace, prefix, cursor) {
  const query = new URLSearchParams({ prefix, limit: PAGE_KEYS, ...(cursor && { cursor }) });
  const body = await get(`/v1/kv/${encodeURIComponent(namespace)}?${query}`);
  const readMs = Date.now();
  return { rows: body.entries.map((entry) => ({ ...entry, namespace, readMs })), cursor: body.cursor };
}

/** State of the key list: the current query, the rows loaded so far, and the watch that updates them. */
class Browser {
  rows = [];
  cursor = null;
  latestRequest = 0;
  busy = false;
  /** Ends the watch; null while there is none. */
  watching = null;
  renderTimer = null;

  constructor(show) {
    this.show = show;
  }

  /** Begins again with the first page. */
  async begin(namespace, prefix) {
    Object.assign(this, { namespace, prefix, cursor: null });
    this.subscribe();
    await this.more([]);
  }

  /** Starts the watch. It is opened before the first page is fetched, so that no change is missed in between. */
  subscribe() {
    this.unsubscribe();
    this.watching = new AbortController();
    const query = new URLSearchParams({ prefix: this.prefix });
    const { signal } = this.watching;
    watch(`/v1/watch/${encodeURIComponent(this.namespace)}?${query}`, signal, (name, data) => signal.aborted || this.onEvent(name, data));
  }

  unsubscribe() {
    this.watching?.abort();
    this.watching = null;
  }

  onEvent(name, data) {
    if (byId('view-keys').hidden) return this.unsubscribe();
    if (name === 'reset' || name === 'invalidate') return this.begin(this.namespace, this.prefix);
    const others = this.rows.filter((row) => keyText(row) !== keyText(data));
    if (['delete', 'expire', 'evict'].includes(name)) this.rows = others;
    // An event without an entry means that the key has changed again, and another event follows.
    else if (name !== 'put' || data.modified_ms === undefined) return;
    else if (others.length < this.rows.length) this.rows = this.rows.map((row) => (keyText(row) === keyText(data) ? this.row(data) : row));
    else this.rows = [this.row(data), ...this.rows].slice(0, Math.max(LIVE_ROWS_MAX, this.rows.length));
    this.renderTimer ??= setTimeout(() => {
      this.renderTimer = null;
      this.show({ busy: this.busy });
    }, SHOW_EVERY_MS);
  }

  row(entry) {
    return { ...entry, namespace: this.namespace, readMs: Date.now() };
  }

  /**
   * Appends the next page to `before`. The old rows stay visible while it loads, so that they keep the focus. Responses
   * to superseded requests are discarded.
   */
  async more(before = this.rows) {
    const generation = this.latestRequest += 1;
    this.busy = true;
    this.show({ busy: true });
    try {
      const { rows, cursor } = await page(this.namespace, this.prefix, this.cursor);
      if (generation !== this.latestRequest) return;
      // A key that the watch added may also be on the next page.
      const known = new Set(rows.map(keyText));
      Object.assign(this, { rows: [...before.filter((row) => !known.has(keyText(row))), ...rows], cursor, busy: false });
      this.show({});
    } catch (problem) {
      if (generation !== this.latestRequest) return;
      Object.assign(this, { rows: before, busy: false });
      this.show({ problem });
    }
  }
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
  const scan = () => browser.begin(namespace.value, prefix.value);
  const list = table({ caption: 'Keys', columns: columns(scan), keyOf: keyText, empty: '' });
  const browser = new Browser(({ busy, problem }) => {
    list.update(browser.rows);
    more.hidden = browser.cursor === null;
    more.disabled = Boolean(busy);
    errorBox.replaceChildren(...(problem ? [problemBox(problem, () => browser.more())] : []));
    const found = browser.rows.length === 1 ? '1 key' : `${format.count(browser.rows.length)} keys`;
    setText(status, busy ? 'Scanning…' : `${found}${browser.cursor === null ? ' in total.' : ' so far; there are more.'}`);
    if (problem) setText(status, 'The scan failed.');
  });
  const fields = form(scan, el('div', { class: 'row' }, field('Namespace', namespace), field('Key or prefix', prefix),
    el('button', { type: 'submit', class: 'primary' }, 'Scan'),
    el('button', { type: 'button', onclick: () => editEntry(namespace.value, { key: prefix.value }, scan) }, 'Open this key'),
    el('button', { type: 'button', onclick: () => newEntry(namespace.value, prefix.value, scan) }, 'New key…')));
  fields.setAttribute('role', 'search');
  byId('view-keys').append(fields, status, errorBox, list.node, more);
  setInterval(() => byId('view-keys').hidden || list.update(browser.rows), COUNT_EVERY_MS);
  return (name) => {
    if (name === '' && browser.watching !== null) return;
    if (name !== '') {
      namespace.value = decoded(name);
      byId('view-keys').querySelector('h1').focus();
    }
    scan();
  };
}
