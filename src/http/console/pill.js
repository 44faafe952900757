// The cluster health badge in the page header.

import { byId, setAttribute, setText } from './dom.js';
import { listen, state } from './state.js';

/** The text and the `data-state` of each health state of the API. */
export const HEALTH = { available: ['✓ available', 'active'], degraded: ['◆ degraded', 'suspect'], unavailable: ['▲ unavailable', 'down'] };

function health() {
  if (state.problem?.status === 0) return ['▲ unreachable', 'down'];
  return state.problem ? [`▲ ${state.problem.title}`, 'down'] : HEALTH[state.cluster.health.state];
}

/** Shows the health and this node's ID, once the first poll has completed. */
export function startPill() {
  const pill = byId('pill');
  listen(['cluster', 'health'], () => {
    if (!state.cluster && !state.problem) return;
    const [now, level] = health();
    setText(pill, state.self === null ? now : `node ${state.self}: ${now}`);
    setAttribute(pill, 'data-state', level);
  });
}
