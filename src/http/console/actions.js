// Changes of members, groups, leaders and snapshots. Each says its plan first, asks, then shows how it goes.

import { sendJson } from './api.js';
import { confirm } from './confirm.js';
import { el, select } from './dom.js';
import { count, groupName, list } from './format.js';
import { state } from './state.js';

const SLOTS = 16_384;
/** Numbers of groups to choose from. */
const NEW_GROUPS = [1, 2, 3, 4, 6, 8, 12, 16, 32];

const answers = (id) => state.cluster.nodes.some((node) => node.id === id && node.state !== 'down');
const nodeOptions = (ids) => ids.map((id) => [String(id), answers(id) ? `node ${id}` : `node ${id} (does not answer)`]);
const majority = (voters) => Math.floor(voters / 2) + 1;

function quorumLine(before, after) {
  const spare = after - majority(after);
  return `A quorum is ${majority(after)} of ${after} voters afterwards (now ${majority(before)} of ${before}); ` +
    `${spare === 0 ? 'no voter' : `${spare} of them`} may fail without the group stopping.`;
}

function otherNodes({ voters }) {
  return state.cluster.nodes.map(({ id }) => id).filter((id) => !voters.includes(id));
}

const ADD_VOTER = {
  label: 'Add voter…', button: (node) => `Add node ${node}`, choose: otherNodes, none: 'Every node is a voter already.',
  plan: (group, node) => [
    `Node ${node} becomes a learner of ${groupName(group.id)} and receives its snapshot and log.`,
    'Once it has caught up it is made a voter.',
    quorumLine(group.voters.length, group.voters.length + 1),
  ],
  send: (group, node) => sendJson('POST', `/v1/cluster/groups/${group.id}/voters`, { node }),
};

const REMOVE_VOTER = {
  label: 'Remove voter…', button: (node) => `Remove node ${node}`, choose: ({ voters }) => voters, danger: true,
  plan: (group, node) => [
    `Node ${node} stops being a voter of ${groupName(group.id)}. It gives the space of its replica back.`,
    node === group.leader ? 'It leads the group now, so another voter will lead.' : `Node ${group.leader ?? '?'} goes on leading.`,
    quorumLine(group.voters.length, group.voters.length - 1),
    'It is refused when too few healthy voters would be left.',
  ],
  send: (group, node) => sendJson('DELETE', `/v1/cluster/groups/${group.id}/voters/${node}`),
};

const TRANSFER = {
  label: 'Transfer leader…', button: (node) => `Let node ${node} lead`, none: 'There is no other voter.',
  choose: ({ voters, leader }) => voters.filter((id) => id !== leader),
  plan: (group, node) => [
    `Node ${node} takes over the lead of ${groupName(group.id)}` + (group.leader === null ? '.' : ` from node ${group.leader}.`),
    'Writes wait for the moment that takes; nothing is lost.',
  ],
  send: (group, node) => sendJson('PUT', `/v1/cluster/groups/${group.id}/leader`, { node }),
};

const SNAPSHOT = {
  label: 'Take snapshot…', button: () => 'Take the snapshot',
  plan: (group) => [
    `The leader of ${groupName(group.id)} writes its state to disk now and may drop the log behind it.`,
    'Clients are served meanwhile.',
  ],
  send: (group) => sendJson('POST', `/v1/cluster/groups/${group.id}/snapshot`),
};

const REMOVE_GROUP = {
  label: 'Remove group…', button: () => 'Remove the group', danger: true,
  isFor: ({ id }) => id !== 0, none: 'The meta group stays: it holds the cluster’s document.',
  plan: (group) => [
    `${groupName(group.id)} gives its ${count(group.slots)} slots, with their keys, to the other groups. Clients go on meanwhile.`,
    'Then it is removed for ever.',
  ],
  send: (group) => sendJson('DELETE', `/v1/cluster/groups/${group.id}`),
};

function ask(action, group) {
  const title = `${action.label.replace('…', '')}: ${groupName(group.id)}`;
  const ids = action.choose ? action.choose(group) : [];
  const isPossible = action.choose ? ids.length > 0 : action.isFor?.(group) ?? true;
  if (!isPossible) return confirm({ title, plan: () => [action.none ?? 'There is nobody to choose.'] });
  const node = action.choose ? select(nodeOptions(ids), String(ids.find(answers) ?? ids[0])) : null;
  const chosen = () => (node ? Number(node.value) : null);
  return confirm({
    title, node, danger: action.danger,
    plan: () => action.plan(group, chosen()),
    button: () => action.button(chosen()),
    send: () => action.send(group, chosen()),
  });
}

