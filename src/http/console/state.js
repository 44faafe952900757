// The shared cluster state and its listeners. Views read this state and do not poll for it themselves.

import { get } from './api.js';
import { Poll } from './poll.js';
import { Recorder } from './samples.js';

const CLUSTER_EVERY_MS = 1500;
const GROUPS_EVERY_MS = 2000;
const CHARTS_EVERY_MS = 5000;
const OPERATIONS_EVERY_MS = 2000;
const EVENTS_EVERY_MS = 2000;
/** Maximum number of events in the history. */
const HISTORY_MAX = 50;

// `self` is the ID of the node that served this page, `history` the recent events, and `recorder` the
// charts' data.
/**
 * Empty until the first response. `rebalance` is the automatic rebalancing plan, `problem` is why the last poll failed,
 * and `since` is when polls began to fail, in ms.
 */
export const state = {
  self: null, cluster: null, groups: [], operations: [], rebalance: null, problem: null, since: null,
  history: [], recorder: new Recorder(),
};

const listeners = new Map();
let unreachable = false;
/** The events of the cluster, and those that only this page knows. */
const events = { cluster: [], own: [] };
/** The id of the node that the charts show, or '' for all. */
let charted = '';

/** Calls `listener()` whenever one of these changes: `cluster`, `groups`, `operations`, `charts`, `health`, `history`. */
export function listen(names, listener) {
  for (const name of names) listeners.set(name, [...(listeners.get(name) ?? []), listener]);
}

function notify(name) {
  for (const listener of listeners.get(name) ?? []) listener();
}

function showEvents() {
  const all = [...events.cluster, ...events.own].map(({ at_ms: atMs, node, text }) => ({ atMs, text, key: `${atMs} ${node} ${text}` }));
  state.history = all.sort((one, other) => other.atMs - one.atMs).slice(0, HISTORY_MAX);
  notify('history');
}

function recordEvent(text) {
  events.own = [{ at_ms: Date.now(), text }, ...events.own].slice(0, HISTORY_MAX);
  showEvents();
}

async function pollEvents() {
  events.cluster = (await get('/v1/cluster/events?timeout=6s')).events;
  showEvents();
}

async function pollCluster() {
  try {
    // Any local report names this node in `seen_by`. Group 0, which stores the cluster metadata, always
    // exists.
    state.self ??= (await get('/v1/cluster/groups/0?local=true')).seen_by;
    state.cluster = await get('/v1/cluster?timeout=6s');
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
  // Status 0 means that no response arrived.
  if (problem.status !== 0) markReachable();
  else if (!unreachable) recordEvent('This node is unreachable.');
  unreachable = problem.status === 0;
  Object.assign(state, { problem, since: state.since ?? Date.now() });
  notify('health');
}

// Any response counts, even an error from a node that is still starting.
function markReachable() {
  if (unreachable) recordEvent('This node is reachable again.');
  unreachable = false;
}

async function pollGroups() {
  state.groups = (await get('/v1/cluster/groups?timeout=6s')).groups;
  notify('groups');
}

async function pollCharts() {
  const node = charted;
  const history = await get(`/v1/cluster/history?timeout=6s${node && `&node=${node}`}`);
  // The user chose another node during the request.
  if (node !== charted) return pollCharts();
  state.recorder.read(history);
  return notify('charts');
}

async function pollOperations() {
  const requests = [get('/v1/operations?timeout=6s'), get('/v1/cluster/rebalance?timeout=6s')];
  const [{ operations }, rebalance] = await Promise.all(requests);
  Object.assign(state, { operations, rebalance });
  notify('operations');
}

const chartsPoll = new Poll(pollCharts, CHARTS_EVERY_MS);
const polls = [
  new Poll(pollCluster, CLUSTER_EVERY_MS),
  new Poll(pollGroups, GROUPS_EVERY_MS),
  chartsPoll,
  new Poll(pollEvents, EVENTS_EVERY_MS),
  new Poll(pollOperations, OPERATIONS_EVERY_MS),
];

/** Makes the charts show one node, given its id as a string, or all nodes for ''. */
export function chartNode(id) {
  if (id === charted) return;
  charted = id;
  chartsPoll.now();
}

/** Creates a view's own poll, which `refresh` includes. */
export function addPoll(request, everyMs) {
  polls.push(new Poll(request, everyMs));
  return polls.at(-1);
}

/** Polls everything now: at startup, after a change, and after a new token is entered. */
export function refresh() {
  for (const poll of polls) poll.now();
}
