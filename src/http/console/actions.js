// Actions on nodes, groups, leaders and snapshots. Each shows its plan, requires confirmation, then shows progress.
// Group 0 is the meta group, which stores the cluster metadata and has no slots.

import { invalid, sendJson } from './api.js';
import { confirm } from './confirm.js';
import { el, select } from './dom.js';
import { count, groupName, list } from './format.js';
import { state } from './state.js';

const SLOTS = 16_384;
/** Choices for the number of groups to add. */
const NEW_GROUPS = [1, 2, 3, 4, 6, 8, 12, 16, 32];

const isReachable = (id) => state.cluster.nodes.some((node) => node.id === id && node.state !== 'down');
const nodeOptions = (ids) => ids.map((id) => [String(id), isReachable(id) ? `node ${id}` : `node ${id} (unreachable)`]);
const majority = (voters) => Math.floor(voters / 2) + 1;

const LAST_VOTER = 'The last voter of a group cannot be removed. Add another voter first.';

function quorumLine(before, after) {
  if (after === 0) return LAST_VOTER;
  const tolerated = after - majority(after);
  return `A quorum is ${majority(after)} of ${after} voters afterwards (now ${majority(before)} of ${before}); ` +
    `${tolerated === 0 ? 'no voter' : `${tolerated} of them`} may fail without the group stopping.`;
}

function otherNodes({ voters }) {
  return state.cluster.nodes.map(({ id }) => id).filter((id) => !voters.includes(id));
}

const PLACED_MANUALLY = 'The group is then placed manually: automatic rebalancing only replaces its dead or drained voters.';

// A group action has a `label`, the confirm `button`'s text, its `plan` and the request to `send`. `choose`
// lists the nodes to pick from, `isFor` says whether the action applies, and `none` is shown if it is
// impossible.
const ADD_VOTER = {
  label: 'Add voter…', button: (node) => `Add node ${node}`, choose: otherNodes, none: 'Every node is a voter already.',
  plan: (group, node) => [
    `Node ${node} becomes a learner of ${groupName(group.id)} and receives its snapshot and log.`,
    'Once it has caught up it is made a voter.',
    quorumLine(group.voters.length, group.voters.length + 1),
    PLACED_MANUALLY,
  ],
  send: (group, node) => sendJson('POST', `/v1/cluster/groups/${group.id}/voters`, { node }),
};

const REMOVE_VOTER = {
  label: 'Remove voter…', button: (node) => `Remove node ${node}`, danger: true,
  choose: ({ voters }) => (voters.length > 1 ? voters : []), none: LAST_VOTER,
  plan: (group, node) => [
    `Node ${node} stops being a voter of ${groupName(group.id)}. ` +
      (group.id === 0 ? 'It keeps its replica as a learner.' : 'Its replica is deleted and the space is freed.'),
    node === group.leader ? 'It is the current leader, so another voter will become leader.' : `Node ${group.leader ?? '?'} remains the leader.`,
    quorumLine(group.voters.length, group.voters.length - 1),
    'It is refused when too few healthy voters would be left.',
    PLACED_MANUALLY,
  ],
  send: (group, node) => sendJson('DELETE', `/v1/cluster/groups/${group.id}/voters/${node}`),
};

const PLACE_AUTOMATICALLY = {
  label: 'Place automatically…', button: () => 'Return to automatic placement',
  isFor: ({ placement }) => placement === 'manual', none: 'The group is placed automatically already.',
  plan: (group) => [`Automatic rebalancing chooses the voters of ${groupName(group.id)} again, and may add, move or remove some.`],
  send: (group) => sendJson('DELETE', `/v1/cluster/groups/${group.id}/placement`),
};

const TRANSFER = {
  label: 'Transfer leader…', button: (node) => `Transfer to node ${node}`, none: 'There is no other voter.',
  choose: ({ voters, leader }) => voters.filter((id) => id !== leader),
  plan: (group, node) => [
    `Transfers the leadership of ${groupName(group.id)}` + (group.leader === null ? '' : ` from node ${group.leader}`) + ` to node ${node}.`,
    'Writes pause briefly during the transfer. No data is lost.',
    'Unless it is paused, automatic rebalancing may move the leadership again.',
  ],
  send: (group, node) => sendJson('PUT', `/v1/cluster/groups/${group.id}/leader`, { node }),
};

const SNAPSHOT = {
  label: 'Take snapshot…', button: () => 'Take the snapshot',
  plan: (group) => [
    `The leader of ${groupName(group.id)} writes its state to disk now and may then compact its log.`,
    'Clients are served meanwhile.',
  ],
  send: (group) => sendJson('POST', `/v1/cluster/groups/${group.id}/snapshot`),
};

const REMOVE_GROUP = {
  label: 'Remove group…', button: () => 'Remove the group', danger: true,
  isFor: ({ id }) => id !== 0, none: 'The meta group stores the cluster metadata and cannot be removed.',
  plan: (group) => [
    `${groupName(group.id)} migrates its ${count(group.slots)} slots, with their keys, to the other groups. Clients are served throughout.`,
    'The group is then removed permanently.',
  ],
  send: (group) => sendJson('DELETE', `/v1/cluster/groups/${group.id}`),
};

function confirmAction(action, group) {
  const title = `${action.label.replace('…', '')}: ${groupName(group.id)}`;
  const ids = action.choose ? action.choose(group) : [];
  const isPossible = action.choose ? ids.length > 0 : action.isFor?.(group) ?? true;
  if (!isPossible) return confirm({ title, plan: () => [action.none ?? 'No node is eligible.'] });
  const node = action.choose ? select(nodeOptions(ids), String(ids.find(isReachable) ?? ids[0])) : null;
  const selected = () => (node ? Number(node.value) : null);
  return confirm({
    title, node, danger: action.danger,
    plan: () => action.plan(state.groups.find(({ id }) => id === group.id) ?? group, selected()),
    button: () => action.button(selected()),
    send: () => action.send(group, selected()),
  });
}

