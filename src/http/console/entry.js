// Dialogs to create, view, edit and delete a key. Writes to a string are conditional on the version that
// was read, so concurrent updates are not overwritten. Strings use the raw API, so bytes round-trip
// exactly. Collections are in collection.js. An entry has a `type` only if it is a collection. Its `tag` is
// its ETag (the version), and its `tags` are the labels by which clients invalidate keys. A lock cannot be
// edited, because another owner, token or expiry time would break its mutual exclusion.

import { call, Problem, readBytes } from './api.js';
import { collectionEditor, elementInputs } from './collection.js';
import { TYPES } from './collection_types.js';
import { attempt, buttons, form, open } from './dialog.js';
import { el, field, select, setText } from './dom.js';
import * as format from './format.js';
import { describe, sizeText, tagList } from './key_details.js';
import { problemBox } from './problem.js';
import { expiryField, valueField } from './fields.js';
import { database, execute, executeIf } from './redis.js';
import { keyBytes, keyText, lockOf, rawPath } from './value.js';

// How often the countdown to a key's expiry is redrawn.
const COUNT_EVERY_MS = 1000;

async function read(path) {
  const { headers, body } = await call('GET', path, { read: readBytes });
  // Only a collection has this header.
  if (headers.has('X-Quorate-Type')) throw new Error('The type of the key has just changed.');
  const ttl = /ttl=(\d+)/.exec(headers.get('Cache-Status') ?? '');
  return {
    bytes: body,
    mediaType: headers.get('Content-Type') ?? 'application/octet-stream',
    tag: headers.get('ETag'),
    group: headers.get('X-Quorate-Group'),
    expiresAtMs: ttl ? Date.now() + Number(ttl[1]) * 1000 : null,
  };
}

function details(entry) {
  const expires = el('dd');
  const count = () => setText(expires, entry.expiresAtMs === null ? 'never' : format.left(entry.expiresAtMs - Date.now()));
  count();
  const detailRow = (name, value) => el('div', {}, el('dt', {}, name), value instanceof Node ? value : el('dd', {}, value));
  if (entry.lock) {
    const rows = [['Type', 'lock'], ['Owner', entry.lock.owner], ['Fencing token', entry.lock.fence], ['Expires in', expires], ['Group', entry.group]];
    return { node: el('dl', { class: 'facts lock' }, ...rows.map(([name, value]) => detailRow(name, value))), count };
  }

  const node = el('dl', { class: 'facts' },
    detailRow('Version', entry.tag.replaceAll('"', '')), detailRow('Group', entry.group), detailRow('Expires in', expires),
    detailRow('Size', entry.type ? sizeText(entry) : format.bytes(entry.bytes.length)),
    entry.type ? detailRow('Type', entry.type) : detailRow('Media type', entry.mediaType),
    entry.tags?.length ? detailRow('Tags', el('dd', {}, ...tagList(entry.tags))) : null);
  return { node, count };
}

function put(path, condition, { bytes, mediaType }, ttlMs) {
  const query = new URLSearchParams();
  if (ttlMs !== null) query.set('ttl', `${ttlMs}ms`);
  if ('If-Match' in condition) query.set('keep_tags', 'true');
  return call('PUT', `${path}?${query}`, { headers: { ...condition, 'Content-Type': mediaType }, body: bytes });
}

/** Saves an edit. If only the expiry was edited, the value is not written, so its media type and tags stay as they are. */
function saveEdit(path, condition, value, expiry) {
  const ttlMs = expiry.read();
  if (value.isEdited()) return put(path, condition, value.read(), ttlMs);
  const body = JSON.stringify(ttlMs === null ? { op: 'persist' } : { op: 'touch', ttl_ms: ttlMs });
  const headers = { ...condition, 'Content-Type': 'application/json' };
  return call('PATCH', path.replace('/v1/raw/', '/v1/kv/'), { headers, body });
}

/** Opens the dialog for a new key. Calls `changed()` once the key is created. */
export function newEntry(namespace, prefix, changed) {
  const key = el('input', { type: 'text', value: prefix, autocomplete: 'off', spellcheck: 'false' });
  const [value, expiry, feedback] = [valueField(), expiryField(null), el('div')];
  const save = el('button', { type: 'submit', class: 'primary' }, 'Create');
  const type = select([['string', 'String'], ...Object.entries(TYPES).map(([name, { label }]) => [name, label])], 'string');
  const inputs = el('div', {}, value.node);
  let element = null;
  type.addEventListener('change', () => {
    element = type.value === 'string' ? null : elementInputs(TYPES[type.value]);
    inputs.replaceChildren((element ?? value).node);
  });
  const send = async () => {
    const [name, ttlMs] = [keyBytes({ key: key.value }), expiry.read()];
    if (element === null) return put(rawPath(namespace, name), { 'If-None-Match': '*' }, value.read(), ttlMs);
    const commands = [...TYPES[type.value].add(element.read()).commands, ...(ttlMs === null ? [] : [['PEXPIRE', ttlMs]])];
    return executeIf(await database(namespace), name, { check: ['EXISTS'], expected: 0, commands, conflict: 'This key exists already.' });
  };
  const submit = attempt(feedback, save, send, () => {
    dialog.close();
    changed();
  });
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const dialog = open(`New key in ${namespace}`,
    [form(submit, field('Key', key), field('Type', type), inputs, expiry.node, feedback, buttons(cancel, save))], { wide: true });
  key.focus();
}

