// Slots view: the owner of each of the 16,384 slots, as a map and as a table. Selecting a group highlights its slots,
// so colour is never the only way to distinguish groups.

import { byId, el, newId, setAttribute, setText, svg } from './dom.js';
import * as format from './format.js';
import { listen, state } from './state.js';
import { keyed, table } from './table.js';

/** Slots in a row of the map. */
const ROW = 256;
/** Number of colours. Groups cycle through them. */
const COLOURS = 8;

/** Splits a slot range into one rectangle for each row of the map that it touches. */
export function runs({ first, last, group }) {
  const found = [];
  for (let from = first; from <= last;) {
    const to = Math.min(last, from - (from % ROW) + ROW - 1);
    found.push({ x: from % ROW, y: Math.floor(from / ROW), width: to - from + 1, group });
    from = to + 1;
  }
  return found;
}

/** Whether a group serves its slots, by the rule with which the API counts `slots_served`. */
function isServed({ health }) {
  return Boolean(health) && health.state !== 'unavailable';
}

/** Draws the map. The slots of the groups whose IDs are in `unserved` are hatched instead of coloured. */
function drawMap(ranges, selected, unserved) {
  const rows = Math.ceil(16_384 / ROW);
  const hatching = svg('pattern', { id: 'unserved-hatching', width: 2, height: 2, patternUnits: 'userSpaceOnUse', patternTransform: 'rotate(45)' },
    svg('path', { d: 'M1 0V2', class: 'hatching' }));

  const rects = ranges.flatMap(runs).map(({ x, y, width, group }) => {
    const fill = unserved.includes(group) ? 'unserved' : `colour-${group % COLOURS}`;
    return svg('rect', { x, y, width, height: 1, class: `slot ${fill}${selected === null || selected === group ? '' : ' other'}` });
  });

  return svg('svg', { viewBox: `0 0 ${ROW} ${rows}`, preserveAspectRatio: 'none', class: 'slot-map', role: 'img',
    'aria-label': 'Map of all slots by group; a table below says the same' }, hatching, ...rects);
}

function groupButton(choose) {
  const text = el('span');
  const swatch = el('span', { 'aria-hidden': 'true' });
  let shown = null;
  const node = el('button', { type: 'button', class: 'chip', onclick: () => choose(shown) }, swatch, text);
  return { node, update: ({ id, slots, leader, pressed, served }) => {
    shown = id;
    setAttribute(swatch, 'class', served ? `swatch colour-${id % COLOURS}` : 'swatch unserved');
    const server = leader === null ? 'no leader' : `node ${leader}`;
    setText(text, `Group ${id}: ${format.count(slots)} slots, ${served ? server : '▲ not served'}`);
    setAttribute(node, 'aria-pressed', pressed);
  } };
}

const COLUMNS = [
  { title: 'First slot', header: true, number: true, text: ({ first }) => first },
  { title: 'Last slot', number: true, text: ({ last }) => last },
  { title: 'Slots', number: true, text: ({ first, last }) => format.count(last - first + 1) },
  { title: 'Group', number: true, text: ({ group }) => group },
  { title: 'Leader', text: ({ leader }) => (leader === null ? '▲ none' : `node ${leader}`) },
  { title: 'State', text: ({ served }) => (served ? '✓ served' : '▲ not served') },
];

/** Fills the view. */
export function startSlots() {
  let [selected, drawn] = [null, ''];
  const map = el('div', { class: 'slot-frame' });
  const outage = el('p', { class: 'outage', hidden: true },
    '▲ The hatched slots are not served, because their groups are unavailable. The overview says why, and which nodes are down.');
  const chips = el('div', { class: 'chips', role: 'group', 'aria-labelledby': newId('chips') });
  const heading = el('h2', { id: chips.getAttribute('aria-labelledby') }, 'Groups');
  const ranges = table({ caption: 'Ranges of slots', columns: COLUMNS, keyOf: ({ first }) => first });
  const details = el('details', { ontoggle: () => update() }, el('summary', {}, 'Show as a table'), ranges.node);
  const buttons = keyed(chips, ({ id }) => id, () => groupButton((id) => {
    selected = selected === id ? null : id;
    update();
  }));
  const update = () => {
    const { slots, groups } = state.cluster;
    const unserved = groups.filter((group) => !isServed(group)).map(({ id }) => id);
    outage.hidden = !slots.some(({ group }) => unserved.includes(group));
    // Group 0 stores the cluster metadata and has no slots.
    buttons(groups.filter(({ id }) => id !== 0).map((group) => ({ ...group, pressed: group.id === selected, served: isServed(group) })));

    const leaders = new Map(groups.map(({ id, leader }) => [id, leader]));
    const visible = slots.filter(({ group }) => details.open && (selected === null || group === selected));
    ranges.update(visible.map((range) => ({ ...range, leader: leaders.get(range.group) ?? null, served: !unserved.includes(range.group) })));

    const now = JSON.stringify([slots, selected, unserved]);
    if (now !== drawn) map.replaceChildren(drawMap(slots, selected, unserved));
    drawn = now;
  };
  listen(['cluster'], update);
  byId('view-slots').append(
    el('p', { class: 'hint' }, 'A key’s slot is CRC16 of the key, or of its {hash tag}. Slots run from left to right, 256 in a row.'),
    heading, chips, outage, map, details);
}
