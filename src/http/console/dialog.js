// Modal dialogs built on `<dialog>`. The browser traps focus, closes on Escape and restores focus afterwards.

import { invalid } from './api.js';
import { el, newId } from './dom.js';
import { Poll } from './poll.js';
import { problemBox } from './problem.js';
import { refresh } from './state.js';
import { isBlank } from './value.js';

const FOLLOW_EVERY_MS = 1000;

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

/**
 * Calls `load()` now and repeatedly, and `settled(poll)` after each call, until the dialog closes. Returns the `Poll`.
 */
export function follow(dialog, load, settled) {
  const poll = new Poll(load, FOLLOW_EVERY_MS, { settled });
  dialog.node.addEventListener('close', () => poll.stop());
  if (dialog.node.open) poll.now();
  else poll.stop();
  return poll;
}

/** Returns the text of a labelled input, or throws if it is blank. */
export function required(input) {
  if (isBlank(input.value)) throw invalid(`The field “${input.labels[0].textContent}” is blank. Fill it in.`);
  return input.value;
}

/** Returns the fields of a form that the user has changed. Sending the others would undo what someone else has set. */
export function changes(before, after) {
  return Object.fromEntries(Object.entries(after).filter(([name, value]) => value !== before[name]));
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
      feedback.replaceChildren(problemBox(error));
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
