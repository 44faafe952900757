// What the page knows of the cluster, and who wants to hear of it. Views read it and never ask for it themselves.

import { get } from './api.js';
import { changes } from './changes.js';
import { Poll } from './poll.js';
import { Recorder } from './samples.js';

const CLUSTER_EVERY_MS = 1500;
const GROUPS_EVERY_MS = 2000;
const CHARTS_EVERY_MS = 5000;
const OPERATIONS_EVERY_MS = 2000;
/** Changes remembered. */
const HISTORY_MAX = 50;

/**
 * Empty until the first answer. `rebalance` is what moves by itself, `problem` why the last look failed, `since` when that
 * began, ms.
 */
export const state = {
  self: null, cluster: null, groups: [], operations: [], rebalance: null, problem: null, since: null, history: [],
  recorder: new Recorder(),
};

const listeners = new Map();
let silent = false;

/** Calls `listener()` whenever one of these changes: `cluster`, `groups`, `operations`, `charts`, `health`, `history`. */
export function listen(names, listener) {
  for (const name of names) listeners.set(name, [...(listeners.get(name) ?? []), listener]);
}

function tell(name) {
  for (const listener of listeners.get(name) ?? []) listener();
}

/** Writes down what happened, newest first; it is read out too. */
export function remember(sentences) {
  if (sentences.length === 0) return;
  const atMs = Date.now();
  state.history = [...sentences.map((text) => ({ atMs, text })), ...state.history].slice(0, HISTORY_MAX);
  tell('history');
}

async function askCluster() {
  try {
    state.self ??= (await get('/v1/cluster/groups/0?local=true')).seen_by;
    const now = await get('/v1/cluster?timeout=6s');
    remember(state.cluster ? changes(state.cluster, now) : []);
    state.cluster = now;
    healthy();
  } catch (problem) {
    failed(problem);
    throw problem;
  }
  tell('cluster');
}

function healthy() {
  answered();
  Object.assign(state, { problem: null, since: null });
  tell('health');
}

function failed(problem) {
  if (problem.status !== 0) answered();
  else if (!silent) remember(['This node does not answer.']);
  silent = problem.status === 0;
  Object.assign(state, { problem, since: state.since ?? Date.now() });
  tell('health');
}

// Be it that it is still starting.
function answered() {
  if (silent) remember(['This node answers again.']);
  silent = false;
}

async function askGroups() {
  state.groups = (await get('/v1/cluster/groups?timeout=6s')).groups;
  tell('groups');
}

async function askCharts() {
  state.recorder.read(await get('/v1/cluster/history?timeout=6s'));
  tell('charts');
}

async function askOperations() {
  const asked = [get('/v1/operations?timeout=6s'), get('/v1/cluster/rebalance?timeout=6s')];
  const [{ operations }, rebalance] = await Promise.all(asked);
  Object.assign(state, { operations, rebalance });
  tell('operations');
}

const polls = {
  cluster: new Poll(askCluster, CLUSTER_EVERY_MS),
  groups: new Poll(askGroups, GROUPS_EVERY_MS),
  charts: new Poll(askCharts, CHARTS_EVERY_MS),
  operations: new Poll(askOperations, OPERATIONS_EVERY_MS),
};

/** Looks at everything now: at the start, after a change, and with a new token. */
export function refresh() {
  for (const poll of Object.values(polls)) poll.now();
}
