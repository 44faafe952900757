// The dialog for entering a bearer token, shown when the node requires authentication or the user changes tokens.

import { buttons, form, open } from './dialog.js';
import { el, field } from './dom.js';
import { refresh } from './state.js';
import { hasToken, setToken } from './token.js';

// The open dialog, or null.
let current = null;

/** Opens the dialog, unless it is open. */
export function promptForToken(reason = '') {
  if (current) return;
  const input = el('input', { type: 'password', autocomplete: 'off', spellcheck: 'false' });
  const use = (token) => {
    setToken(token);
    // Clear this now instead of in the close event: the node may reject the new token before that event fires.
    current = null;
    dialog.close();
    refresh();
  };
  const hint = 'Kept for this tab only and sent to this node only. It is forgotten when the tab is closed.';
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const forget = hasToken() ? el('button', { type: 'button', onclick: () => use('') }, 'Clear token') : null;
  const save = el('button', { type: 'submit', class: 'primary' }, 'Use this token');
  const dialog = open('Token', [form(() => use(input.value),
    reason && el('p', {}, reason), field('Bearer token', input, hint), buttons(cancel, forget, save))],
  { closed: () => { if (current === dialog) current = null; } });
  current = dialog;
  input.focus();
}
