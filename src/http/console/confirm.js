// Confirmation dialog for cluster changes: shows the plan, a confirm button, and then progress.

import { get } from './api.js';
import { buttons, follow, form, open } from './dialog.js';
import { el, field, setText } from './dom.js';
import { problemBox } from './problem.js';
import { refresh } from './state.js';
import { keyed, textView } from './table.js';

const POLL_INTERVAL_MS = 500;
/** Consecutive polling failures after which the dialog stops tracking an operation. The operation itself continues. */
const FAILURES_MAX = 40;

function planList(plan) {
  const items = el('ol', { class: 'plan', 'aria-live': 'polite' });
  const lines = keyed(items, (line) => line, () => textView((line) => line, {}, 'li'));
  const update = (problem = null) => lines([...plan(), ...(problem ? [`▲ This plan may be out of date: ${problem.detail || problem.title}`] : [])]);
  update();
  return { items, update };
}

/**
 * Opens the dialog. `node` is an optional input control with the caption `label`. `plan()` returns the plan's lines and
 * `button()` the button text, both for the control's current value. `send()` makes the request. Without `send`, the
 * dialog only explains why the action is unavailable. The plan is kept current until it is confirmed, and `load()` fetches
 * what it needs beyond the shared state.
 */
export function confirm({ title, plan, node = null, label = 'Node', button = null, send = null, load = () => {}, danger = false }) {
  const { items, update } = planList(plan);
  const feedback = el('div', { class: 'feedback' });
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, send ? 'Cancel' : 'Close');
  const submitButton = send && el('button', { type: 'submit', class: danger ? 'danger' : 'primary' }, button());
  const submit = async () => {
    following.stop();
    submitButton.disabled = true;
    if (node) node.disabled = true;
    feedback.replaceChildren(el('p', { role: 'status' }, 'Waiting for the response…'));
    const done = await execute(send, feedback, () => dialog.node.open);
    refresh();
    if (!done) following = followPlan();
    if (node) node.disabled = done;
    submitButton.disabled = done;
    submitButton.hidden = done;
    setText(cancel, 'Close');
    if (dialog.node.open) cancel.focus();
  };
  node?.addEventListener('change', () => {
    update();
    setText(submitButton, button());
  });
  const content = form(submit, node && field(label, node), el('h3', {}, 'Plan'), items, feedback, buttons(cancel, submitButton));
  const dialog = open(title, [content]);
  const followPlan = () => follow(dialog, load, ({ problem }) => update(problem));
  let following = followPlan();
  (node ?? cancel).focus();
}

// Returns whether the request was accepted. A rejected request can be submitted again.
async function execute(send, feedback, isOpen) {
  try {
    const response = await send();
    // A response with a `state` is a long-running operation, which is polled until it ends.
    if (response.state) await showProgress(response, feedback, isOpen);
    else feedback.replaceChildren(el('p', { role: 'status', class: 'good' }, '✓ Done.'));
    return true;
  } catch (problem) {
    feedback.replaceChildren(problemBox(problem));
    return false;
  }
}

const MARKS = { running: '…', done: '✓', failed: '▲' };

async function showProgress(started, feedback, isOpen) {
  const line = el('p', { role: 'status' });
  feedback.replaceChildren(line);
  let [operation, failures] = [started, 0];
  for (;;) {
    setText(line, `${MARKS[operation.state]} ${operation.kind}: ${operation.detail || operation.state}`);
    if (operation.state !== 'running' || !isOpen() || failures >= FAILURES_MAX) return;
    await new Promise((wake) => setTimeout(wake, POLL_INTERVAL_MS));
    try {
      operation = await get(`/v1/operations/${encodeURIComponent(operation.id)}`);
      failures = 0;
    } catch {
      failures += 1; // The node may be briefly unreachable; the operation continues regardless.
    }
  }
}
