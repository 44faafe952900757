// Namespaces view: usage, quotas and settings of each namespace.

import { get, sendJson } from './api.js';
import { confirm } from './confirm.js';
import { attempt, buttons, form, open } from './dialog.js';
import { byId, el, field, select, setAttribute, setText } from './dom.js';
import * as format from './format.js';
import { problemBox } from './problem.js';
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

const path = (name) => `/v1/namespaces/${encodeURIComponent(name)}`;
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

function actionsCell(changed) {
  let row = null;
  const change = el('button', { type: 'button', class: 'quiet', onclick: () => edit(row, changed) }, 'Change…');
  const remove = el('button', { type: 'button', class: 'quiet', onclick: () => confirmDelete(row, changed) }, 'Delete…');
  return { node: el('span', {}, change, remove), update: (item) => {
    row = item;
    remove.hidden = item.name === 'default';
    setAttribute(change, 'aria-label', `Change the namespace ${item.name}…`);
    setAttribute(remove, 'aria-label', `Delete the namespace ${item.name}…`);
  } };
}

const columns = (changed) => [
  { title: 'Namespace', header: true, make: nameCell },
  { title: 'DB', number: true, text: ({ db }) => String(db) },
  { title: 'Keys', number: true, text: ({ keys, settings }) =>
    usageOf(format.count(keys), settings.keys_max && format.count(settings.keys_max)) },
  { title: 'Bytes', number: true, text: ({ bytes, settings }) =>
    usageOf(format.bytes(bytes), settings.memory_max_bytes && format.bytes(settings.memory_max_bytes)) },
  { title: 'With TTL', number: true, text: ({ expiring }) => format.count(expiring) },
  { title: 'Eviction', text: ({ eviction }) => eviction },
  { title: 'Other settings', text: otherSettings },
  { title: 'Settings', make: () => actionsCell(changed) },
];

/** Opens the settings dialog for a namespace, or for a new one if `row` is null. */
function edit(row, changed) {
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
  const readSettings = () => {
    const numbers = inputs.filter(({ input }) => input.value !== '' || input.validity.badInput);
    const invalid = numbers.find(({ input }) => !input.validity.valid);
    if (invalid) throw new Error(`${invalid.setting} must be a positive integer.`);
    const all = numbers.map(({ setting, input }) => [setting, Number(input.value)]);
    const texts = { eviction: eviction.value, replication_mode: replication.value, key_events: events.value };
    const given = Object.entries(texts).filter(([, text]) => text !== '');
    // The request replaces all settings. The loader, which fetches missing keys from an origin, has no
    // field here because it is configured with the CLI, so preserve it.
    const loader = settings.loader ? [['loader', settings.loader]] : [];
    return Object.fromEntries([...given, ...all, ...loader]);
  };
  const feedback = el('div');
  const save = el('button', { type: 'submit', class: 'primary' }, row ? 'Save' : 'Create');
  const submit = attempt(feedback, save, () => sendJson('PUT', path(row?.name ?? name.value), readSettings()), () => {
    dialog.close();
    changed();
  });
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const hint = el('p', { class: 'hint' }, 'Leave a field empty for no limit.');
  const content = form(submit, row ? null : field('Name', name), field('Eviction', eviction), hint,
    ...inputs.map(({ node }) => node), field('Keyspace events, such as KEx', events),
    field('Replication mode', replication), feedback, buttons(cancel, save));
  const dialog = open(row ? `Settings of ${row.name}` : 'New namespace', [content], { wide: true, closed: changed });
  (row ? eviction : name).focus();
}

function confirmDelete({ name, keys }, changed) {
  return confirm({
    title: `Delete the namespace ${name}`, danger: true,
    plan: () => [`Its ${format.count(keys)} keys are deleted.`, 'Its settings and its name are removed.'],
    button: () => `Delete ${name}`,
    send: async () => {
      const response = await sendJson('DELETE', path(name));
      changed();
      return response;
    },
  });
}

/** Builds the view. Returns a function that reloads it. */
export function startNamespaces() {
  const errorBox = el('div');
  const reload = async () => {
    try {
      list.update((await get('/v1/namespaces')).namespaces);
      errorBox.replaceChildren();
    } catch (problem) {
      errorBox.replaceChildren(problemBox(problem, reload));
    }
  };
  const list = table({ caption: 'Namespaces', columns: columns(reload), keyOf: ({ name }) => name });
  byId('view-namespaces').append(
    el('p', { class: 'hint' }, 'Each namespace has its own keys and quotas. Redis clients reach it with SELECT and its DB number.'),
    errorBox, list.node,
    el('div', { class: 'buttons' }, el('button', { type: 'button', onclick: reload }, 'Refresh'),
      el('button', { type: 'button', onclick: () => edit(null, reload) }, 'New namespace…')));
  return reload;
}
