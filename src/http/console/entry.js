// Dialogs to create, view, edit and delete a key. They write through shown_key.js, so they never change a key that has
// replaced the one shown. Collections are in collection.js. An entry has a `type` only if it is a collection. A lock
// cannot be edited, because another owner, token or expiry time would break its mutual exclusion.

import { call, conflict, Problem } from './api.js';
import { collectionEditor, elementInputs } from './collection.js';
import { TYPES } from './collection_types.js';
import { attempt, buttons, follow, form, open, required } from './dialog.js';
import { el, field, select, setText } from './dom.js';
import * as format from './format.js';
import { sizeText, tagList } from './key_details.js';
import { problemBox } from './problem.js';
import { keyExpiryField, valueField } from './fields.js';
import { database, executeIf } from './redis.js';
import { deleteKey, isSameVersion, readKey, reread, writeKey, writeValue } from './shown_key.js';
import { keyBytes, keyText, rawPath } from './value.js';

function details(entry) {
  const expires = ['Expires in', format.left(entry.expiresAtMs === null ? null : entry.expiresAtMs - Date.now())];
  if (entry.lock) return [['Type', 'lock'], ['Owner', entry.lock.owner], ['Fencing token', entry.lock.fence], expires, ['Group', entry.group]];
  return [
    ['Version', JSON.stringify(entry.version)], ['Group', entry.group], expires, ['Size', sizeText(entry)],
    entry.type ? ['Type', entry.type] : ['Media type', entry.mediaType],
    ...(entry.tags?.length ? [['Tags', ...tagList(entry.tags)]] : []),
  ];
}

/** The facts of a key. `update(entry)` replaces only those that differ, so that selected text stays selected. */
function factList(first) {
  const node = el('dl', { class: first.lock ? 'facts lock' : 'facts' });
  const update = (entry) => {
    const rows = details(entry).map(([name, ...value]) => el('div', {}, el('dt', {}, name), el('dd', {}, ...value)));
    if (rows.length !== node.children.length) node.replaceChildren(...rows);
    else rows.forEach((row, at) => row.isEqualNode(node.children[at]) || node.children[at].replaceWith(row));
  };
  update(first);
  return { node, update };
}

function createString(path, { bytes, mediaType }, ttlMs) {
  const headers = { 'If-None-Match': '*', 'Content-Type': mediaType };
  return call('PUT', ttlMs === null ? path : `${path}?ttl=${ttlMs}ms`, { headers, body: bytes });
}

/**
 * Saves what the user has changed. `value` is null for a collection. If only the expiry was edited, the value is not
 * written, so its media type stays as it is.
 */
async function saveEdit(entry, value, expiry) {
  const ttlMs = expiry.read();
  if (value?.isEdited()) await writeValue(entry, value.read(), ttlMs);
  else if (ttlMs !== undefined) await writeKey(entry, ttlMs === null ? { op: 'persist' } : { op: 'touch', ttl_ms: ttlMs });
}

