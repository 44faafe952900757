// The node table: health and resource usage, and buttons to drain or remove them.
// Draining moves all replicas and leaderships off a node.

import { drainNode, removeNode } from './actions.js';
import { el, setAttribute, setText } from './dom.js';
import * as format from './format.js';
import { listen, state } from './state.js';
import { table, textView } from './table.js';

const MARKS = { active: '✓', alive: '✓', suspect: '◆', down: '▲' };

/** The console URL of a node, from its advertised HTTP address, or `null` if that is invalid. */
export function consoleOf(node) {
  try {
    return new URL('/console', `${location.protocol}//${node.http}`).href;
  } catch {
    return null;
  }
}

function stateOf(node) {
  const problems = [node.disk_full && `disk: ${node.disk_full}`];
  // `repairing` lists the groups whose replica here waits for a peer's snapshot, and `diverged` those whose
  // replica stays closed because it has committed entries that the group has lost.
  if (node.repairing?.length) problems.push(`repairs ${format.list(node.repairing.map(format.groupName))}`);
  if (node.diverged?.length) problems.push(`diverged in ${format.list(node.diverged.map(format.groupName))}`);
  return [node.state === 'drained' && node.replicas > 0 ? 'draining' : node.state, ...problems.filter(Boolean)].join(', ');
}

function stateCell() {
  const node = el('span', { class: 'state' });
  return { node, update: (item) => {
    setText(node, `${MARKS[item.state] ?? '◆'} ${stateOf(item)}`);
    setAttribute(node, 'data-state', item.state === 'active' && item.disk_full ? 'suspect' : item.state);
  } };
}

function addressCell() {
  const node = el('a', {});
  return { node, update: (item) => {
    setText(node, item.http);
    setAttribute(node, 'href', item.id === state.self ? null : consoleOf(item));
  } };
}

/** The groups that a node leads, in words. */
function led({ id }) {
  const groups = state.cluster.groups.filter(({ leader }) => leader === id);
  return groups.length === 0 ? '–' : groups.map((group) => group.id).join(', ');
}

function roles({ id }) {
  const { groups } = state.cluster;
  const votes = groups.filter(({ voters }) => voters.includes(id)).length;
  const learns = groups.filter(({ learners }) => learners.includes(id)).length;
  const inGroups = (count) => `in ${count} ${count === 1 ? 'group' : 'groups'}`;
  return learns === 0 ? `voter ${inGroups(votes)}` : `voter ${inGroups(votes)}, learner ${inGroups(learns)}`;
}

function memoryCell() {
  const text = textView((node) => node.memory_max_bytes
    ? `${format.bytes(node.memory_bytes)} of ${format.bytes(node.memory_max_bytes)}` : '–');
  const fill = el('span');
  const bar = el('span', { class: 'bar', 'aria-hidden': 'true' }, fill);
  return { node: el('span', { class: 'with-bar' }, text.node, bar), update: (node) => {
    text.update(node);
    bar.hidden = !node.memory_max_bytes;
    fill.style.width = `${Math.min(100, (100 * node.memory_bytes) / (node.memory_max_bytes || Infinity))}%`;
  } };
}

function actionsCell() {
  let shown = null;
  const isDrained = () => shown.state === 'drained';
  const drain = el('button', { type: 'button', class: 'quiet', onclick: () => drainNode(shown.id, !isDrained()) });
  const remove = el('button', { type: 'button', class: 'quiet', onclick: () => removeNode(shown.id) }, 'Remove…');
  return { node: el('span', {}, drain, ' ', remove), update: (item) => {
    shown = item;
    setText(drain, isDrained() ? 'Undrain…' : 'Drain…');
    setAttribute(drain, 'aria-label', isDrained() ? `Undrain node ${item.id}…` : `Drain node ${item.id}…`);
    setAttribute(remove, 'aria-label', `Remove node ${item.id} from the cluster…`);
  } };
}

const COLUMNS = [
  { title: 'Node', header: true, text: ({ id }) => (id === state.self ? `${id} (this one)` : id) },
  { title: 'State', make: stateCell },
  { title: 'Address', make: addressCell },
  { title: 'Zone', text: ({ zone }) => zone || '–' },
  { title: 'Leads groups', text: led },
  { title: 'Roles', text: roles },
  { title: 'Memory', make: memoryCell },
  { title: 'Disk', number: true, text: (node) => format.bytes(node.disk_bytes) },
  { title: 'Disk free', number: true, text: (node) => format.bytes(node.disk_free_bytes) },
  { title: 'Version', text: ({ version, commit }) => (commit ? `${version} (${commit})` : version || '–') },
  { title: 'Actions', make: actionsCell },
];

/** The table of nodes with its heading. */
export function nodeTable() {
  const nodes = table({ caption: 'Nodes', columns: COLUMNS, keyOf: ({ id }) => id });
  listen(['cluster'], () => nodes.update(state.cluster.nodes));
  return el('section', { class: 'nodes' }, el('h2', {}, 'Nodes'), nodes.node);
}
