// Operations view: long-running cluster changes, and the moves that automatic rebalancing plans next.

import { cancelOperation, pauseRebalancing } from './actions.js';
import { byId, el, setAttribute, setText } from './dom.js';
import * as format from './format.js';
import { listen, state } from './state.js';
import { table } from './table.js';
import { transferCell } from './transfers.js';

const MARKS = { running: '… running', done: '✓ done', failed: '▲ failed' };
// The kinds of operation that migrate slots. Only these can be cancelled.
const MOVES_SLOTS = ['move-slots', 'add-groups', 'merge-groups', 'remove-group'];

function about({ group, node }) {
  const parts = [group !== null && format.groupName(group), node !== null && `node ${node}`];
  return parts.filter(Boolean).join(', ') || '–';
}

/** A cancel button for operations that can stop between two steps. */
function cancelCell() {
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
  { title: 'Target', text: about },
  { title: 'State', text: (operation) => MARKS[operation.state] ?? operation.state },
  // `transferCell` adds the progress of a replica that is catching up.
  { title: 'Details', wrap: true, make: () => transferCell(({ detail, error }) => error?.detail ?? detail) },
  { title: 'Reason', wrap: true, text: ({ reason }) => reason ?? 'requested' },
  { title: 'Started', number: true, text: (operation) => format.moment(operation.started_ms) },
  { title: 'Updated', number: true, text: (operation) => format.moment(operation.updated_ms) },
  { title: 'Actions', make: cancelCell },
];

const MOVE_COLUMNS = [
  { title: 'Move', header: true, text: ({ kind }) => kind },
  { title: 'Target', text: ({ group, node }) => about({ group, node: node ?? null }) },
  { title: 'Reason', text: ({ reason }) => reason },
];

/** The planned rebalancing moves, with a pause/resume button. */
function rebalanceSection() {
  const moves = table({
    caption: 'Planned moves', columns: MOVE_COLUMNS,
    keyOf: ({ kind, group, node, reason }) => `${kind} ${group} ${node} ${reason}`,
    empty: 'No moves are planned.',
  });
  const feedback = el('p', { class: 'hint' });
  const button = el('button', { type: 'button', onclick: () => pauseRebalancing(!state.rebalance.paused) });
  const node = el('section', { hidden: true }, el('h2', {}, 'Automatic rebalancing'), feedback, moves.node,
    el('div', { class: 'buttons' }, button));
  const update = () => {
    node.hidden = state.rebalance === null;
    if (node.hidden) return;
    const { paused, next } = state.rebalance;
    const status = paused ? 'Rebalancing is paused.' : 'Replicas, leaderships and slots spread over the nodes.';
    setText(feedback, next.length === 0 ? status : `${status} ${paused ? 'Pending' : 'Next'} moves:`);
    setText(button, paused ? 'Resume…' : 'Pause…');
    moves.update(next);
  };
  return { node, update };
}

/** Fills the view. */
export function startOperations() {
  const operations = table({
    caption: 'Operations', columns: COLUMNS, keyOf: ({ id }) => id, empty: 'No recent operations.',
  });
  const moves = rebalanceSection();
  listen(['operations'], () => {
    operations.update(state.operations);
    moves.update();
  });
  const hint = el('p', { class: 'hint' }, 'Changes of nodes, groups and slots, newest first.');
  byId('view-operations').append(hint, operations.node, moves.node);
}
