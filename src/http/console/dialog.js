// Modal dialogs built on `<dialog>`. The browser traps focus, closes on Escape and restores focus afterwards.

import { Problem } from './api.js';
import { el, newId } from './dom.js';
import { problemBox } from './problem.js';
import { refresh } from './state.js';

/** Opens a dialog with a title; `close()` ends it, `closed` is called however that happens. */
export function open(title, children, { closed = () => {}, wide = false } = {}) {
  const heading = el('h2', { id: newId('dialog'), tabindex: '-1' }, title);
  const node = el('dialog', { 'aria-labelledby': heading.id, class: wide && 'wide' }, heading, ...children);
  node.addEventListener('close', () => {
    node.remove();
    closed();
  });
  document.body.append(node);
  node.showModal();
  return { node, heading, close: () => node.close() };
}

/** A row of buttons. By convention, cancel comes first and the primary action last. */
export function buttons(...nodes) {
  return el('div', { class: 'buttons' }, ...nodes);
}

/**
 * Returns a submit handler that calls `send()` and then `done(response)`. Errors are shown in `feedback`, and `button`
 * is disabled while the request is in flight.
 */
export function attempt(feedback, button, send, done) {
  return async () => {
    button.disabled = true;
    feedback.replaceChildren();
    try {
      done(await send());
      refresh();
    } catch (error) {
      const problem = error instanceof Problem ? error : new Problem(0, { title: 'This cannot be sent', detail: error.message });
      feedback.replaceChildren(problemBox(problem));
    }
    button.disabled = false;
  };
}

/** A form inside a dialog. Submitting never navigates, which the Content Security Policy would forbid. */
export function form(submit, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  return el('form', { onsubmit, novalidate: true }, ...children);
}
