// A tree of key prefixes, split at ":" and "/". Keys are not stored in order, so the tree is built from the names that a
// scan has returned so far, and its counts are lower bounds until the scan is complete.

import { get, namespaceSegment } from './api.js';
import { el, setAttribute, setText } from './dom.js';
import * as format from './format.js';

/** Names that one step of the scan reads. */
const STEP_KEYS = 1000;
/** Prefixes shown below one prefix. The largest come first. */
const CHILDREN_MAX = 50;
const DEPTH_MAX = 8;

const branch = (prefix, name) => ({ prefix, name, count: 0, children: new Map(), isOpen: false });

function insert(root, key) {
  root.count += 1;
  let parent = root;
  for (const name of key.slice(root.prefix.length).split(/(?<=[:/])/, DEPTH_MAX)) {
    if (!/[:/]$/.test(name)) return;
    if (!parent.children.has(name)) parent.children.set(name, branch(parent.prefix + name, name));
    parent = parent.children.get(name);
    parent.count += 1;
  }
}

/** Builds the tree. `choose(namespace, prefix)` is called when the user picks a prefix. */
export function keyTree(choose) {
  const list = el('ul');
  const status = el('p', { class: 'hint' });
  const more = el('button', { type: 'button', hidden: true, onclick: () => step(scan) }, 'Count more keys');
  // The current scan. Its `cursor` is set while there are more keys, and `chosen` is the selected prefix.
  let scan = null;

  function item(node) {
    const children = el('ul');
    const name = el('button', { type: 'button', class: 'tree-name', 'aria-current': node === scan.chosen && 'true' }, node.name);
    const toggle = el('button', { type: 'button', class: 'tree-toggle', 'aria-label': `Prefixes in ${node.prefix || 'all keys'}` });
    const setOpen = (isOpen) => {
      node.isOpen = isOpen;
      setAttribute(toggle, 'aria-expanded', String(isOpen));
      const all = isOpen ? [...node.children.values()].sort((a, b) => b.count - a.count || a.name.localeCompare(b.name)) : [];
      children.replaceChildren(...all.slice(0, CHILDREN_MAX).map(item));
      if (all.length > CHILDREN_MAX) children.append(el('li', { class: 'hint' }, `and ${format.count(all.length - CHILDREN_MAX)} more`));
    };
    toggle.addEventListener('click', () => setOpen(!node.isOpen));
    name.addEventListener('click', () => {
      list.querySelector('[aria-current]')?.removeAttribute('aria-current');
      setAttribute(name, 'aria-current', 'true');
      scan.chosen = node;
      setOpen(true);
      choose(scan.namespace, node.prefix);
    });
    setOpen(node.isOpen);
    const count = el('span', { class: 'hint' }, `${format.count(node.count)}${scan.cursor ? '+' : ''}`);
    return el('li', {}, el('div', { class: 'tree-row' }, node.children.size > 0 ? toggle : el('span'), name, count), children);
  }

  async function step(own) {
    more.disabled = true;
    let text;
    try {
      const query = new URLSearchParams({ prefix: own.root.prefix, limit: STEP_KEYS, values: false, ...(own.cursor && { cursor: own.cursor }) });
      const { entries, cursor } = await get(`/v1/kv/${namespaceSegment(own.namespace)}?${query}`);
      // A binary key counts for the root only.
      for (const { key } of entries) insert(own.root, key ?? '');
      own.cursor = cursor;
      text = cursor ? `From the first ${format.count(own.root.count)} keys.` : 'As of the last scan.';
    } catch (problem) {
      text = `▲ ${problem.title}`;
    }
    // A newer scan has begun meanwhile.
    if (own !== scan) return;
    setText(status, text);
    list.replaceChildren(...(own.root.count > 0 ? [item(own.root)] : []));
    more.hidden = !own.cursor;
    more.disabled = false;
  }

  const begin = (namespace, prefix) => {
    const root = { ...branch(prefix, prefix === '' ? 'All keys' : `${prefix}…`), isOpen: true };
    scan = { namespace, root, chosen: root, cursor: null };
    list.replaceChildren();
    step(scan);
  };
  return { node: el('div', { class: 'key-tree', role: 'group', 'aria-label': 'Prefixes' }, list, status, more), begin };
}
