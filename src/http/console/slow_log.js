// Slow log view: the latest slow operations of all nodes, and where their time went.

import { get } from './api.js';
import { byId, el, field, setText } from './dom.js';
import * as format from './format.js';
import { pollWhileShown } from './report.js';
import { table, textView } from './table.js';

const SHOWN_MAX = 50;
// The field and the label of each phase: waiting for a log entry, from then until it was applied,
// confirming the leadership for a read, and waiting for the node to which the request was forwarded.
const PHASES = [['queued_ms', 'queued'], ['applied_ms', 'replication'], ['read_index_ms', 'read index'], ['forwarded_ms', 'forwarded']];

const duration = (ms) => format.latency(ms / 1000);
const client = (entry) => entry.client_name ?? entry.client ?? '–';

function operation({ operation: name, protocol, commands, script }) {
  const text = protocol === 'http' ? `HTTP ${name}` : name.toUpperCase();
  return [text, script, commands && `(batch of ${format.count(commands)})`].filter(Boolean).join(' ');
}

function keys({ key, keys: count }) {
  if (key === null || key === undefined) return count === 0 ? '–' : `${format.count(count)} not shown`;
  return count > 1 ? `${key} +${format.count(count - 1)}` : key;
}

function phases(entry) {
  return PHASES.filter(([name]) => entry[name]).map(([name, label]) => `${label} ${duration(entry[name])}`).join(', ') || '–';
}

const COLUMNS = [
  { title: 'Operation', header: true, text: operation },
  { title: 'Ended', text: (entry) => format.moment(entry.at_ms) },
  { title: 'Duration', number: true, text: (entry) => duration(entry.took_ms) },
  { title: 'Key', make: () => textView(keys, { class: 'preview' }) },
  { title: 'Node', number: true, text: ({ node }) => node },
  { title: 'Client', text: client },
  { title: 'Time spent', wrap: true, text: phases },
];

/** Builds the view. Returns a function that reloads it. */
export function startSlowLog() {
  let entries = [];
  const list = table({ caption: 'Slow log', columns: COLUMNS, keyOf: (entry) => `${entry.node} ${entry.id} ${entry.at_ms}`, empty: 'No slow operations.' });
  const missing = el('p', { class: 'warning', hidden: true });
  const more = el('p', { class: 'hint' });
  const show = () => {
    const text = filter.value.trim().toLowerCase();
    const matching = entries.filter((entry) => `${operation(entry)} ${keys(entry)} ${client(entry)}`.toLowerCase().includes(text));
    list.update(matching.slice(0, SHOWN_MAX));
    setText(more, matching.length > SHOWN_MAX ? `Showing the latest ${SHOWN_MAX} of ${format.count(matching.length)}.` : '');
  };
  const filter = el('input', { type: 'search', autocomplete: 'off', spellcheck: 'false', oninput: show });
  const reload = pollWhileShown('slow-log', async () => {
    // The default reader keeps a number such as 12.0 as raw JSON text, but the durations are needed as numbers.
    const { slow, unreachable } = await get('/v1/cluster/slow?timeout=6s', { read: (response) => response.json() });
    entries = slow;
    missing.hidden = unreachable.length === 0;
    setText(missing, `▲ Entries are missing: no response from ${unreachable.map((id) => `node ${id}`).join(', ')}.`);
    show();
  });
  byId('view-slow-log').append(el('p', { class: 'hint' }, 'The latest slow operations of all nodes, newest first.'),
    el('div', { class: 'row' }, field('Filter by command, key or client', filter)), missing, more, list.node);
  return reload;
}
