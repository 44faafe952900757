// The cluster health badge in the page header.

import { byId, setAttribute, setText } from './dom.js';
import { listen, state } from './state.js';

/** Lists the problems in a `GET /v1/cluster` response. Empty for a healthy cluster. */
export function problems({ nodes, groups }) {
  const down = nodes.filter((node) => node.state === 'down').length;
  const leaderless = groups.filter(({ leader }) => leader === null).length;
  const full = nodes.filter((node) => node.disk_full).length;
  const counts = [[down, 'down'], [leaderless, 'without a leader'], [full, 'with a full disk']];
  const kinds = [['node', 'nodes'], ['group', 'groups'], ['node', 'nodes']];
  return counts.map(([count, what], index) => count && `${count} ${kinds[index][count === 1 ? 0 : 1]} ${what}`).filter(Boolean);
}

function text() {
  if (state.problem?.status === 0) return '▲ unreachable';
  if (state.problem) return `▲ ${state.problem.title}`;
  const found = problems(state.cluster);
  return found.length === 0 ? '✓ healthy' : `▲ ${found.join(', ')}`;
}

/** Shows the health and this node's ID, once the first poll has completed. */
export function startPill() {
  const pill = byId('pill');
  listen(['cluster', 'health'], () => {
    if (!state.cluster && !state.problem) return;
    const now = text();
    setText(pill, state.self === null ? now : `node ${state.self}: ${now}`);
    setAttribute(pill, 'data-state', now.startsWith('✓') ? 'active' : 'down');
  });
}
