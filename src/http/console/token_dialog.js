// The dialog for entering a bearer token, shown when the node requires authentication or the user changes tokens.

import { invalid } from './api.js';
import { buttons, form, open, required } from './dialog.js';
import { el, field } from './dom.js';
import { problemBox } from './problem.js';
import { hasToken, setToken } from './token.js';

// The open dialog, or null.
let current = null;

// A browser refuses to send such a character in a header, and reports that like a failed connection.
function checked(token) {
  const [found] = /[^ -~]/u.exec(token) ?? [];
  if (!found) return token;
  const code = found.codePointAt(0).toString(16).toUpperCase().padStart(4, '0');
  throw invalid(`The token contains the character ${found} (U+${code}), but a token is plain ASCII. Copy it again, without quotes.`);
}

function use(token) {
  current.close();
  // Clear this now instead of in the close event: the node may reject the new token before that event fires.
  current = null;
  setToken(token);
}

/** Opens the dialog, unless it is open. */
export function promptForToken(reason = '') {
  if (current) return;
  const input = el('input', { type: 'password', autocomplete: 'off', spellcheck: 'false' });
  const hint = 'Kept for this tab only and sent to this node only. It is forgotten when the tab is closed.';
  const feedback = el('div');
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const forget = hasToken() ? el('button', { type: 'button', onclick: () => use('') }, 'Clear token') : null;
  const save = el('button', { type: 'submit', class: 'primary' }, 'Use this token');
  const submit = () => {
    try {
      use(checked(required(input).trim()));
    } catch (problem) {
      feedback.replaceChildren(problemBox(problem));
    }
  };
  const dialog = open('Token', [form(submit,
    reason && el('p', {}, reason), field('Bearer token', input, hint), feedback, buttons(cancel, forget, save))],
  { closed: () => { if (current === dialog) current = null; } });
  current = dialog;
  input.focus();
}
