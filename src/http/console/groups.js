// Groups view: every Raft group as reported by its leader, plus details and actions for the selected group.

import { addGroups, groupActions } from './actions.js';
import { byId, el, setAttribute, setText } from './dom.js';
import * as format from './format.js';
import { HEALTH } from './pill.js';
import { listen, state } from './state.js';
import { table, textView } from './table.js';
import { transferCell } from './transfers.js';

// The ID of the group whose details are shown, as a string from the URL, or null.
let selected = null;

function leaderCell() {
  const node = el('span', { class: 'state' });
  return { node, update: ({ leader }) => {
    setText(node, leader === null ? '▲ none' : `node ${leader}`);
    setAttribute(node, 'data-state', leader === null ? 'down' : null);
  } };
}

function healthCell() {
  const node = el('span', { class: 'state' });
  return { node, update: ({ health }) => {
    const [text, level] = HEALTH[health.state];
    setText(node, text);
    setAttribute(node, 'data-state', level);
  } };
}

function linkCell() {
  const node = el('a');
  return { node, update: ({ id }) => {
    const name = id === 0 ? '0 (meta)' : String(id);
    setText(node, name);
    setAttribute(node, 'href', `#/groups/${id}`);
    setAttribute(node, 'aria-label', `Group ${name}`);
    setAttribute(node, 'aria-current', String(id) === selected ? 'true' : null);
  } };
}

const isDown = (id) => state.cluster?.nodes.some((node) => node.id === id && node.state === 'down');
const maxLag = ({ replicas }) => (replicas.length ? Math.max(...replicas.map(({ lag }) => lag)) : null);
const range = ({ log_first: first, log_last: last }) => `${format.count(first)} – ${format.count(last)}`;

const COLUMNS = [
  { title: 'Group', header: true, make: linkCell },
  { title: 'Leader', make: leaderCell },
  { title: 'Term', number: true, text: ({ term }) => format.count(term) },
  { title: 'Voters', text: ({ voters }) => voters.map((id) => (isDown(id) ? `${id} (▲ down)` : id)).join(', ') },
  { title: 'Learners', text: ({ learners }) => learners.join(', ') || '–' },
  { title: 'Log', number: true, text: range },
  { title: 'Applied', number: true, text: ({ applied }) => format.count(applied) },
  { title: 'Max lag', number: true, text: (group) => format.count(maxLag(group)) },
  { title: 'Health', make: healthCell },
  { title: 'Keys', number: true, text: ({ keys }) => format.count(keys) },
  { title: 'Bytes', number: true, text: ({ bytes }) => format.bytes(bytes) },
  { title: 'Placement', text: ({ placement }) => placement },
];

const REPLICA_COLUMNS = [
  { title: 'Node', header: true, text: ({ node }) => String(node) },
  { title: 'Role', text: ({ node, group }) => role(node, group) },
  // `transferCell` adds the progress of a transfer to a replica that is catching up.
  { title: 'Health', wrap: true, make: () => transferCell(replicaHealth) },
  { title: 'Match index', number: true, text: ({ matched }) => format.count(matched) },
  { title: 'Lag, entries', number: true, text: ({ lag }) => format.count(lag) },
];

function replicaHealth({ healthy, caught_up: isCaughtUp }) {
  if (!healthy) return '▲ unreachable';
  return isCaughtUp ? '✓ caught up' : '◆ lagging';
}

function role(node, group) {
  if (group.leader === node) return 'leader';
  return group.voters.includes(node) ? 'voter' : 'learner';
}

const DETAILS = [
  ['Health', ({ health }) => health.reason || health.state],
  ['Leader', ({ leader }) => (leader === null ? '▲ none' : `node ${leader}`)],
  ['Term', ({ term }) => format.count(term)],
  ['Reported by', (group) => `node ${group.seen_by}`],
  ['Slots', ({ id, slots }) => (id === 0 ? 'none: stores the cluster metadata' : format.count(slots))],
  ['Log', range],
  ['Committed', ({ committed }) => format.count(committed)],
  ['Applied', ({ applied }) => format.count(applied)],
  ['Snapshot index', ({ snapshot }) => format.count(snapshot)],
  ['Log bytes', (group) => format.bytes(group.log_bytes)],
  // The group's replicated clock, by which its keys expire.
  ['Group time', (group) => format.moment(group.time_ms)],
  ['Keys', ({ keys }) => format.count(keys)],
  ['Bytes', ({ bytes }) => format.bytes(bytes)],
];

function detail() {
  const heading = el('h2', { tabindex: '-1' });
  const details = DETAILS.map(([name, text]) => [name, textView(text, {}, 'dd')]);
  const replicas = table({
    caption: 'Replicas', columns: REPLICA_COLUMNS, keyOf: ({ node }) => node, empty: 'Replication progress is only available from a leader.',
  });
  const node = el('section', { class: 'panel', hidden: true }, heading,
    groupActions(() => state.groups.find(({ id }) => String(id) === selected)),
    el('dl', { class: 'facts' }, ...details.map(([name, view]) => el('div', {}, el('dt', {}, name), view.node))),
    el('h3', {}, 'Replicas'), replicas.node);
  const update = (group) => {
    node.hidden = !group;
    if (!group) return;
    setText(heading, group.id === 0 ? 'Meta group (0)' : `Group ${group.id}`);
    details.forEach(([, view]) => view.update(group));
    replicas.update(group.replicas.map((replica) => ({ ...replica, group })));
  };
  return { node, heading, update };
}

/** Builds the view. Returns a function that selects a group by its ID, given as a string. */
export function startGroups() {
  const groups = table({ caption: 'Groups', columns: COLUMNS, keyOf: ({ id }) => id, empty: 'Loading…' });
  const panel = detail();
  const add = el('div', { class: 'buttons' }, el('button', { type: 'button', onclick: addGroups }, 'Add groups…'));
  const update = () => {
    groups.update(state.groups);
    add.hidden = !state.cluster;
    // Group actions need the node list, so hide the panel until that has loaded.
    panel.update(state.cluster ? state.groups.find(({ id }) => String(id) === selected) : undefined);
  };
  update();
  listen(['groups', 'cluster'], update);
  const hint = el('p', { class: 'hint' }, 'Each group is shown as reported by its leader. Select one to see its replicas and to change its membership.');
  byId('view-groups').append(hint, groups.node, add, panel.node);
  return (argument) => {
    selected = argument === '' ? null : argument;
    update();
    if (!panel.node.hidden) panel.heading.focus();
  };
}
