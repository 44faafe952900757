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
/** Empty until the first response. `rebalance` is the automatic rebalancing plan, and `problem` is why the last poll failed. */
export const state = {};
/** The polls that fill `state`, by name. */
export const sharedPolls = {};

const listeners = new Map();
/** Those polls, and the views' own. */
let polls;
let unreachable;
/** The events of the cluster, and those that only this page knows. */
let events;
/** The id of the node that the charts show, or '' for all. */
let charted;

/**
 * Calls `listener()` whenever one of these changes: `cluster`, `groups`, `operations`, `charts`, `health`, `history`. For
 * `polls`, it is called whenever one of `sharedPolls` has succeeded or failed.
 */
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
  state.problem = null;
  notify('health');
}

function failed(problem) {
  // Status 0 means that no response arrived.
  if (problem.status !== 0) markReachable();
  else if (!unreachable) recordEvent('This node is unreachable.');
  unreachable = problem.status === 0;
  state.problem = problem;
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

/** Begins a session with an empty state and no listeners. */
export function startState() {
  Object.assign(state, {
    self: null, cluster: null, groups: [], operations: [], rebalance: null, problem: null, history: [], recorder: new Recorder(),
  });
  listeners.clear();
  [polls, unreachable, events, charted] = [[], false, { cluster: [], own: [] }, ''];

  const shared = (request, everyMs) => addPoll(request, everyMs, { settled: () => notify('polls') });
  Object.assign(sharedPolls, {
    cluster: shared(pollCluster, CLUSTER_EVERY_MS),
    groups: shared(pollGroups, GROUPS_EVERY_MS),
    charts: shared(pollCharts, CHARTS_EVERY_MS),
    events: shared(pollEvents, EVENTS_EVERY_MS),
    operations: shared(pollOperations, OPERATIONS_EVERY_MS),
  });
}

/** Makes the charts show one node, given its id as a string, or all nodes for ''. */
export function chartNode(id) {
  if (id === charted) return;
  charted = id;
  sharedPolls.charts.now();
}

/** Creates a poll that `refresh` includes. */
export function addPoll(request, everyMs, options) {
  polls.push(new Poll(request, everyMs, options));
  return polls.at(-1);
}

/** Polls everything now: at startup, and after a change. */
export function refresh() {
  for (const poll of polls) poll.now();
}
