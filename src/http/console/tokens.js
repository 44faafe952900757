// Tokens view: lists, creates and revokes tokens. A secret is shown once, and is never stored.

import { get, sendJson } from './api.js';
import { confirm } from './confirm.js';
import { attempt, buttons, form, open, required } from './dialog.js';
import { byId, el, field, setAttribute } from './dom.js';
import { expiryField } from './fields.js';
import * as format from './format.js';
import { pollWhileShown } from './report.js';
import { table, textView } from './table.js';

const RULES_HINT = 'Redis ACL rules, such as “~user:* &* +@all -@admin -flushdb -flushall db=default”, and the rights “metrics” or “admin”.';

function expiry({ expires_ms: atMs }) {
  if (!atMs) return 'never';
  return atMs <= Date.now() ? '▲ expired' : format.moment(atMs);
}

/** @param {{allow: string[], dead_bindings?: string[]}} token */
function permissions({ allow, dead_bindings: dead = [] }) {
  const notes = dead.map((name) => `▲ no access to ${name}: bound to a deleted or missing namespace`);
  return [...allow, ...notes].join('\n');
}

function revokeCell(token) {
  const node = el('button', { type: 'button', class: 'quiet', onclick: () => confirmRevoke(token) }, 'Revoke…');
  return { node, update: ({ name }) => setAttribute(node, 'aria-label', `Revoke the token ${name}…`) };
}

const COLUMNS = [
  { title: 'Name', header: true, text: ({ name }) => name },
  { title: 'Permissions', wrap: true, make: () => textView(permissions, { class: 'code lines' }) },
  { title: 'Rate limit', number: true, text: ({ operations_per_second: rate }) => (rate ? `${format.count(rate)}/s` : '–') },
  { title: 'Created', text: (token) => (token.created_ms ? format.moment(token.created_ms) : '–') },
  { title: 'Expires', text: expiry },
  { title: 'Actions', make: revokeCell },
];

function confirmRevoke({ id, name }) {
  confirm({
    title: `Revoke the token ${name}`, danger: true,
    plan: () => ['Clients that use this token lose their access.', 'A revoked token cannot be restored.'],
    button: () => `Revoke ${name}`,
    send: () => sendJson('DELETE', `/v1/tokens/${encodeURIComponent(id)}`),
  });
}

function showSecret({ name, token }) {
  const secret = el('input', { type: 'text', readonly: true, class: 'code', value: token });
  const close = el('button', { type: 'button', class: 'primary', onclick: () => dialog.close() }, 'Close');
  const hint = `Copy it now: it is not shown again. Redis clients authenticate with it as the user ${name}.`;
  const dialog = open(`Token ${name} created`, [field('Secret', secret, hint), buttons(close)]);
  secret.focus();
  secret.select();
}

function create() {
  const name = el('input', { type: 'text', autocomplete: 'off', spellcheck: 'false' });
  const rules = el('textarea', { rows: 3, autocomplete: 'off', spellcheck: 'false', class: 'code' });
  const rate = el('input', { type: 'number', min: 1, step: 1, inputmode: 'numeric' });
  const expires = expiryField(null, (ttlMs) => (ttlMs === null ? 'Leave empty for no expiry.' : `The token expires in ${format.left(ttlMs)}.`));
  const send = () => {
    if (!rate.validity.valid) throw new Error('The rate limit must be a positive integer.');
    return sendJson('POST', '/v1/tokens', {
      name: required(name).trim(),
      allow: rules.value.split('\n').map((rule) => rule.trim()).filter(Boolean),
      expires_in_ms: expires.read() ?? undefined,
      operations_per_second: rate.value === '' ? undefined : Number(rate.value),
    });
  };
  const feedback = el('div');
  const save = el('button', { type: 'submit', class: 'primary' }, 'Create');
  const submit = attempt(feedback, save, send, (created) => {
    dialog.close();
    showSecret(created);
  });
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const dialog = open('New token', [form(submit, field('Name', name), field('Permissions', rules, RULES_HINT), expires.node,
    field('Rate limit per node, operations/s', rate, 'Leave empty for no limit.'), feedback, buttons(cancel, save))]);
  name.focus();
}

/** Builds the view. Returns a function that reloads it. */
export function startTokens() {
  const list = table({ caption: 'Tokens', columns: COLUMNS, keyOf: ({ id }) => id, empty: 'No tokens were created.' });
  // The server gets less time than the 8 s for which `get` waits, so that its own error arrives first.
  const reload = pollWhileShown('tokens', async () => list.update((await get('/v1/tokens?timeout=6s')).tokens));
  byId('view-tokens').append(
    el('p', { class: 'hint' }, 'Credentials for HTTP and Redis clients. The list includes the users of ACL SETUSER.'),
    list.node, buttons(el('button', { type: 'button', onclick: create }, 'New token…')));
  return reload;
}
