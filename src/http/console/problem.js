// Renders API errors: title, detail, the outcome of the write, and whether a retry is safe.

import { invalid, Problem } from './api.js';
import { el } from './dom.js';

const OUTCOMES = {
  not_applied: 'Nothing was changed. It is safe to try again.',
  unknown: 'The change may have been applied. Check before you try again.',
};

/** Statuses that the same request would get again. */
const FINAL = [403, 412];

/** Describes the outcome of a failed write. Empty for reads. */
export function outcomeText(problem) {
  if (problem.outcome === 'not_applied' && FINAL.includes(problem.status)) return 'Nothing was changed.';
  return OUTCOMES[problem.outcome] ?? '';
}

function details(problem) {
  const wait = problem.retryAfterMs === null ? '' : `try again after ${problem.retryAfterMs} ms`;
  // Status 0 means that the error has no HTTP status, for example because no response arrived.
  const status = problem.status === 0 ? '' : `status ${problem.status}`;
  return [problem.name, status, wait, problem.requestId && `request ${problem.requestId}`].filter(Boolean).join(' · ');
}

/**
 * An error box that screen readers announce immediately. An error other than a `Problem` is that of an invalid input.
 * `retry`, if given, adds a retry button.
 */
export function problemBox(error, retry = null) {
  const problem = error instanceof Problem ? error : invalid(error.message);
  const again = retry && el('button', { type: 'button', onclick: retry }, 'Try again');
  const outcome = outcomeText(problem);
  return el('div', { class: 'problem', role: 'alert' },
    el('p', { class: 'problem-title' }, el('span', { 'aria-hidden': 'true' }, '▲ '), problem.title),
    problem.detail && el('p', {}, problem.detail),
    outcome && el('p', { class: 'outcome' }, outcome),
    el('p', { class: 'hint' }, details(problem)),
    again);
}
