// Namespaces view: usage, quotas and settings of each namespace.

import { conflict, find, get, namespaceSegment, sendJson } from './api.js';
import { confirm } from './confirm.js';
import { attempt, buttons, changes, form, open, required } from './dialog.js';
import { byId, el, field, select, setAttribute, setText } from './dom.js';
import * as format from './format.js';
import { pollWhileShown } from './report.js';
import { table } from './table.js';

const EVICTIONS = ['volatile-s3-fifo', 'volatile-lru', 'volatile-lfu', 'volatile-ttl', 's3-fifo', 'lru', 'lfu', 'none'];
const REPLICATIONS = [
  ['', 'sync: nothing is lost'],
  ['semi-sync', 'semi-sync: a majority that loses power loses the last writes'],
  ['async', 'async: a leader that dies loses the last writes'],
];
/** The numeric settings: name, form label, and formatter for the summary column. */
const NUMBERS = [
  ['memory_max_bytes', 'Memory quota (whole cluster), bytes', null],
  ['keys_max', 'Key quota (whole cluster)', null],
  ['default_ttl_ms', 'Default TTL, ms', (ms) => `default TTL ${format.left(ms)}`],
  ['ttl_max_ms', 'Maximum TTL, ms', (ms) => `max TTL ${format.left(ms)}`],
  ['ttl_jitter_percent', 'TTL jitter (maximum random reduction), %', (percent) => `jitter ${percent} %`],
  ['idle_ttl_ms', 'Idle TTL (expire unused keys), ms', (ms) => `idle TTL ${format.left(ms)}`],
  ['operations_per_second', 'Rate limit per node, operations/s', (rate) => `${format.count(rate)} operations/s`],
  ['compress_min_bytes', 'Compression threshold, bytes', (bytes) => `compressed from ${format.bytes(bytes)}`],
];

const path = (name) => `/v1/namespaces/${namespaceSegment(name)}`;
const usageOf = (used, quota) => (quota === undefined ? used : `${used} of ${quota}`);

function otherSettings({ settings }) {
  const given = NUMBERS.filter(([name, , show]) => show && settings[name] !== undefined);
  const events = settings.key_events ? [`events ${settings.key_events}`] : [];
  const replication = settings.replication_mode ? [settings.replication_mode] : [];
  return [...replication, ...given.map(([name, , show]) => show(settings[name])), ...events].join(', ') || '–';
}

function nameCell() {
  const node = el('a', {});
  return { node, update: ({ name }) => {
    setText(node, name);
    setAttribute(node, 'href', `#/keys/${encodeURIComponent(name)}`);
  } };
}

function actionsCell() {
  let row = null;
  const change = el('button', { type: 'button', class: 'quiet', onclick: () => edit(row) }, 'Change…');
  const remove = el('button', { type: 'button', class: 'quiet', onclick: () => confirmDelete(row) }, 'Delete…');
  return { node: el('span', {}, change, remove), update: (item) => {
    row = item;
    remove.hidden = item.name === 'default';
    setAttribute(change, 'aria-label', `Change the namespace ${item.name}…`);
    setAttribute(remove, 'aria-label', `Delete the namespace ${item.name}…`);
  } };
}

const COLUMNS = [
  { title: 'Namespace', header: true, make: nameCell },
  { title: 'DB', number: true, text: ({ db }) => String(db) },
  { title: 'Keys', number: true, text: ({ keys, settings }) =>
    usageOf(format.count(keys), settings.keys_max && format.count(settings.keys_max)) },
  { title: 'Bytes', number: true, text: ({ bytes, settings }) =>
    usageOf(format.bytes(bytes), settings.memory_max_bytes && format.bytes(settings.memory_max_bytes)) },
  { title: 'With TTL', number: true, text: ({ expiring }) => format.count(expiring) },
  { title: 'Eviction', text: ({ eviction }) => eviction },
  { title: 'Other settings', text: otherSettings },
  { title: 'Settings', make: actionsCell },
];

