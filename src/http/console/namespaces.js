// Namespaces: what each holds and may hold, and the settings that say so.

import { get, sendJson } from './api.js';
import { confirm } from './confirm.js';
import { attempt, buttons, form, open } from './dialog.js';
import { byId, el, field, select, setAttribute, setText } from './dom.js';
import * as format from './format.js';
import { problemBox } from './problem.js';
import { table } from './table.js';

const EVICTIONS = ['s3-fifo', 'lru', 'lfu', 'volatile-ttl', 'volatile-lru', 'volatile-lfu', 'volatile-s3-fifo', 'none'];
const REPLICATIONS = [
  ['', 'sync: nothing is lost'],
  ['semi-sync', 'semi-sync: a majority that loses power loses the last writes'],
  ['async', 'async: a leader that dies loses the last writes'],
];
/** The settings that are numbers, each with its label and how it is shown among the others. */
const NUMBERS = [
  ['max_bytes', 'Most bytes, in the whole cluster', null],
  ['max_keys', 'Most keys, in the whole cluster', null],
  ['default_ttl_ms', 'Time to live of keys written without one, ms', (ms) => `live ${format.left(ms)}`],
  ['max_ttl_ms', 'Longest time to live, ms', (ms) => `live ${format.left(ms)} at most`],
  ['ttl_jitter_percent', 'Times to live are shortened at random by up to, %', (percent) => `less up to ${percent} %`],
  ['idle_ttl_ms', 'Keys go when nobody uses them for, ms', (ms) => `unused ${format.left(ms)} at most`],
  ['operations_per_second', 'Most operations a second through each node', (rate) => `${format.count(rate)} operations/s`],
  ['compress_min_bytes', 'Values are compressed from, bytes', (bytes) => `compressed from ${format.bytes(bytes)}`],
];

const path = (name) => `/v1/namespaces/${encodeURIComponent(name)}`;
const boundOf = (held, most) => (most === undefined ? held : `${held} of ${most}`);

function others({ settings }) {
  const given = NUMBERS.filter(([name, , show]) => show && settings[name] !== undefined);
  const events = settings.key_events ? [`events ${settings.key_events}`] : [];
  const replication = settings.replication ? [settings.replication] : [];
  return [...replication, ...given.map(([name, , show]) => show(settings[name])), ...events].join(', ') || '–';
}

function namePart() {
  const node = el('a', {});
  return { node, update: ({ name }) => {
    setText(node, name);
    setAttribute(node, 'href', `#/keys/${encodeURIComponent(name)}`);
  } };
}

function changePart(changed) {
  let row = null;
  const change = el('button', { type: 'button', class: 'quiet', onclick: () => edit(row, changed) }, 'Change…');
  const remove = el('button', { type: 'button', class: 'quiet', onclick: () => askToDelete(row, changed) }, 'Delete…');
  return { node: el('span', {}, change, remove), update: (item) => {
    row = item;
    remove.hidden = item.name === 'default';
    setAttribute(change, 'aria-label', `Change the namespace ${item.name}…`);
    setAttribute(remove, 'aria-label', `Delete the namespace ${item.name}…`);
  } };
}

const columns = (changed) => [
  { title: 'Namespace', header: true, make: namePart },
  { title: 'Keys', number: true, text: ({ keys, settings }) =>
    boundOf(format.count(keys), settings.max_keys && format.count(settings.max_keys)) },
  { title: 'Bytes', number: true, text: ({ bytes, settings }) =>
    boundOf(format.bytes(bytes), settings.max_bytes && format.bytes(settings.max_bytes)) },
  { title: 'Expire', number: true, text: ({ expiring }) => format.count(expiring) },
  { title: 'Eviction', text: ({ eviction }) => eviction },
  { title: 'Others', text: others },
  { title: 'Settings', make: () => changePart(changed) },
];

/** Asks for the settings of a namespace, or of a new one if there is no `row`. */
function edit(row, changed) {
  const settings = row?.settings ?? {};
  const name = el('input', { type: 'text', autocomplete: 'off', spellcheck: 'false' });
  const options = [['', 'as in default'], ...EVICTIONS.map((eviction) => [eviction, eviction])];
  const eviction = select(options, settings.eviction ?? '');
  const replication = select(REPLICATIONS, settings.replication === 'sync' ? '' : settings.replication ?? '');
  const inputs = NUMBERS.map(([setting, label]) => {
    const input = el('input', { type: 'number', min: 1, step: 1, inputmode: 'numeric', value: settings[setting] });
    return { setting, input, node: field(label, input) };
  });
  const events = el('input', { type: 'text', autocomplete: 'off', spellcheck: 'false', value: settings.key_events ?? '' });
  const wanted = () => {
    const numbers = inputs.filter(({ input }) => input.value !== '' || input.validity.badInput);
    const wrong = numbers.find(({ input }) => !input.validity.valid);
    if (wrong) throw new Error(`${wrong.setting} is a whole number from 1.`);
    const all = numbers.map(({ setting, input }) => [setting, Number(input.value)]);
    const texts = { eviction: eviction.value, replication: replication.value, key_events: events.value };
    const given = Object.entries(texts).filter(([, text]) => text !== '');
    // It is set on the command line, and stays.
    const loader = settings.loader ? [['loader', settings.loader]] : [];
    return Object.fromEntries([...given, ...all, ...loader]);
  };
  const said = el('div');
  const save = el('button', { type: 'submit', class: 'primary' }, row ? 'Save' : 'Create');
  const submit = attempt(said, save, () => sendJson('PUT', path(row?.name ?? name.value), wanted()), () => {
    dialog.close();
    changed();
  });
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const hint = el('p', { class: 'hint' }, 'What is left empty has no bound.');
  const content = form(submit, row ? null : field('Name', name), field('Eviction', eviction), hint,
    ...inputs.map(({ node }) => node), field('Events that subscribers hear of, such as KEx', events),
    field('Replication', replication), said, buttons(cancel, save));
  const dialog = open(row ? `Settings of ${row.name}` : 'New namespace', [content], { wide: true, closed: changed });
  (row ? eviction : name).focus();
}

function askToDelete({ name, keys }, changed) {
  return confirm({
    title: `Delete the namespace ${name}`, danger: true,
    plan: () => [`Its ${format.count(keys)} keys are deleted.`, 'Its settings and its name are forgotten.'],
    button: () => `Delete ${name}`,
    send: async () => {
      const answer = await sendJson('DELETE', path(name));
      changed();
      return answer;
    },
  });
}

/** Fills the view. Returns what shows it as it is now. */
export function startNamespaces() {
  const trouble = el('div');
  const look = async () => {
    try {
      list.update((await get('/v1/namespaces')).namespaces);
      trouble.replaceChildren();
    } catch (problem) {
      trouble.replaceChildren(problemBox(problem, look));
    }
  };
  const list = table({ caption: 'Namespaces', columns: columns(look), keyOf: ({ name }) => name });
  byId('view-namespaces').append(
    el('p', { class: 'hint' }, 'Each has keys and bounds of its own; the Redis protocol’s databases go by their numbers.'),
    trouble, list.node,
    el('div', { class: 'buttons' }, el('button', { type: 'button', onclick: look }, 'Look again'),
      el('button', { type: 'button', onclick: () => edit(null, look) }, 'New namespace…')));
  return look;
}
