// Operations: changes that take a while, as the cluster remembers them, and what moves by itself next.

import { cancelOperation, pauseRebalancing } from './actions.js';
import { byId, el, setAttribute, setText } from './dom.js';
import * as format from './format.js';
import { listen, state } from './state.js';
import { table } from './table.js';

const MARKS = { running: '… running', done: '✓ done', failed: '▲ failed' };
const MOVES_SLOTS = ['move-slots', 'add-groups', 'remove-group'];

function about({ group, node }) {
  const parts = [group !== null && format.groupName(group), node !== null && `node ${node}`];
  return parts.filter(Boolean).join(', ') || '–';
}

/** A button for what can end between two steps. */
function cancelPart() {
  const node = el('button', { type: 'button', class: 'quiet' }, 'Cancel…');
  let shown = null;
  node.addEventListener('click', () => cancelOperation(shown));
  return { node, update: (operation) => {
    shown = operation;
    node.hidden = operation.state !== 'running' || !MOVES_SLOTS.includes(operation.kind);
    setAttribute(node, 'aria-label', `Cancel ${operation.kind}…`);
  } };
}

const COLUMNS = [
  { title: 'Operation', header: true, text: ({ kind }) => kind },
  { title: 'Of', text: about },
  { title: 'State', text: (operation) => MARKS[operation.state] ?? operation.state },
  { title: 'What it does, or how it ended', text: ({ detail, error }) => error?.detail ?? detail },
  { title: 'Why', text: ({ reason }) => reason ?? 'asked for' },
  { title: 'Began', number: true, text: (operation) => format.moment(operation.started_ms) },
  { title: 'Last heard of', number: true, text: (operation) => format.moment(operation.updated_ms) },
  { title: 'Change', make: cancelPart },
];

const MOVE_COLUMNS = [
  { title: 'Move', header: true, text: ({ kind }) => kind },
  { title: 'Of', text: ({ group, node }) => about({ group, node: node ?? null }) },
  { title: 'Why', text: ({ reason }) => reason },
];

/** What moves by itself next, and a button that stops or allows that. */
function movesPart() {
  const moves = table({
    caption: 'What moves next', columns: MOVE_COLUMNS,
    keyOf: ({ kind, group, node, reason }) => `${kind} ${group} ${node} ${reason}`,
    empty: 'Everything is where it should be.',
  });
  const said = el('p', { class: 'hint' });
  const button = el('button', { type: 'button', onclick: () => pauseRebalancing(!state.rebalance.paused) });
  const node = el('section', { hidden: true }, el('h2', {}, 'What moves by itself'), said, moves.node,
    el('div', { class: 'buttons' }, button));
  const update = () => {
    node.hidden = state.rebalance === null;
    if (node.hidden) return;
    const { paused, next } = state.rebalance;
    setText(said, paused ? 'Paused: this would move next.' : 'Replicas, leaderships and slots spread over the nodes. This moves next:');
    setText(button, paused ? 'Let things move…' : 'Pause…');
    moves.update(next);
  };
  return { node, update };
}

/** Fills the view. */
export function startOperations() {
  const operations = table({
    caption: 'Operations', columns: COLUMNS, keyOf: ({ id }) => id, empty: 'The cluster remembers no operation.',
  });
  const moves = movesPart();
  listen(['operations'], () => {
    operations.update(state.operations);
    moves.update();
  });
  const hint = el('p', { class: 'hint' }, 'Changes of members, groups and slots, newest first.');
  byId('view-operations').append(hint, operations.node, moves.node);
}
