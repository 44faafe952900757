// Tables that update in place. A row keeps its DOM element while its item exists, so focus, selection and screen reader
// position survive every poll.

import { el, setText } from './dom.js';

// A table with at least this many columns is shown as cards at phone width.
const CARD_COLUMNS_MIN = 5;

/**
 * Keeps a container's children in sync with a list of items. `make(item)` returns `{ node, update(item) }`, and `keyOf`
 * identifies an item. Returns `update(items)`.
 */
export function keyed(container, keyOf, make) {
  let known = new Map();
  return (items) => {
    const next = new Map();
    for (const item of items) {
      const view = known.get(keyOf(item)) ?? make(item);
      view.update(item);
      next.set(keyOf(item), view);
    }
    for (const [key, view] of known) if (!next.has(key)) removeRow(view.node, container);
    [...next.values()].forEach(({ node }, index) => {
      if (container.children[index] !== node) container.insertBefore(node, container.children[index] ?? null);
    });
    known = next;
  };
}

// If the removed row had the focus, move the focus to the view's heading.
function removeRow(node, container) {
  const focused = node.contains(document.activeElement);
  node.remove();
  if (focused) container.closest('section')?.querySelector('h1')?.focus();
}

/** An element whose text is computed from its item. */
export function textView(text, attributes = {}, tag = 'span') {
  const node = el(tag, attributes);
  return { node, update: (item) => setText(node, text(item)) };
}

/**
 * Creates a table. `columns` are `{ title, text(item) }` or `{ title, make(item) }`; `number` marks a numeric column,
 * `wrap` one with long text, and `header` the row header. A table that does not fit scrolls horizontally, and is
 * focusable for keyboard scrolling. At phone width, each row of a table with many columns becomes a card.
 */
export function table({ caption, columns, keyOf, empty = 'Nothing to show.' }) {
  const heads = columns.map(({ title, number }) => el('th', { scope: 'col', class: number && 'number' }, title));
  const body = el('tbody');
  const none = el('p', { class: 'empty', hidden: true }, empty);
  const frame = el('div', { class: 'scroll', role: 'region', tabindex: '0', 'aria-label': `Table: ${caption}` },
    el('table', { class: columns.length >= CARD_COLUMNS_MIN && 'cards' },
      el('caption', { class: 'hidden-text' }, caption), el('thead', {}, el('tr', {}, ...heads)), body));
  const rows = keyed(body, keyOf, (item) => row(columns, item));
  const update = (items) => {
    rows(items);
    frame.hidden = items.length === 0;
    none.hidden = items.length !== 0;
  };
  return { node: el('div', {}, frame, none), update };
}

function row(columns, item) {
  const views = columns.map(({ text, make }) => (make ? make(item) : textView(text)));
  const cells = columns.map(({ title, header, number, wrap }, index) => {
    const attributes = { class: (number && 'number') || (wrap && 'wrap'), scope: header && 'row', 'data-label': title };
    return el(header ? 'th' : 'td', attributes, views[index].node);
  });
  return { node: el('tr', {}, ...cells), update: (now) => views.forEach((view) => view.update(now)) };
}