/** Opens the dialog for a new key. Calls `changed()` once the key is created. */
export function newEntry(namespace, prefix, changed) {
  const key = el('input', { type: 'text', value: prefix, autocomplete: 'off', spellcheck: 'false' });
  const [value, expiry, feedback] = [valueField(), keyExpiryField(namespace, null), el('div')];
  const save = el('button', { type: 'submit', class: 'primary' }, 'Create');
  const type = select([['string', 'String'], ...Object.entries(TYPES).map(([name, { label }]) => [name, label])], 'string');
  const inputs = el('div', {}, value.node);
  let element = null;
  type.addEventListener('change', () => {
    element = type.value === 'string' ? null : elementInputs(TYPES[type.value]);
    inputs.replaceChildren((element ?? value).node);
  });
  const send = async () => {
    const [name, ttlMs] = [keyBytes({ key: required(key) }), expiry.read()];
    if (element === null) return createString(rawPath(namespace, name), value.read(), ttlMs);
    const commands = [TYPES[type.value].create(element.read()), ...(ttlMs === null ? [] : [['PEXPIRE', ttlMs]])];
    return executeIf(await database(namespace), name, [{ check: ['EXISTS'], expected: 0, conflict: 'This key exists already.' }], commands);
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

/** Shows an entry that a scan found, and follows it while the dialog is open. */
export function editEntry(namespace, row, changed) {
  const content = el('div', {}, el('p', { role: 'status' }, 'Reading…'));
  const dialog = open(keyText(row), [content], { wide: true });
  let following = null;
  const load = async () => {
    try {
      show(await readKey(namespace, row));
      dialog.heading.focus();
    } catch (error) {
      const problem = error instanceof Problem ? error : new Problem(0, { title: 'This cannot be read', detail: error.message });
      const close = el('button', { type: 'button', onclick: () => dialog.close() }, 'Close');
      following?.stop();
      content.replaceChildren(problemBox(problem, load), buttons(close));
    }
  };

  // A key that has been replaced is only reported. Showing its successor could make the user delete that by mistake.
  const show = (entry) => {
    const [facts, notice] = [factList(entry), el('p', { class: 'warning', role: 'status' })];
    const elements = entry.type ? collectionEditor(entry, () => {
      changed();
      following.now();
    }) : null;
    const body = el('div', {}, facts.node, elements?.node);
    let latest = entry;
    content.replaceChildren(notice, body, editor(entry, { dialog, changed, load, latest: () => latest }));

    const update = async () => {
      const now = await reread(latest);
      if (!isSameVersion(now, latest)) elements?.reload();
      latest = now;
      facts.update(now);
    };
    following?.stop();
    following = follow(dialog, update, ({ problem }) => {
      setText(notice, problem ? `▲ Out of date. ${problem.detail || problem.title}` : '');
      body.classList.toggle('old', problem !== null);
    });
  };
  load();
}

function editor(entry, { dialog, changed, load, latest }) {
  const remove = () => confirmDelete(latest(), () => {
    dialog.close();
    changed();
  });
  const common = [
    el('button', { type: 'button', onclick: () => dialog.close() }, 'Close'),
    el('button', { type: 'button', onclick: load }, 'Reload'),
    el('button', { type: 'button', class: 'danger', onclick: remove }, 'Delete…'),
  ];
  if (entry.lock) return buttons(...common);

  const [value, expiry, feedback] = [entry.type ? null : valueField(entry), keyExpiryField(entry.namespace, entry), el('div')];
  const save = value ? el('button', { type: 'submit', class: 'primary', disabled: value.readOnly }, 'Save')
    : el('button', { type: 'submit' }, 'Save the expiry');
  const submit = attempt(feedback, save, () => saveEdit(entry, value, expiry), () => {
    changed();
    load();
  });
  return form(submit, value?.node, expiry.node, feedback, buttons(...common, save));
}

function deletionEffect({ type, lock }) {
  if (!lock) return type ? ' and all its elements are deleted, unless it has been replaced.' : ' is deleted, if it still has the value shown.';
  return ` is deleted, if ${lock.owner} still holds it with the token ${lock.fence}. Another client can then acquire the lock while its owner is still working.`;
}

function confirmDelete(entry, done) {
  // SUNIONSTORE, COPY and RESTORE replace a collection but keep its creation time, so they look like any
  // other write. The user is asked only once, or a busy collection could never be deleted.
  let hasAsked = false;
  const check = (now) => {
    if (!entry.type || hasAsked || isSameVersion(now, entry)) return;
    hasAsked = true;
    throw conflict(`Another client has changed or replaced this key, which now has ${sizeText(now)}. To delete it anyway, confirm again.`);
  };

  const feedback = el('div');
  const submitButton = el('button', { type: 'submit', class: 'danger' }, 'Delete the key');
  const submit = attempt(feedback, submitButton, () => deleteKey(entry, check), () => {
    dialog.close();
    done();
  });
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const dialog = open('Delete this key?', [form(submit,
    el('p', {}, 'The key ', el('code', {}, keyText(entry)), deletionEffect(entry)),
    feedback, buttons(cancel, submitButton))]);
  cancel.focus();
}
