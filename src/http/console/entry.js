// Dialogs to create, view, edit and delete a key. Writes are conditional on the version that was read, so concurrent
// updates are not overwritten. Values use the raw API, so bytes round-trip exactly.

import { call, Problem, readBytes } from './api.js';
import { attempt, buttons, form, open } from './dialog.js';
import { el, field, setText } from './dom.js';
import * as format from './format.js';
import { problemBox } from './problem.js';
import { expiryField, valueField } from './fields.js';
import { keyBytes, keyText, rawPath } from './value.js';

const COUNT_EVERY_MS = 1000;

async function read(path) {
  const { headers, body } = await call('GET', path, { read: readBytes });
  const age = /max-age=(\d+)/.exec(headers.get('Cache-Control') ?? '');
  return {
    bytes: body,
    mediaType: headers.get('Content-Type') ?? 'application/octet-stream',
    type: headers.get('X-Quorate-Type'),
    tag: headers.get('ETag'),
    group: headers.get('X-Quorate-Group'),
    expiresAtMs: age ? Date.now() + Number(age[1]) * 1000 : null,
  };
}

function details(entry) {
  const expires = el('dd');
  const count = () => setText(expires, entry.expiresAtMs === null ? 'never' : format.left(entry.expiresAtMs - Date.now()));
  count();
  const detailRow = (name, value) => el('div', {}, el('dt', {}, name), value instanceof Node ? value : el('dd', {}, value));
  const node = el('dl', { class: 'facts' },
    detailRow('Version', entry.tag.replaceAll('"', '')), detailRow('Group', entry.group), detailRow('Expires in', expires),
    detailRow('Size', format.bytes(entry.bytes.length)), entry.type ? detailRow('Type', entry.type) : detailRow('Media type', entry.mediaType));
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
  const send = () => put(rawPath(namespace, keyBytes({ key: key.value })), { 'If-None-Match': '*' }, value.read(), expiry.read());
  const submit = attempt(feedback, save, send, () => {
    dialog.close();
    changed();
  });
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const dialog = open(`New key in ${namespace}`,
    [form(submit, field('Key', key), value.node, expiry.node, feedback, buttons(cancel, save))], { wide: true });
  key.focus();
}

/** Shows an entry that a scan found. */
export function editEntry(namespace, row, changed) {
  const content = el('div', {}, el('p', { role: 'status' }, 'Reading…'));
  let timer = null;
  const dialog = open(keyText(row), [content], { wide: true, closed: () => clearInterval(timer) });
  const load = async () => {
    try {
      const path = rawPath(namespace, keyBytes(row));
      const entry = await read(path);
      const shown = details(entry);
      clearInterval(timer);
      timer = setInterval(shown.count, COUNT_EVERY_MS);
      content.replaceChildren(shown.node, editor(path, entry, row, { dialog, changed, load }));
      dialog.heading.focus();
    } catch (error) {
      const problem = error instanceof Problem ? error : new Problem(0, { title: 'This cannot be read', detail: error.message });
      const close = el('button', { type: 'button', onclick: () => dialog.close() }, 'Close');
      content.replaceChildren(problemBox(problem, load), buttons(close));
    }
  };
  load();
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
  remove.addEventListener('click', () => confirmDelete(path, condition, row, () => {
    dialog.close();
    changed();
  }));
  const reload = el('button', { type: 'button', onclick: load }, 'Reload');
  const close = el('button', { type: 'button', onclick: () => dialog.close() }, 'Close');
  return form(attempt(feedback, save, () => saveEdit(path, condition, value, expiry), saved),
    value.node, expiry.node, feedback, buttons(close, reload, remove, save));
}

function confirmDelete(path, condition, row, done) {
  const feedback = el('div');
  const submitButton = el('button', { type: 'submit', class: 'danger' }, 'Delete the key');
  const submit = attempt(feedback, submitButton, () => call('DELETE', path, { headers: condition }), () => {
    dialog.close();
    done();
  });
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const version = condition['If-Match'].replaceAll('"', '');
  const dialog = open('Delete this key?', [form(submit,
    el('p', {}, 'The key ', el('code', {}, keyText(row)), ` and its value are deleted, if it still has version ${version}.`),
    feedback, buttons(cancel, submitButton))]);
  cancel.focus();
}
