// Entry point of the web console, which uses only the public HTTP API of the node that served it.

import { promptForToken } from './token_dialog.js';
import { startBackups } from './backups.js';
import { startBanner } from './banner.js';
import { startCommandLine } from './command_line.js';
import { byId, setText } from './dom.js';
import { startGroups } from './groups.js';
import { startHotKeys } from './hot_keys.js';
import { startKeys } from './keys.js';
import { startNamespaces } from './namespaces.js';
import { startOperations } from './operations.js';
import { startOverview } from './overview.js';
import { startPill } from './pill.js';
import { startNotices } from './report.js';
import { startRoute } from './route.js';
import { startSlots } from './slots.js';
import { startSlowLog } from './slow_log.js';
import { listen, refresh, startState, state } from './state.js';
import { startTheme } from './theme.js';
import { hasToken, sessionSignal } from './token.js';
import { startTokens } from './tokens.js';

/** Maximum number of events announced to a screen reader at once. */
const SPOKEN_MAX = 3;

// Announces new events to screen readers.
function startAnnouncer() {
  // Events from before the page was opened are no news.
  let known = null;
  listen(['history'], () => {
    const recent = state.history.filter(({ key }) => known && !known.has(key)).slice(0, SPOKEN_MAX).reverse();
    known = new Set(state.history.map(({ key }) => key));
    if (recent.length > 0) setText(byId('announcer'), recent.map(({ text }) => text).join(' '));
  });
}

// Prompts once in a session. After dismissing the prompt, the user can reopen it from the header.
function startToken() {
  let hasPrompted = false;
  listen(['health'], () => {
    if (state.problem?.status !== 401 || hasPrompted) return;
    hasPrompted = true;
    promptForToken(hasToken() ? 'The node rejected that token.' : 'Authentication required. Enter a token.');
  });
}

// Returns the page to what index.html has.
function clearPage() {
  for (const dialog of document.querySelectorAll('dialog')) dialog.close();
  for (const section of document.querySelectorAll('main > section')) {
    section.replaceChildren(section.querySelector('h1'));
    section.className = '';
  }
  for (const banner of document.querySelectorAll('.banner')) banner.hidden = true;
  for (const id of ['banner', 'backup-banner', 'announcer', 'pill']) byId(id).replaceChildren();
}

// A session lasts until the token changes. Each builds all views anew, so none has to forget the previous user's data.
function startSession() {
  clearPage();
  startState();
  startPill();
  startBanner();
  startAnnouncer();
  startToken();
  startNotices();
  startOverview();
  startSlots();
  startOperations();
  startCommandLine();

  // Each handler is called when its view is opened, with the rest of the URL fragment, such as a group's ID.
  const viewHandlers = {
    groups: startGroups(), namespaces: startNamespaces(), keys: startKeys(),
    'hot-keys': startHotKeys(), 'slow-log': startSlowLog(), tokens: startTokens(), backups: startBackups(),
  };
  startRoute((view, argument) => viewHandlers[view]?.(argument));
  refresh();
  sessionSignal().addEventListener('abort', startSession);
}

startTheme();
byId('token').addEventListener('click', () => promptForToken());
byId('skip').addEventListener('click', (event) => {
  event.preventDefault();
  byId('main').focus();
});
startSession();
