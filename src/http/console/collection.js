// The paged editor for hashes, lists, sets, sorted sets and streams. It holds one page at a time. Elements are kept as
// bytes, and an edit sends back the bytes that were read, never the text that displays them.
// A `type` is an entry of `TYPES`, whose `unit` names an element in the singular and the plural. A cell is
// a string (index, ID or score), bytes, or the field-value pairs of a stream entry.

import { get } from './api.js';
import { TYPES } from './collection_types.js';
import { attempt, buttons, form, open } from './dialog.js';
import { el, field, setText } from './dom.js';
import { valueField } from './fields.js';
import { problemBox } from './problem.js';
import { changeExisting, database, readAll, result } from './redis.js';
import { reread } from './shown_key.js';
import { table, textView } from './table.js';
import { keyBytes, printable, rawPath } from './value.js';

/** Bytes of an element that the table shows. */
const CELL_BYTES = 120;
/** Fields of a stream entry that the table and the entry's dialog show. */
const CELL_FIELDS_MAX = 8;
const DIALOG_FIELDS_MAX = 100;
/** Pages without a match that a search reads in a row before it stops and leaves the user to continue. */
const EMPTY_STEPS_MAX = 20;
/** Elements up to which a collection is read whole, for a token that may not read it in pages. */
const WHOLE_ELEMENTS_MAX = 1000;

function cellText(cell) {
  if (typeof cell === 'string') return cell;
  if (cell instanceof Uint8Array) return cell.length === 0 ? '(empty)' : printable(cell, CELL_BYTES);
  const lines = cell.slice(0, CELL_FIELDS_MAX).map((pair) => pair.map(cellText).join(': '));
  return [...lines, ...(cell.length > CELL_FIELDS_MAX ? ['…'] : [])].join('\n');
}

/** An input for a cell: a line for an index, ID or score, and a value editor for bytes. */
function input(label, cell, isFixed = false) {
  if (typeof cell === 'string') {
    const line = el('input', { type: 'text', value: cell, readonly: isFixed, autocomplete: 'off', spellcheck: 'false' });
    return { node: field(label, line), read: () => line.value.trim(), readOnly: isFixed };
  }
  const value = valueField({ bytes: cell, mediaType: null }, { label, rows: label === 'Value' ? 5 : 2, isFixed });
  return { ...value, read: () => value.read().bytes };
}

/** The inputs for a new element. `read()` returns the argument of the type's `create` or `add`. */
export function elementInputs(type) {
  const [inputs, list] = [[], el('div')];
  const append = () => {
    const suffix = inputs.length === 0 ? '' : ` ${inputs.length / type.inputs.length + 1}`;
    const added = type.inputs.map((label) => input(label + suffix, label === 'Score' ? '0' : new Uint8Array()));
    inputs.push(...added);
    list.append(...added.map(({ node }) => node));
  };
  append();
  const another = type.hasManyFields ? el('p', {}, el('button', { type: 'button', onclick: append }, 'Another field')) : null;
  return { node: el('div', {}, list, another), read: () => inputs.map(({ read }) => read()) };
}

// Opens a dialog whose submit button, if there is one, sends the write that `change()` returns.
function writeDialog({ title, nodes, button, change, others = [] }, { write, done }) {
  const feedback = el('div');
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const submit = button && attempt(feedback, button, () => write(change()), () => {
    dialog.close();
    done();
  });
  const dialog = open(title, [form(submit ?? (() => {}), ...nodes, feedback, buttons(cancel, ...others, button))]);
  return dialog;
}

function addElement(type, target) {
  const inputs = elementInputs(type);
  const button = el('button', { type: 'submit', class: 'primary' }, 'Add');
  writeDialog({ title: `New ${type.unit[0]}`, nodes: [inputs.node], button, change: () => type.add(inputs.read()) }, target);
}

function openElement(type, row, target) {
  const last = row.length - 1;
  const inputs = row.flatMap((cell, at) => (Array.isArray(cell)
    ? cell.slice(0, DIALOG_FIELDS_MAX).map(([name, value]) => input(cellText(name), value, true))
    : input(type.columns[at], cell, at < last || !type.edit)));
  const isCut = Array.isArray(row[last]) && row[last].length > DIALOG_FIELDS_MAX;
  const nodes = [...inputs.map(({ node }) => node), isCut ? el('p', { class: 'hint' }, `The first ${DIALOG_FIELDS_MAX} fields are shown.`) : null];
  const remove = el('button', { type: 'button', class: 'danger' }, 'Remove…');
  remove.addEventListener('click', () => writeDialog({
    title: `Remove this ${type.unit[0]}?`,
    nodes: [el('p', {}, el('code', {}, cellText(row[0])))],
    button: el('button', { type: 'submit', class: 'danger' }, `Remove the ${type.unit[0]}`),
    change: () => type.remove(row),
  }, { ...target, done: () => {
    dialog.close();
    target.done();
  } }));
  // A value that is too long to edit is shown truncated, so it must not be saved.
  const button = inputs.at(-1).readOnly ? null : el('button', { type: 'submit', class: 'primary' }, 'Save');
  const change = () => type.edit(row, inputs.at(-1).read());
  const dialog = writeDialog({ title: `${type.label} ${type.unit[0]}`, nodes, button, change, others: [remove] }, target);
}

