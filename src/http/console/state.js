// The shared cluster state and its listeners. Views read this state and do not poll for it themselves.

import { get } from './api.js';
import { changes } from './changes.js';
import { Poll } from './poll.js';
import { Recorder } from './samples.js';

const CLUSTER_EVERY_MS = 1500;
const GROUPS_EVERY_MS = 2000;
const CHARTS_EVERY_MS = 5000;
const OPERATIONS_EVERY_MS = 2000;
/** Maximum number of events in the history. */
const HISTORY_MAX = 50;
const STORAGE_KEY = 'quorate.events';

// The events and the cluster state that they lead up to are saved, so that a reload loses no event, not even one that
// happens while the page loads.
function loadEvents() {
  try {
    return JSON.parse(sessionStorage.getItem(STORAGE_KEY)) ?? {};
  } catch {
    return {};
  }
}

function saveEvents() {
  try {
    sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ history: state.history, cluster: state.cluster ?? saved.cluster }));
  } catch {
    // Storage is unavailable, so the events last only until the page is reloaded.
  }
}

const saved = loadEvents();
window.addEventListener('pagehide', saveEvents);

/**
 * Empty until the first response. `rebalance` is the automatic rebalancing plan, `problem` is why the last poll failed,
 * and `since` is when polls began to fail, in ms.
 */
export const state = {
  self: null, cluster: null, groups: [], operations: [], rebalance: null, problem: null, since: null,
  history: saved.history ?? [], recorder: new Recorder(),
};

const listeners = new Map();
let unreachable = false;

/** Calls `listener()` whenever one of these changes: `cluster`, `groups`, `operations`, `charts`, `health`, `history`. */
export function listen(names, listener) {
  for (const name of names) listeners.set(name, [...(listeners.get(name) ?? []), listener]);
}

function notify(name) {
  for (const listener of listeners.get(name) ?? []) listener();
}

/** Adds events to the history, newest first. They are also announced to screen readers. */
export function recordEvents(sentences) {
  if (sentences.length === 0) return;
  const atMs = Date.now();
  state.history = [...sentences.map((text) => ({ atMs, text })), ...state.history].slice(0, HISTORY_MAX);
  notify('history');
}

// Another cluster may have taken over the address, such as a new demo.
function recordChanges(before, now) {
  if (before.cluster_id === now.cluster_id) return recordEvents(changes(before, now));
  state.history = [];
  return notify('history');
}

async function pollCluster() {
  try {
    state.self ??= (await get('/v1/cluster/groups/0?local=true')).seen_by;
    const now = await get('/v1/cluster?timeout=6s');
    recordChanges(state.cluster ?? saved.cluster ?? now, now);
    state.cluster = now;
    healthy();
  } catch (problem) {
    failed(problem);
    throw problem;
  }
  notify('cluster');
}

function healthy() {
  markReachable();
  Object.assign(state, { problem: null, since: null });
  notify('health');
}

function failed(problem) {
  if (problem.status !== 0) markReachable();
  else if (!unreachable) recordEvents(['This node is unreachable.']);
  unreachable = problem.status === 0;
  Object.assign(state, { problem, since: state.since ?? Date.now() });
  notify('health');
}

// Any response counts, even an error from a node that is still starting.
function markReachable() {
  if (unreachable) recordEvents(['This node is reachable again.']);
  unreachable = false;
}

async function pollGroups() {
  state.groups = (await get('/v1/cluster/groups?timeout=6s')).groups;
  notify('groups');
}

async function pollCharts() {
  state.recorder.read(await get('/v1/cluster/history?timeout=6s'));
  notify('charts');
}

async function pollOperations() {
  const requests = [get('/v1/operations?timeout=6s'), get('/v1/cluster/rebalance?timeout=6s')];
  const [{ operations }, rebalance] = await Promise.all(requests);
  Object.assign(state, { operations, rebalance });
  notify('operations');
}

const polls = [
  new Poll(pollCluster, CLUSTER_EVERY_MS),
  new Poll(pollGroups, GROUPS_EVERY_MS),
  new Poll(pollCharts, CHARTS_EVERY_MS),
  new Poll(pollOperations, OPERATIONS_EVERY_MS),
];

/** Creates a view's own poll, which `refresh` includes. */
export function addPoll(request, everyMs) {
  polls.push(new Poll(request, everyMs));
  return polls.at(-1);
}

/** Polls everything now: at startup, after a change, and after a new token is entered. */
export function refresh() {
  for (const poll of polls) poll.now();
}
