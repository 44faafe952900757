// Backups view: the schedule and its state. A failing or overdue backup also shows as a banner on every view.

import { call, conflict, find, readBytes, sendJson } from './api.js';
import { confirm } from './confirm.js';
import { attempt, buttons, changes, form, open, required } from './dialog.js';
import { byId, el, field, select, setText } from './dom.js';
import * as format from './format.js';
import { pollWhileShown } from './report.js';
import { listen, state } from './state.js';

const PATH = '/v1/backup/schedule';
const [HOUR_MS, DAY_MS] = [3_600_000, 86_400_000];
const UNITS = [[DAY_MS, 'day'], [HOUR_MS, 'hour'], [60_000, 'minute'], [1000, 'second'], [1, 'millisecond']];
const DEFAULTS = { location: '', every_ms: HOUR_MS, full_every_ms: DAY_MS, keep_ms: 7 * DAY_MS };
const DURATIONS = [['every_ms', 'Backup every'], ['full_every_ms', 'Full backup every'], ['keep_ms', 'Keep for']];
const STATES = { ok: '✓ Backups are up to date', pending: '… Waiting for the first backup', failing: '▲ Backups are failing', overdue: '▲ A backup is overdue', misdated: '▲ A clock is wrong' };

// `misdated` means that the last backup's time is in the future, so a clock is or was wrong.
const isBad = (status) => ['failing', 'overdue', 'misdated'].includes(status?.state);
const summary = (status) => `${STATES[status.state]}: ${status.detail}`;
// The largest unit of which `ms` is a whole multiple.
const unitOf = (ms) => UNITS.find(([size]) => ms % size === 0);

function duration(ms) {
  const [size, unit] = unitOf(ms);
  return `${format.count(ms / size)} ${unit}${ms === size ? '' : 's'}`;
}

function durationField(label, ms) {
  const [size] = unitOf(ms);
  const amount = el('input', { type: 'number', min: 0, step: 1, required: true, inputmode: 'numeric', value: ms / size });
  const unit = select(UNITS.map(([each, name]) => [each, `${name}s`]), size, { 'aria-label': `${label}: unit` });
  const read = () => {
    if (!amount.validity.valid) throw new Error(`“${label}” needs an integer.`);
    return Number(amount.value) * Number(unit.value);
  };
  return { node: field(label, amount, '', unit), read };
}

const loadSchedule = () => find(`${PATH}?timeout=6s`);

/** The fields of a schedule that the form has. */
function settingsOf(schedule) {
  return Object.fromEntries(Object.keys(DEFAULTS).map((name) => [name, schedule[name] ?? 0]));
}

/** Opens the dialog for the schedule, or for a new one if `schedule` is null. */
function edit(schedule) {
  const shown = settingsOf(schedule ?? DEFAULTS);
  const location = el('input', { type: 'text', autocomplete: 'off', spellcheck: 'false', class: 'code', value: shown.location });
  const fields = DURATIONS.map(([name, label]) => ({ name, ...durationField(label, shown[name]) }));
  const send = async () => {
    const entered = { location: required(location).trim(), ...Object.fromEntries(fields.map(({ name, read }) => [name, read()])) };

    // The request replaces the whole schedule, so the changes are applied to the one that exists now.
    const now = await loadSchedule();
    if (now && !schedule) throw conflict('A schedule exists already. Close this dialog to see it.');
    if (schedule && !now) throw conflict('The backups have been stopped meanwhile.');
    return sendJson('PUT', PATH, { ...settingsOf(now ?? DEFAULTS), ...changes(shown, entered) });
  };
  const feedback = el('div');
  const save = el('button', { type: 'submit', class: 'primary' }, 'Test and save');
  const cancel = el('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel');
  const dialog = open('Backup schedule', [form(attempt(feedback, save, send, () => dialog.close()),
    field('Location', location, 's3://BUCKET/PATH, or a directory that all nodes share.'),
    ...fields.map(({ node }) => node), feedback, buttons(cancel, save))]);
  location.focus();
}

function confirmStop() {
  confirm({
    title: 'Stop scheduled backups', danger: true,
    plan: () => ['The cluster takes no further backups.', 'Existing backups are kept.'],
    button: () => 'Stop backups',
    send: () => call('DELETE', PATH, { read: readBytes }),
  });
}

function facts(schedule) {
  const untested = schedule.untested_nodes ?? [];
  return [
    ...DURATIONS.map(([name, label]) => [label, duration(schedule[name] || schedule.every_ms)]),
    ['Last backup', schedule.last_ms ? format.moment(schedule.last_ms) : 'none yet'],
    schedule.failed_ms && ['Last failure', format.moment(schedule.failed_ms)],
    untested.length > 0 && ['Not tested on nodes', format.list(untested)],
  ].filter(Boolean).map(([label, text]) => el('div', {}, el('dt', {}, label), el('dd', {}, text)));
}

function startBanner() {
  const banner = byId('backup-banner');
  const text = el('span', { class: 'problem-title' });
  banner.append(el('p', {}, text, ' ', el('a', { href: '#/backups' }, 'Show the schedule')));
  listen(['cluster', 'health'], () => {
    const backups = state.cluster?.backups;
    banner.hidden = !isBad(backups);
    if (!banner.hidden) setText(text, `${summary(backups)}${state.problem ? ' (out of date)' : ''}`);
  });
}

/** Builds the view and the banner. Returns a function that reloads the view. */
export function startBackups() {
  startBanner();
  let schedule = null;
  const [status, location, list] = [el('p'), el('code'), el('dl', { class: 'facts roomy' })];
  const scheduled = el('div', { class: 'panel', hidden: true }, el('h2', {}, 'Scheduled to ', location), status, list,
    buttons(el('button', { type: 'button', onclick: () => edit(schedule) }, 'Change schedule…'),
      el('button', { type: 'button', class: 'danger', onclick: confirmStop }, 'Stop backups…')));
  const none = el('div', { class: 'panel', hidden: true }, el('h2', {}, 'No backups are scheduled'),
    el('p', {}, 'Replication protects against the loss of a node, but not against deleted or overwritten keys.'),
    buttons(el('button', { type: 'button', class: 'primary', onclick: () => edit(null) }, 'Schedule backups…')));
  listen(['cluster'], () => {
    const { backups } = state.cluster;
    setText(status, backups ? summary(backups) : '');
    status.className = isBad(backups) ? 'error-text' : { ok: 'good' }[backups?.state] ?? '';
  });
  const reload = pollWhileShown('backups', async () => {
    schedule = await loadSchedule();
    [scheduled.hidden, none.hidden] = [schedule === null, schedule !== null];
    if (schedule === null) return;
    setText(location, schedule.location);
    list.replaceChildren(...facts(schedule));
  });
  const hint = el('p', { class: 'hint' }, 'To list the backups or restore one, use ', el('code', {}, 'quorate backup list'), ' and ',
    el('code', {}, 'quorate backup restore'), '.');
  byId('view-backups').append(hint, scheduled, none);
  return reload;
}
