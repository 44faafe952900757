// Overview: cluster health, nodes, traffic charts and recent events.

import { chart, roundUpBytes } from './chart.js';
import { byId, el, setText } from './dom.js';
import * as format from './format.js';
import { nodeTable } from './nodes.js';
import { listen, state } from './state.js';
import { keyed, textView } from './table.js';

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

/** The level and the note of the Groups card, for a `GET /v1/cluster` response. Pure. */
export function groupHealth({ nodes, groups }) {
  const leaderless = groups.filter(({ leader }) => leader === null).length;
  if (leaderless > 0) return ['bad', `${leaderless} without a leader`];
  const up = new Set(nodes.filter((node) => node.state !== 'down').map(({ id }) => id));
  const spare = groups.map(({ voters }) => voters.filter((id) => up.has(id)).length - Math.floor(voters.length / 2) - 1);
  const lost = spare.filter((count) => count < 0).length;
  if (lost > 0) return ['bad', `${lost} without a quorum`];
  const atRisk = spare.filter((count) => count === 0).length;
  return atRisk > 0 ? ['warn', `${atRisk} would lose the quorum if one more node fails`] : ['good', 'all have a leader'];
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
    const fullest = Math.max(0, ...all.map((node) => node.memory_bytes / (node.memory_max_bytes || Infinity)));
    const used = all.reduce((sum, node) => sum + node.memory_bytes, 0);
    memory.show(format.bytes(used), levelOf(fullest < 0.8), `fullest node at ${format.percent(fullest)}`);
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
    chart({ title: 'Memory', show: format.bytes, round: roundUpBytes, lines: [line('all replicas', 'memory')] }),
  ];
}

function traffic() {
  const all = charts();
  listen(['charts', 'cluster'], () => all.forEach(({ update }) => update(Date.now())));
  const note = el('p', { class: 'hint' }, 'Client requests across all nodes, including nodes that are down now.');
  return el('section', {}, el('h2', {}, 'The last hour'), note, el('div', { class: 'charts' }, ...all.map(({ node }) => node)));
}

function history() {
  const items = el('ol', { class: 'history' });
  const none = el('p', { class: 'empty' }, 'Nothing changed since this tab was opened.');
  const make = () => {
    const time = textView(({ atMs }) => format.moment(atMs), {}, 'time');
    const text = textView((item) => item.text);
    return { node: el('li', {}, time.node, text.node), update: (item) => [time, text].forEach((part) => part.update(item)) };
  };
  const update = keyed(items, (item) => item, make);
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
  byId('view-overview').append(id, tiles(), nodeTable(), traffic(), history());
}
