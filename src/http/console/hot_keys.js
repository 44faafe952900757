// Hot keys view: the most accessed keys and, on request, the largest ones.

import { get } from './api.js';
import { byId, el } from './dom.js';
import * as format from './format.js';
import { problemBox } from './problem.js';
import { pollWhileShown } from './report.js';
import { table, textView } from './table.js';
import { keyText } from './value.js';

const TOP = 20;
/** How long the cluster may search for big keys, in seconds. */
const SEARCH_S = 20;

const IDENTITY = [
  { title: 'Key', header: true, make: () => textView(({ key }) => keyText({ key }), { class: 'key-name' }) },
  { title: 'Namespace', text: ({ ns }) => ns },
  { title: 'Type', text: ({ type }) => type },
  { title: 'Group', number: true, text: ({ group }) => group },
];
const SIZE = [
  { title: 'Elements', number: true, text: ({ elements }) => format.count(elements) },
  { title: 'Size', number: true, text: ({ bytes }) => format.bytes(bytes) },
];
const ACCESSES = [
  { title: 'Reads', number: true, text: ({ reads }) => format.count(reads) },
  { title: 'Writes', number: true, text: ({ writes }) => format.count(writes) },
];

function report(caption, columns, empty) {
  // Long keys are truncated, so two of them can have the same name. Their rank is unique.
  const list = table({ caption, columns, empty, keyOf: ({ rank }) => rank });
  const incomplete = el('p', { class: 'warning' }, '▲ Keys may be missing: a node did not respond, or the search timed out.');
  const node = el('div', { hidden: true }, incomplete, list.node);
  return { node, update: ({ keys, complete }) => {
    node.hidden = false;
    incomplete.hidden = complete;
    list.update(keys.map((key, rank) => ({ ...key, rank })));
  } };
}

function bigKeys() {
  const big = report('Big keys', [...IDENTITY, ...SIZE], 'The cluster has no keys.');
  const feedback = el('div');
  const search = async () => {
    button.disabled = true;
    feedback.replaceChildren(el('p', { role: 'status' }, 'Searching…'));
    try {
      // The browser waits 5 s longer than the search, so that a partial result still arrives.
      big.update(await get(`/v1/cluster/big-keys?top=${TOP}&timeout=${SEARCH_S}s`, { timeoutMs: (SEARCH_S + 5) * 1000 }));
      feedback.replaceChildren();
    } catch (problem) {
      feedback.replaceChildren(problemBox(problem));
    }
    button.disabled = false;
  };
  const button = el('button', { type: 'button', onclick: search }, 'Find big keys');
  return el('section', {}, el('h2', {}, 'Big keys'),
    el('p', { class: 'hint' }, 'The keys that use the most memory. The search scans all keys, so it runs only on request.'),
    el('div', { class: 'row' }, button), feedback, big.node);
}

/** Builds the view. Returns a function that reloads it. */
export function startHotKeys() {
  const hot = report('Hot keys', [...IDENTITY, ...ACCESSES, ...SIZE], 'No key was accessed often in the last minutes.');
  const reload = pollWhileShown('hot-keys', async () => hot.update(await get(`/v1/cluster/hot-keys?top=${TOP}&timeout=6s`)));
  const hint = el('p', { class: 'hint' }, 'The keys with the most recent reads and writes. The counts are estimates, and halve every minute.');
  byId('view-hot-keys').append(hint, hot.node, bigKeys());
  return reload;
}
