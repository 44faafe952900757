// What a view says when its poll fails: the cause, and the age of the data that it still shows.

import { byId, el } from './dom.js';
import * as format from './format.js';
import { problemBox } from './problem.js';
import { current } from './route.js';
import { addPoll, listen, refresh, sharedPolls, state } from './state.js';

const EVERY_MS = 3000;
/** The views of the shared state, and the polls that each depends on. */
const SOURCES = { overview: ['cluster', 'charts', 'events'], groups: ['cluster', 'groups'], slots: ['cluster'], operations: ['operations'] };

function cause(problem) {
  if (problem.status === 403) return el('p', { class: 'warning' }, `Your token may not read this view: ${problem.detail}`);
  // The banner has the problems of the whole node.
  return problem.status === state.problem?.status ? '' : problemBox(problem, refresh);
}

/** Puts a notice below the view's heading. Returns `show(polls)`, which reports the first of them that has failed. */
function notice(view) {
  const [section, node] = [byId(`view-${view}`), el('div', { class: 'notice', role: 'status' })];
  section.querySelector('h1').after(node);
  return (polls) => {
    const { problem = null, succeededAtMs = null } = polls.find((poll) => poll.problem) ?? {};
    const isOld = succeededAtMs !== null;
    section.classList.toggle('old', isOld);
    section.classList.toggle('denied', problem?.status === 403 && !isOld);

    const age = isOld ? el('p', { class: 'warning' }, `▲ Out of date: this view shows data as of ${format.clock(succeededAtMs)}.`) : '';
    const next = el('div', {}, problem && cause(problem), age);
    // An unchanged problem is not rendered again, because screen readers would repeat it. The id of its request differs.
    const summary = `${problem?.title} ${problem?.detail} ${next.childElementCount}`;
    if (summary !== node.dataset.summary) node.replaceChildren(next);
    node.dataset.summary = summary;
  };
}

/** Adds the notices to the views of the shared state. */
export function startNotices() {
  for (const [view, names] of Object.entries(SOURCES)) {
    const show = notice(view);
    listen(['polls'], () => show(names.map((name) => sharedPolls[name])));
  }
}

/** Calls `load()` repeatedly while `view` is shown. Returns a function that loads immediately. */
export function pollWhileShown(view, load) {
  const show = notice(view);
  const poll = addPoll(load, EVERY_MS, { isWanted: () => current()[0] === view, settled: () => show([poll]) });
  return () => poll.now();
}
