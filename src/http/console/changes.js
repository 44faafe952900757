// Describes the differences between two cluster states as sentences. Pure functions.

import { groupName, list } from './format.js';

/** Maximum number of changes of one kind to list individually. Above that, only the count is shown. */
const LISTED_MAX = 4;

function indexById(items) {
  return new Map(items.map((item) => [item.id, item]));
}

function capitalise(text) {
  return text[0].toUpperCase() + text.slice(1);
}

function nodeChange(before, now) {
  if (!before) return `Node ${now.id} joined the cluster.`;
  if (before.state === now.state) return null;
  if (now.state === 'down') return `Node ${now.id} is unreachable.`;
  return now.state === 'active' ? `Node ${now.id} is reachable again.` : `Node ${now.id} is ${now.state}.`;
}

function leaderChange(before, now) {
  if (!before || before.leader === now.leader) return null;
  if (now.leader === null) return `${capitalise(groupName(now.id))} has no leader.`;
  const was = before.leader === null ? 'it had none' : `it was node ${before.leader}`;
  return `Node ${now.leader} leads ${groupName(now.id)} now; ${was}.`;
}

function voterChange(before, now) {
  if (!before || String(before.voters) === String(now.voters)) return null;
  return `The voters of ${groupName(now.id)} are ${list(now.voters)} now; they were ${list(before.voters)}.`;
}

function describe(before, now, change, subject) {
  const known = indexById(before);
  const sentences = now.map((item) => change(known.get(item.id), item)).filter((sentence) => sentence !== null);
  return sentences.length > LISTED_MAX ? [`${subject} of ${sentences.length} changed.`] : sentences;
}

/** Describes how `now` differs from `before`. Both are responses of `GET /v1/cluster`. */
export function changes(before, now) {
  const present = indexById(now.nodes);
  const gone = before.nodes.filter(({ id }) => !present.has(id)).map(({ id }) => `Node ${id} left the cluster.`);
  const table = before.epoch === now.epoch ? [] : [`The slot table is now at epoch ${now.epoch}.`];
  return [
    ...describe(before.nodes, now.nodes, nodeChange, 'The states of nodes'),
    ...gone,
    ...describe(before.groups, now.groups, leaderChange, 'The leaders of groups'),
    ...describe(before.groups, now.groups, voterChange, 'The voters of groups'),
    ...table,
  ];
}
