// The error banner: reports that the serving node is unreachable or rejects requests, and links to the other nodes.

import { byId, el } from './dom.js';
import { consoleOf } from './nodes.js';
import { outcomeText } from './problem.js';
import { listen, refresh, state } from './state.js';
import { promptForToken } from './token_dialog.js';

function otherConsoles() {
  const nodes = (state.cluster?.nodes ?? []).filter((node) => node.id !== state.self && consoleOf(node));
  if (nodes.length === 0) return null;
  const links = nodes.map((node) => el('li', {}, el('a', { href: consoleOf(node) }, `node ${node.id}, ${node.http}`)));
  return el('div', {}, el('p', {}, 'The other nodes serve this page too:'), el('ul', { class: 'links' }, ...links));
}

// For a problem with status 0, which means that no response arrived.
function unreachableContent() {
  return [
    el('p', { class: 'problem-title' }, `▲ ${state.self === null ? 'This node' : `This node (${state.self})`} is unreachable`),
    el('p', {}, 'Retrying. The page recovers automatically when the node responds.'),
    otherConsoles(),
  ];
}

function errorContent({ title, detail, status }) {
  const token = el('button', { type: 'button', class: 'primary', onclick: () => promptForToken() }, 'Enter a token');
  const again = el('button', { type: 'button', onclick: refresh }, 'Try again');
  return [
    el('p', { class: 'problem-title' }, `▲ ${title}`),
    el('p', {}, detail, ' ', outcomeText(state.problem)),
    status === 401 ? token : again,
  ];
}

/** Shows and hides the banner as the node's health changes. Re-renders only when the problem changes. */
export function startBanner() {
  const banner = byId('banner');
  let shown = '';
  listen(['health'], () => {
    // A token without the admin permission can still use the other views.
    const problem = state.problem?.status === 403 ? null : state.problem;
    const now = problem ? `${problem.status} ${problem.title} ${problem.detail}` : '';
    if (now === shown) return;
    shown = now;
    banner.hidden = problem === null;
    banner.replaceChildren(...(problem ? (problem.status === 0 ? unreachableContent() : errorContent(problem)).filter(Boolean) : []));
  });
}