/** Reads a namespace again. Throws if it has been deleted, even if another one has its name now. */
async function reread({ name, db }) {
  const now = await find(path(name));
  if (now?.db !== db) throw conflict(`The namespace ${name} has been deleted meanwhile.`);
  return now;
}

// A request by name could create the namespace again, or reach its successor. One by database number cannot.
async function sendTo(row, method, body) {
  await reread(row);
  return sendJson(method, path(String(row.db)), body);
}

// `PATCH` erases nothing, even if someone else creates the namespace between the two requests.
async function create(name, settings) {
  if (await find(path(name))) throw conflict(`The namespace ${name} exists already.`);
  return sendJson('PATCH', path(name), settings);
}

/** Opens the settings dialog for a namespace, or for a new one if `row` is null. */
function edit(row) {
  const settings = row?.settings ?? {};
  const name = el('input', { type: 'text', autocomplete: 'off', spellcheck: 'false' });
  const options = [['', 'as in default'], ...EVICTIONS.map((eviction) => [eviction, eviction])];
  const eviction = select(options, settings.eviction ?? '');
  const replication = select(REPLICATIONS, settings.replication_mode === 'sync' ? '' : settings.replication_mode ?? '');
  const inputs = NUMBERS.map(([setting, label]) => {
    const input = el('input', { type: 'number', min: 1, step: 1, inputmode: 'numeric', value: settings[setting] });
    return { setting, input, node: field(label, input) };
  });
  const events = el('input', { type: 'text', autocomplete: 'off', spellcheck: 'false', value: settings.key_events ?? '' });
  // An empty field is null, which clears its setting.
  const read = () => ({
    eviction: eviction.value || null, replication_mode: replication.value || null, key_events: events.value || null,
    ...Object.fromEntries(inputs.map(({ setting, input }) => [setting, input.value === '' ? null : Number(input.value)])),
  });
  const shown = read();
  const send = () => {
    const wrong = inputs.find(({ input }) => !input.validity.valid);
    if (wrong) throw new Error(`${wrong.setting} must be a positive integer.`);
    const changed = changes(shown, read());
    return row ? sendTo(row, 'PATCH', changed) : create(required(name).trim(), changed);
  };
  const feedback = el('div');
  const save = el('button', { type: 'submit', class: 'primary' }, row ? 'Save' : 'Create');
  const submit = attempt(feedback, save, send, () => dialog.close());
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const hint = el('p', { class: 'hint' }, 'Leave a field empty for no limit.');
  const content = form(submit, row ? null : field('Name', name), field('Eviction', eviction), hint,
    ...inputs.map(({ node }) => node), field('Keyspace events, such as KEx', events),
    field('Replication mode', replication), feedback, buttons(cancel, save));
  const dialog = open(row ? `Settings of ${row.name}` : 'New namespace', [content], { wide: true });
  (row ? eviction : name).focus();
}

function confirmDelete(row) {
  let keys = null;
  return confirm({
    title: `Delete the namespace ${row.name}`, danger: true,
    load: async () => { ({ keys } = await reread(row)); },
    plan: () => [keys === null ? 'Its keys are deleted.' : `Its ${format.count(keys)} keys are deleted.`, 'Its settings and its name are removed.'],
    button: () => `Delete ${row.name}`,
    send: () => sendTo(row, 'DELETE'),
  });
}

/** Builds the view. Returns a function that reloads it. */
export function startNamespaces() {
  const list = table({ caption: 'Namespaces', columns: COLUMNS, keyOf: ({ name }) => name });
  const reload = pollWhileShown('namespaces', async () => list.update((await get('/v1/namespaces?timeout=6s')).namespaces));
  byId('view-namespaces').append(
    el('p', { class: 'hint' }, 'Each namespace has its own keys and quotas. Redis clients reach it with SELECT and its DB number.'),
    list.node,
    buttons(el('button', { type: 'button', onclick: reload }, 'Refresh'), el('button', { type: 'button', onclick: () => edit(null) }, 'New namespace…')));
  return reload;
}