function elementTable(type, target) {
  const opener = () => {
    let shown = null;
    const node = el('button', { type: 'button', class: 'link key-name', 'aria-haspopup': 'dialog', onclick: () => openElement(type, shown, target) });
    return { node, update: ({ row }) => {
      shown = row;
      setText(node, cellText(row[0]));
    } };
  };
  const columns = type.columns.map((title, at) => ({
    title, header: at === 0, make: at === 0 ? opener : () => textView(({ row }) => cellText(row[at]), { class: 'preview' }),
  }));
  return table({ caption: 'Elements', columns, keyOf: ({ at }) => at, empty: '' });
}

// Outside the default namespace, Redis commands need the database number and the permission for SELECT. `GET` needs neither.
async function wholeCollection(entry, denied) {
  const json = JSON.stringify(await get(rawPath(entry.namespace, keyBytes(entry))), null, 2);
  const text = el('textarea', { rows: 12, readonly: true, class: 'code' }, json);
  return field('Elements', text, `Read-only, because your token may not run Redis commands here. ${denied.detail}`);
}

/**
 * Returns the editor for a key, as `describe` in key_details.js returns it: its `node`, and `reload()`, which reads the
 * current page again. Calls `changed()` after each write.
 */
export function collectionEditor(entry, changed) {
  const [type, key] = [TYPES[entry.type], keyBytes(entry)];
  /** The position of each page up to the current one. Scan cursors cannot be computed backwards. */
  let positions = [type.first];
  let [next, pattern, latestRequest] = [null, '*', 0];
  // The positions of the latest request, which may not have been answered yet.
  let [requested, db] = [positions, null];
  const ownDatabase = async () => db ??= await database(entry.namespace);
  // What the dialogs need: `write` changes this key unless it has been replaced, and `done` reloads the page of
  // elements.
  const write = async (change) => {
    await reread(entry);
    await changeExisting(await ownDatabase(), key, change);
  };
  const target = { write, done: () => {
    show(positions);
    changed();
  } };
  const list = elementTable(type, target);
  const [status, errorBox] = [el('span', { class: 'hint', role: 'status' }, 'Reading…'), el('div')];
  const back = el('button', { type: 'button', disabled: true, onclick: () => show(positions.slice(0, -1)) }, 'Previous');
  const forward = el('button', { type: 'button', disabled: true, onclick: () => show([...positions, next]) }, 'Next');

  async function readPage(position) {
    let page = { rows: [], next: position };
    for (let step = 0; step < EMPTY_STEPS_MAX && page.rows.length === 0 && page.next !== null; step += 1) {
      const [reply] = await readAll(await ownDatabase(), [type.page(key, page.next, pattern)]);
      page = type.parse(result(reply), page.next);
    }
    return page;
  }

  async function show(wanted) {
    const request = latestRequest += 1;
    requested = wanted;
    try {
      const page = await readPage(wanted.at(-1));
      if (request !== latestRequest) return;
      [positions, next] = [wanted, page.next];
      list.update(page.rows.map((row, at) => ({ row, at })));
      back.disabled = positions.length === 1;
      forward.disabled = next === null;
      setText(status, `Page ${positions.length}: ${page.rows.length} ${type.unit[page.rows.length === 1 ? 0 : 1]}${next === null ? '' : ', and more'}`);
      errorBox.replaceChildren();
    } catch (problem) {
      const mayReadWhole = problem.status === 403 && entry.size <= WHOLE_ELEMENTS_MAX;
      const whole = mayReadWhole && await wholeCollection(entry, problem).catch(() => null);
      if (request !== latestRequest) return;
      if (whole) node.replaceChildren(whole);
      else errorBox.replaceChildren(problemBox(problem, () => show(wanted)));
    }
  }

  const where = el('input', { type: 'text', autocomplete: 'off', spellcheck: 'false', placeholder: type.canMatch ? '*' : null });
  const go = () => {
    if (type.canMatch) pattern = where.value || '*';
    const start = type.canMatch || where.value.trim() === '' ? type.first : where.value.trim();
    if (typeof type.first === 'number' && !/^\d+$/.test(start)) setText(status, 'Enter a number that is 0 or more.');
    else show([start]);
  };
  const node = el('div', { class: 'elements' },
    form(go, el('div', { class: 'row' }, field(type.start ?? 'Pattern', where), el('button', { type: 'submit' }, 'Go'),
      el('button', { type: 'button', class: 'primary', onclick: () => addElement(type, target) }, `Add ${type.unit[0]}…`))),
    errorBox, list.node, el('div', { class: 'pager' }, back, forward, status));
  show(positions);
  return { node, reload: () => show(requested) };
}