/** Asks which slots a group gets, and moves them. */
function moveSlots(group) {
  const title = `Move slots to ${groupName(group.id)}`;
  if (group.id === 0) return confirm({ title, plan: () => ['The meta group has no slots.'] });
  const node = el('input', { type: 'text', required: true, pattern: '\\d+(-\\d+)?', placeholder: `0-${SLOTS - 1}` });
  const span = () => {
    const [first, last = first] = node.value.split('-').map(Number);
    return { first, last };
  };
  return confirm({
    title, node, label: 'Slots, first-last',
    plan: () => [
      `The slots go to ${groupName(group.id)} with their keys. Clients go on meanwhile.`,
      'Unless what moves by itself is paused, slots move again if groups then have very different numbers of them.',
    ],
    button: () => 'Move the slots',
    send: () => sendJson('POST', '/v1/cluster/slots', { ...span(), to: group.id }),
  });
}

/** The buttons of a group; `group()` gives it as it is when one is pressed. */
export function groupActions(group) {
  const open = (action) => (action.open ? action.open(group()) : ask(action, group()));
  const button = (action) => el('button', { type: 'button', onclick: () => group() && open(action) }, action.label);
  return el('div', { class: 'buttons', role: 'group', 'aria-label': 'Change this group' },
    ...[ADD_VOTER, REMOVE_VOTER, TRANSFER, SNAPSHOT, { label: 'Move slots here…', open: moveSlots }, REMOVE_GROUP].map(button));
}

/** Asks how many groups to add, and does. */
export function addGroups() {
  const number = select(NEW_GROUPS.map((many) => [String(many), String(many)]), '1');
  const chosen = () => Number(number.value);
  return confirm({
    title: 'Add groups', node: number, label: 'How many',
    plan: () => [
      'More groups let more nodes lead, and share the work of writes.',
      `The others give them their share of the slots: ${count(Math.floor(SLOTS / (state.cluster.groups.length - 1 + chosen())))} each.`,
      'Clients go on meanwhile.',
    ],
    button: () => (chosen() === 1 ? 'Add a group' : `Add ${chosen()} groups`),
    send: () => sendJson('POST', '/v1/cluster/groups', { count: chosen() }),
  });
}

/** Asks whether to end an operation, and does. */
export function cancelOperation({ id, kind }) {
  return confirm({
    title: `Cancel ${kind}`, danger: true,
    plan: () => ['It ends after its present step, and the cluster is whole. Slots then stay where they are until things are let move again.'],
    button: () => `Cancel ${kind}`,
    send: async () => { await sendJson('DELETE', `/v1/operations/${encodeURIComponent(id)}`); return {}; },
  });
}

/** Asks whether things may move by themselves, and sets that. */
export function pauseRebalancing(paused) {
  return confirm({
    title: paused ? 'Pause what moves by itself' : 'Let things move by themselves',
    plan: () => [paused
      ? 'Replicas, leaderships and slots stay where they are. A lost node is not replaced until this is undone.'
      : 'Replicas, leaderships and slots spread over the nodes again, and lost nodes are replaced.'],
    button: () => (paused ? 'Pause' : 'Let things move'),
    send: () => sendJson('PUT', '/v1/cluster/rebalance', { paused }),
  });
}

/** Asks whether to empty a node, or to let it have replicas again, and does. */
export function drainMember(id, drained) {
  return confirm({
    title: drained ? `Empty node ${id}` : `Use node ${id} again`,
    plan: () => [drained
      ? `The other nodes take over what node ${id} leads and holds, one replica after the other. No group is a replica short meanwhile.`
      : `Node ${id} gets its share of replicas and leaderships again.`],
    button: () => (drained ? `Empty node ${id}` : `Use node ${id}`),
    send: () => sendJson('PUT', `/v1/cluster/members/${id}`, { drained }),
  });
}

function leavingPlan(id) {
  const voting = state.cluster.groups.filter(({ voters }) => voters.includes(id));
  const leading = voting.filter(({ leader }) => leader === id);
  const names = (groups) => list(groups.map((group) => groupName(group.id)));
  return [
    voting.length ? `Node ${id} is taken out of ${names(voting)}, one after the other.` : `Node ${id} is a voter of no group.`,
    leading.length ? `It leads ${names(leading)}: others take over.` : 'It leads no group.',
    ...new Set(voting.map(({ voters }) => quorumLine(voters.length, voters.length - 1))),
    'Then it leaves the cluster. Its id is never used again; to come back it needs a new one and an empty disk.',
  ];
}

/** Asks whether to take a node out of the cluster, and does. */
export function removeMember(id) {
  return confirm({
    title: `Remove node ${id} from the cluster`, danger: true,
    plan: () => leavingPlan(id),
    button: () => `Remove node ${id}`,
    send: () => sendJson('DELETE', `/v1/cluster/members/${id}`),
  });
}