/** Shows an entry that a scan found. */
export function editEntry(namespace, row, changed) {
  const content = el('div', {}, el('p', { role: 'status' }, 'Reading…'));
  let timer = null;
  const dialog = open(keyText(row), [content], { wide: true, closed: () => clearInterval(timer) });
  const facts = el('div');
  const showDetails = (entry) => {
    const shown = details(entry);
    clearInterval(timer);
    if (dialog.node.open) timer = setInterval(shown.count, COUNT_EVERY_MS);
    facts.replaceChildren(shown.node);
  };
  const load = async () => {
    try {
      const found = await describeOne(namespace, row);
      if (found.type) {
        showDetails(found);
        const reloadDetails = async () => showDetails(await describeOne(namespace, row));
        content.replaceChildren(facts, collectionForm(found, { dialog, changed, load, reloadDetails }));
      } else {
        const path = rawPath(namespace, keyBytes(row));
        const entry = { ...await read(path), tags: found.tags };
        entry.lock = lockOf(row, entry.bytes);
        showDetails(entry);
        content.replaceChildren(facts, (entry.lock ? lockButtons : editor)(path, entry, row, { dialog, changed, load }));
      }
      dialog.heading.focus();
    } catch (error) {
      const problem = error instanceof Problem ? error : new Problem(0, { title: 'This cannot be read', detail: error.message });
      const close = el('button', { type: 'button', onclick: () => dialog.close() }, 'Close');
      content.replaceChildren(problemBox(problem, load), buttons(close));
    }
  };
  load();
}

async function describeOne(namespace, row) {
  const [found] = await describe(namespace, [row]);
  if (found === null) throw new Problem(404, { title: 'No such key', detail: 'The key does not exist or has expired.' });
  if (found.problem) throw found.problem;
  return { ...found, tag: String(found.version) };
}

// Changing a collection's TTL and deleting it are unconditional. The version of a busy collection changes all the time,
// so a condition on it would keep failing.
function collectionForm(entry, { dialog, changed, load, reloadDetails }) {
  const [key, expiry, feedback] = [keyBytes(entry), expiryField(entry.expiresAtMs), el('div')];
  const elements = collectionEditor(entry, () => {
    changed();
    // If the last element was removed, the key is gone, which a full load reports.
    reloadDetails().catch(load);
  });
  const save = el('button', { type: 'submit' }, 'Save the expiry');
  const send = () => {
    const ttlMs = expiry.read();
    return execute(entry.db, ttlMs === null ? ['PERSIST', key] : ['PEXPIRE', key, ttlMs]);
  };
  const saved = () => {
    changed();
    load();
  };
  const remove = el('button', { type: 'button', class: 'danger' }, 'Delete…');
  remove.addEventListener('click', () => confirmDelete(entry, ' and all its elements are deleted.', () => execute(entry.db, ['UNLINK', key]), () => {
    dialog.close();
    changed();
  }));
  const reload = el('button', { type: 'button', onclick: load }, 'Reload');
  const close = el('button', { type: 'button', onclick: () => dialog.close() }, 'Close');
  return el('div', {}, elements, form(attempt(feedback, save, send, saved), expiry.node, feedback, buttons(close, reload, remove, save)));
}

function editor(path, entry, row, { dialog, changed, load }) {
  const [value, expiry, feedback] = [valueField(entry), expiryField(entry.expiresAtMs), el('div')];
  const condition = { 'If-Match': entry.tag };
  const save = el('button', { type: 'submit', class: 'primary', disabled: value.readOnly }, 'Save');
  const saved = () => {
    changed();
    load();
  };
  const remove = el('button', { type: 'button', class: 'danger' }, 'Delete…');
  const effect = ` and its value are deleted, if it still has version ${entry.tag.replaceAll('"', '')}.`;
  remove.addEventListener('click', () => confirmDelete(row, effect, () => call('DELETE', path, { headers: condition }), () => {
    dialog.close();
    changed();
  }));
  const reload = el('button', { type: 'button', onclick: load }, 'Reload');
  const close = el('button', { type: 'button', onclick: () => dialog.close() }, 'Close');
  return form(attempt(feedback, save, () => saveEdit(path, condition, value, expiry), saved),
    value.node, expiry.node, feedback, buttons(close, reload, remove, save));
}

function lockButtons(path, entry, row, { dialog, changed, load }) {
  const remove = el('button', { type: 'button', class: 'danger' }, 'Delete…');
  const effect = ' is deleted, if it has not changed. Another client can then acquire the lock while its owner is still working.';
  remove.addEventListener('click', () => confirmDelete(row, effect, () => call('DELETE', path, { headers: { 'If-Match': entry.tag } }), () => {
    dialog.close();
    changed();
  }));
  const reload = el('button', { type: 'button', onclick: load }, 'Reload');
  const close = el('button', { type: 'button', onclick: () => dialog.close() }, 'Close');
  return buttons(close, reload, remove);
}

function confirmDelete(row, effect, send, done) {
  const feedback = el('div');
  const submitButton = el('button', { type: 'submit', class: 'danger' }, 'Delete the key');
  const submit = attempt(feedback, submitButton, send, () => {
    dialog.close();
    done();
  });
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const dialog = open('Delete this key?', [form(submit,
    el('p', {}, 'The key ', el('code', {}, keyText(row)), effect),
    feedback, buttons(cancel, submitButton))]);
  cancel.focus();
}
