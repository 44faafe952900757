// Loading for views whose data is not part of the shared state. They poll only while they are shown.

import { Problem } from './api.js';
import { el } from './dom.js';
import { problemBox } from './problem.js';
import { current } from './route.js';
import { addPoll } from './state.js';

const EVERY_MS = 3000;

/**
 * Calls `load()` repeatedly while `view` is shown. Returns `errorBox`, which shows why the last call failed, and
 * `reload()`, which loads immediately.
 */
export function pollWhileShown(view, load) {
  const errorBox = el('div');
  let shown = '';
  const reload = () => poll.now();
  // An unchanged error is not rendered again, because screen readers would repeat it.
  const show = (problem) => {
    const text = problem ? `${problem.title} ${problem.detail}` : '';
    if (text !== shown) errorBox.replaceChildren(...(problem ? [problemBox(problem, reload)] : []));
    shown = text;
  };
  const poll = addPoll(async () => {
    if (current()[0] !== view) return;
    try {
      await load();
      show(null);
    } catch (problem) {
      if (problem instanceof Problem) show(problem);
      else reportError(problem);
      // The poll needs the error, to stop while the token is rejected.
      throw problem;
    }
  }, EVERY_MS);
  return { errorBox, reload };
}