function slotRange(text) {
  const found = /^\s*(\d+)\s*(?:-\s*(\d+)\s*)?$/.exec(text);
  if (!found) throw invalid(`“${text}” is not a range of slots. Enter one slot, or the first and the last, such as 10-20.`);

  const [first, last] = [Number(found[1]), Number(found[2] ?? found[1])];
  if (first > last) throw invalid(`The first slot, ${first}, is after the last, ${last}.`);
  if (last >= SLOTS) throw invalid(`There is no slot ${last}. The slots are 0 to ${SLOTS - 1}.`);
  return { first, last };
}

/** Prompts for a slot range and migrates it to `group`. */
function moveSlots(group) {
  const title = `Move slots to ${groupName(group.id)}`;
  if (group.id === 0) return confirm({ title, plan: () => ['The meta group has no slots.'] });
  const node = el('input', { type: 'text', required: true, placeholder: `0-${SLOTS - 1}` });
  return confirm({
    title, node, label: 'Slots, first-last',
    plan: () => [
      `The slots are migrated to ${groupName(group.id)} with their keys. Clients are served throughout.`,
      'The move is refused if automatic rebalancing is on and would undo it.',
    ],
    button: () => 'Move the slots',
    send: () => sendJson('POST', '/v1/cluster/slots', { ...slotRange(node.value), to: group.id }),
  });
}

/** The action buttons of a group. `group()` returns its current state when a button is pressed. */
export function groupActions(group) {
  const open = (action) => (action.open ? action.open(group()) : confirmAction(action, group()));
  const button = (action) => el('button', { type: 'button', onclick: () => group() && open(action) }, action.label);
  return el('div', { class: 'buttons', role: 'group', 'aria-label': 'Change this group' },
    ...[ADD_VOTER, REMOVE_VOTER, PLACE_AUTOMATICALLY, TRANSFER, SNAPSHOT, { label: 'Move slots here…', open: moveSlots }, REMOVE_GROUP].map(button));
}

/** Prompts for a number of groups and adds them. */
export function addGroups() {
  const number = select(NEW_GROUPS.map((many) => [String(many), String(many)]), '1');
  const selected = () => Number(number.value);
  return confirm({
    title: 'Add groups', node: number, label: 'Number of groups',
    plan: () => [
      'More groups let more nodes lead, and share the work of writes.',
      // The meta group gets no slots, hence the -1.
      `Slots are redistributed evenly across all groups: ${count(Math.floor(SLOTS / (state.cluster.groups.length - 1 + selected())))} each.`,
      'Clients are served throughout.',
    ],
    button: () => (selected() === 1 ? 'Add a group' : `Add ${selected()} groups`),
    send: () => sendJson('POST', '/v1/cluster/groups', { count: selected() }),
  });
}

/** Cancels an operation after confirmation. */
export function cancelOperation({ id, kind }) {
  return confirm({
    title: `Cancel ${kind}`, danger: true,
    plan: () => ['The operation stops safely after its current step. Slots then stay in place until rebalancing is resumed.'],
    button: () => `Cancel ${kind}`,
    send: async () => { await sendJson('DELETE', `/v1/operations/${encodeURIComponent(id)}`); return {}; },
  });
}

/** Pauses or resumes automatic rebalancing after confirmation. */
export function pauseRebalancing(paused) {
  return confirm({
    title: paused ? 'Pause automatic rebalancing' : 'Resume automatic rebalancing',
    plan: () => [paused
      ? 'Replicas, leaderships and slots stay where they are. A lost node is not replaced until rebalancing is resumed.'
      : 'Replicas, leaderships and slots spread over the nodes again, and lost nodes are replaced.'],
    button: () => (paused ? 'Pause' : 'Resume'),
    send: () => sendJson('PUT', '/v1/cluster/rebalance', { paused }),
  });
}

/** Drains a node, or undrains it, after confirmation. */
export function drainNode(id, drained) {
  return confirm({
    title: drained ? `Drain node ${id}` : `Undrain node ${id}`,
    plan: () => [drained
      ? `Node ${id}’s leaderships and replicas move to other nodes, one at a time. No group is under-replicated meanwhile.`
      : `Node ${id} gets its share of replicas and leaderships again.`],
    button: () => (drained ? `Drain node ${id}` : `Undrain node ${id}`),
    send: () => sendJson('PUT', `/v1/cluster/nodes/${id}`, { drained }),
  });
}

function removalPlan(id) {
  const voting = state.cluster.groups.filter(({ voters }) => voters.includes(id));
  const leading = voting.filter(({ leader }) => leader === id);
  const names = (groups) => list(groups.map((group) => groupName(group.id)));
  return [
    voting.length ? `Node ${id} is removed from ${names(voting)}, one after the other.` : `Node ${id} is a voter of no group.`,
    leading.length ? `It leads ${names(leading)}: leadership moves to other nodes.` : 'It leads no group.',
    ...new Set(voting.map(({ voters }) => quorumLine(voters.length, voters.length - 1))),
    'Then it leaves the cluster. Its ID cannot be reused; to rejoin it needs a new ID and an empty disk.',
  ];
}

/** Removes a node from the cluster after confirmation. */
export function removeNode(id) {
  return confirm({
    title: `Remove node ${id} from the cluster`, danger: true,
    plan: () => removalPlan(id),
    button: () => `Remove node ${id}`,
    send: () => sendJson('DELETE', `/v1/cluster/nodes/${id}`),
  });
}
