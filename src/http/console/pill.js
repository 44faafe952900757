// The cluster health badge in the page header.

import { byId, setAttribute, setText } from './dom.js';
import { listen, state } from './state.js';

/** The text and the `data-state` of each health state of the API. */
export const HEALTH = { available: ['✓ available', 'active'], degraded: ['◆ degraded', 'suspect'], unavailable: ['▲ unavailable', 'down'] };

/**
 * Returns the badge's text and `data-state`. After a failed poll, the badge describes the node that served this page.
 * Otherwise it shows the health of the whole cluster.
 */
function health() {
  if (state.problem?.status === 403) return ['health: needs the admin permission', null];
  if (state.problem) {
    // Status 0 means that no response arrived. `state.self` is this node's ID, once it is known.
    const problem = `▲ ${state.problem.status === 0 ? 'unreachable' : state.problem.title}`;
    return [state.self === null ? problem : `node ${state.self}: ${problem}`, 'down'];
  }

  const [verdict, level] = HEALTH[state.cluster.health.state];
  return [state.self === null ? `cluster: ${verdict}` : `cluster: ${verdict} (via node ${state.self})`, level];
}

/** Shows the health and this node's ID, once the first poll has completed. */
export function startPill() {
  const pill = byId('pill');
  listen(['cluster', 'health'], () => {
    if (!state.cluster && !state.problem) return;
    const [text, level] = health();
    setText(pill, text);
    setAttribute(pill, 'data-state', level);
  });
}
