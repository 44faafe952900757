// Routing by URL fragment. Navigation moves the focus to the view's heading, for keyboard and screen reader users.

import { byId, setAttribute } from './dom.js';
import { sessionSignal } from './token.js';

const VIEWS = [...document.querySelectorAll('main > section')].map(({ id }) => id.replace('view-', ''));

/** The current view and its argument, such as `['groups', '2']`. */
export function current() {
  const [view, argument = ''] = location.hash.replace(/^#\/?/, '').split('/');
  return VIEWS.includes(view) ? [view, argument] : ['overview', ''];
}

// `moved` is false for the initial load. A view with an argument moves the focus itself.
function show(moved, changed) {
  const [view, argument] = current();
  for (const name of VIEWS) byId(`view-${name}`).hidden = name !== view;
  for (const link of document.querySelectorAll('nav a')) {
    setAttribute(link, 'aria-current', link.getAttribute('href') === `#/${view}` ? 'page' : null);
  }
  const heading = byId(`view-${view}`).querySelector('h1');
  document.title = `${heading.textContent} · Quorate`;
  changed(view, argument);
  if (moved && argument === '') heading.focus({ preventScroll: true });
  if (moved && argument === '') window.scrollTo(0, 0);
}

/** Shows the view that the URL names, now and on every change in this session, and then calls `changed(view, argument)`. */
export function startRoute(changed) {
  window.addEventListener('hashchange', () => show(true, changed), { signal: sessionSignal() });
  show(false, changed);
}
