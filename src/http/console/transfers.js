// The progress of replicas that are catching up, and of slots that are migrating.

import { el } from './dom.js';
import * as format from './format.js';
import { listen, state } from './state.js';
import { table, textView } from './table.js';

const PHASES = { snapshot: 'Sending the snapshot', install: 'Loading the snapshot', log: 'Sending the log', slots: 'Copying keys' };

/** Describes the progress of a transfer, as the API reports it, in words. */
export function transferText({ phase, done_bytes: done, total_bytes: total, bytes_per_second: rate, remaining_seconds: left, write_limit: limit }) {
  if (phase === 'install') return `${PHASES[phase]} of ${format.bytes(total)}`;
  const remaining = left ? `, about ${format.left(left * 1000)} left` : '';
  const slowed = limit ? `. Writes are slowed to ${format.bytes(limit)}/s` : '';
  return `${PHASES[phase]}: ${format.bytes(done)} of ${format.bytes(total)} at ${format.bytes(rate)}/s${remaining}${slowed}`;
}

/** A cell with the progress of its item's `transfer`, or with `otherwise(item)` if it has none. */
export function transferCell(otherwise) {
  const text = textView((item) => (item.transfer ? transferText(item.transfer) : otherwise(item)));
  const fill = el('span');
  const bar = el('span', { class: 'bar', 'aria-hidden': 'true' }, fill);
  return { node: el('span', { class: 'with-bar' }, text.node, bar), update: (item) => {
    text.update(item);
    bar.hidden = !item.transfer;
    fill.style.width = `${(100 * item.transfer?.done_bytes) / item.transfer?.total_bytes || 0}%`;
  } };
}

const COLUMNS = [
  { title: 'Node', header: true, text: ({ node }) => String(node) },
  { title: 'Group', text: ({ group }) => String(group) },
  { title: 'Progress', wrap: true, make: () => transferCell(() => '') },
];

/** The table of replicas that are catching up, which is hidden while there are none. */
export function transferTable() {
  const transfers = table({ caption: 'Catching up', columns: COLUMNS, keyOf: ({ group, node }) => `${group} ${node}` });
  const section = el('section', { hidden: true }, el('h2', {}, 'Catching up'), transfers.node);
  listen(['cluster'], () => {
    transfers.update(state.cluster.transfers);
    section.hidden = state.cluster.transfers.length === 0;
  });
  return section;
}
