// Overview: cluster health, nodes, traffic charts and recent events.

import { chart, roundUpBytes } from './chart.js';
import { byId, el, field, select, setText } from './dom.js';
import * as format from './format.js';
import { nodeTable } from './nodes.js';
import { chartNode, listen, state } from './state.js';
import { keyed, textView } from './table.js';
import { transferTable } from './transfers.js';

/**
 * The fraction of its memory limit above which a node counts as too full, as in `quorate doctor`. A node that evicts
 * keys is meant to be nearly full, so its threshold is higher.
 */
const MEMORY_USED_MAX = 0.8;
const EVICTING_MEMORY_USED_MAX = 0.98;

function tile(label) {
  const value = el('span', { class: 'tile-value' }, '–');
  const note = el('span', { class: 'tile-note' });
  const node = el('div', { class: 'tile' }, el('h2', {}, label), value, note);
  // `level` is good, warn or bad.
  const show = (text, level, feedback) => {
    setText(value, text);
    setText(note, `${level === 'good' ? '✓' : '▲'} ${feedback}`);
    node.className = `tile tile-${level}`;
  };
  return { node, show };
}

const levelOf = (ok) => (ok ? 'good' : 'bad');

/** Returns the level (good, warn or bad) and the note of the Groups card, for a `GET /v1/cluster` response. */
export function groupHealth({ groups }) {
  const count = (wanted) => groups.filter(({ health }) => health.state === wanted).length;
  if (count('unavailable') > 0) return ['bad', `${count('unavailable')} unavailable`];
  return count('degraded') > 0 ? ['warn', `${count('degraded')} degraded`] : ['good', 'all available'];
}

/** Returns the level and the note of the Memory card, for a `GET /v1/cluster` response. */
export function memoryHealth({ nodes }) {
  const share = (node) => node.memory_bytes / (node.memory_max_bytes || Infinity);
  const isTooFull = nodes.some((node) => share(node) > (node.evicts ? EVICTING_MEMORY_USED_MAX : MEMORY_USED_MAX));
  return [isTooFull ? 'warn' : 'good', `fullest node at ${format.percent(Math.max(0, ...nodes.map(share)))}`];
}

/**
 * Shows how many failures the cluster tolerates, whether rebalancing is paused, and which groups are placed manually.
 */
function placement() {
  const paused = el('p', { class: 'warning', hidden: true }, '▲ Automatic rebalancing is paused, so dead nodes are not replaced.');
  const manual = el('p', { class: 'hint', hidden: true });
  const tolerance = el('p', { class: 'hint' });
  const failures = (count, kind) => `${count} ${kind} failure${count === 1 ? '' : 's'}`;
  listen(['cluster'], () => {
    const { nodes, zones } = state.cluster.health.failure_tolerance;
    setText(tolerance, `The cluster tolerates ${failures(nodes, 'node')}, ${failures(zones, 'zone')}.`);
    const groups = state.cluster.groups.filter((group) => group.placement === 'manual');
    paused.hidden = !state.cluster.rebalancing_paused;
    manual.hidden = groups.length === 0;
    setText(manual, `Placed manually: ${groups.map(({ id }) => format.groupName(id)).join(', ')}.`);
  });
  return el('div', {}, tolerance, paused, manual);
}

function reasons() {
  const items = el('ul', { class: 'plan warning' });
  const update = keyed(items, (reason) => reason, () => textView((reason) => reason, {}, 'li'));
  const section = el('section', { hidden: true }, el('h2', {}, 'Needs attention'), items);
  listen(['cluster'], () => {
    update(state.cluster.health.reasons);
    section.hidden = state.cluster.health.reasons.length === 0;
  });
  return section;
}

function tiles() {
  const [nodes, groups, slots, memory] = ['Nodes', 'Groups', 'Slots', 'Memory'].map(tile);
  listen(['cluster'], () => {
    const { health, nodes: all, groups: every, slots: ranges } = state.cluster;
    const down = all.length - health.nodes_up;
    nodes.show(`${health.nodes_up}/${all.length}`, levelOf(down === 0), down === 0 ? 'all reachable' : `${down} unreachable`);
    groups.show(`${health.groups_ok}/${every.length}`, ...groupHealth(state.cluster));
    const total = ranges.reduce((sum, { first, last }) => sum + last - first + 1, 0);
    const served = health.slots_served === total;
    slots.show(format.count(health.slots_served), levelOf(served), served ? 'all served' : `of ${format.count(total)} served`);
    const used = all.reduce((sum, node) => sum + node.memory_bytes, 0);
    memory.show(format.bytes(used), ...memoryHealth(state.cluster));
  });
  return el('div', { class: 'tiles' }, nodes.node, groups.node, slots.node, memory.node);
}

function charts() {
  const line = (label, name) => ({ label, series: state.recorder.of(name) });
  const rate = (value) => `${format.significant(value)}/s`;
  const integer = (value) => format.count(Math.round(value));
  return [
    chart({ title: 'Operations', show: rate, lines: [line('HTTP', 'http'), line('Redis protocol', 'resp')] }),
    chart({ title: 'Latency', show: format.latency, lines: [line('p50', 'p50'), line('p99', 'p99')] }),
    chart({ title: 'Hit rate', show: format.percent, top: 1, lines: [line('hit rate', 'hitRate')] }),
    chart({ title: 'Errors', show: rate, lines: [line('refused or unknown', 'errors')] }),
    chart({ title: 'Keys', show: integer, lines: [line('keys', 'keys')] }),
    chart({ title: 'Memory', show: format.bytes, round: roundUpBytes, lines: [line('keys and log', 'memory'), line('resident', 'resident')] }),
    chart({ title: 'Removed keys', show: rate, lines: [line('evicted', 'evicted'), line('expired', 'expired')] }),
    chart({ title: 'Connections', show: integer, lines: [line('clients', 'connections')] }),
    chart({ title: 'CPU', show: (cores) => `${format.significant(cores)} cores`, lines: [line('user and system', 'cpu')] }),
  ];
}

function traffic() {
  const all = charts();
  listen(['charts', 'cluster'], () => all.forEach(({ update }) => update(Date.now())));
  const chosen = select([], '', { onchange: () => chartNode(chosen.value) });
  const options = keyed(chosen, (id) => id, (value) => textView((id) => (id === '' ? 'All nodes' : `Node ${id}`), { value }, 'option'));
  listen(['cluster'], () => {
    options(['', ...state.cluster.nodes.map(({ id }) => id)]);
    // The chosen node may have left the cluster.
    chartNode(chosen.value);
  });
  const choice = el('div', { class: 'row' }, field('Charts of', chosen, 'The sums include nodes that are down now.'));
  return el('section', {}, el('h2', {}, 'The last hour'), choice, el('div', { class: 'charts' }, ...all.map(({ node }) => node)));
}

function history() {
  const items = el('ol', { class: 'history' });
  const none = el('p', { class: 'empty' }, 'No recent events.');
  const make = () => {
    const time = textView(({ atMs }) => format.moment(atMs), {}, 'time');
    const text = textView((item) => item.text);
    return { node: el('li', {}, time.node, text.node), update: (item) => [time, text].forEach((part) => part.update(item)) };
  };
  const update = keyed(items, ({ key }) => key, make);
  const show = () => {
    update(state.history);
    none.hidden = state.history.length > 0;
  };
  listen(['history'], show);
  show();
  return el('section', {}, el('h2', {}, 'Recent events'), none, items);
}

/** Fills the view. */
export function startOverview() {
  const id = el('p', { class: 'hint' });
  listen(['cluster'], () => setText(id, `Cluster ${state.cluster.cluster_id}, slot table epoch ${state.cluster.epoch}`));
  byId('view-overview').append(id, placement(), tiles(), reasons(), transferTable(), nodeTable(), traffic(), history());
}
