// The two composite form fields of an entry: its value, in a choice of formats, and its TTL.

import { find, namespaceSegment } from './api.js';
import { el, field, select, setText } from './dom.js';
import * as format from './format.js';
import { KINDS, kindOf, toBytes, toText } from './value.js';

/** Largest value that can be edited in the page, in bytes. Larger values are shown truncated and read-only. */
const EDIT_BYTES_MAX = 256 << 10;
// How much of such a larger value is shown.
const SHOWN_BYTES = 4096;
const UNITS_MS = [['1000', 'seconds'], ['60000', 'minutes'], ['3600000', 'hours'], ['86400000', 'days']];

/**
 * A value editor. `read()` returns the bytes and media type, or throws if the input is invalid. Omit `entry` for a new
 * key.
 */
export function valueField(entry = { bytes: new Uint8Array(), mediaType: null }, { label = 'Value', rows = 8, isFixed = false } = {}) {
  const tooLong = entry.bytes.length > EDIT_BYTES_MAX;
  const readOnly = tooLong || isFixed;
  const bytes = tooLong ? entry.bytes.subarray(0, SHOWN_BYTES) : entry.bytes;
  // A kind is the format in which the bytes are shown: text, JSON, hex or base64.
  let kind = tooLong ? 'hex' : firstKind(entry.mediaType ?? KINDS.text.mediaType, bytes);
  const shownKind = kind;
  const text = el('textarea', { rows, spellcheck: 'false', autocomplete: 'off', readonly: readOnly, class: 'code' });
  const kinds = select(Object.entries(KINDS).map(([name, about]) => [name, about.label]), kind);
  const errorBox = el('p', { class: 'error-text', role: 'alert' });
  text.value = toText(kind, bytes);
  kinds.addEventListener('change', () => {
    try {
      text.value = toText(kinds.value, readOnly ? bytes : toBytes(kind, text.value));
      kind = kinds.value;
      setText(errorBox, '');
    } catch (error) {
      kinds.value = kind;
      setText(errorBox, error.message);
    }
  });
  const hint = tooLong ? `Too long to edit here: the first ${format.bytes(SHOWN_BYTES)} are shown.` : '';
  const read = () => ({ bytes: toBytes(kind, text.value), mediaType: mediaTypeFor(kind, entry.mediaType) });
  const isEdited = () => {
    const edited = toBytes(kind, text.value);
    const isRetyped = kind !== shownKind && read().mediaType !== entry.mediaType;
    return isRetyped || edited.length !== bytes.length || edited.some((byte, at) => byte !== bytes[at]);
  };
  const formatField = field(label === 'Value' ? 'Format' : `${label} format`, kinds);
  return { node: el('div', { class: 'value-field' }, field(label, text, hint), formatField, errorBox), read, isEdited, readOnly };
}

// Only a switch between text and JSON changes the media type. The other formats only affect display.
function mediaTypeFor(kind, before) {
  return before !== null && ['base64', 'hex', kindOf(before)].includes(kind) ? before : KINDS[kind].mediaType;
}

function firstKind(mediaType, bytes) {
  const kind = kindOf(mediaType);
  try {
    toText(kind, bytes);
    return kind;
  } catch {
    return 'base64';
  }
}

/**
 * A time to live. `read()` returns it in milliseconds, or null for never. For an existing key, it returns undefined until
 * the user changes the field. `effect(ttlMs)` says what a save does with that result, and `explain()` shows it anew.
 */
export function expiryField(entry, effect) {
  const leftS = entry?.expiresAtMs ? Math.max(1, Math.round((entry.expiresAtMs - Date.now()) / 1000)) : null;
  const amount = el('input', { type: 'number', min: 1, step: 1, inputmode: 'numeric', value: leftS });
  const unit = select(UNITS_MS, '1000', { 'aria-label': 'Unit of the time to live' });
  const node = field('Expires after', amount, effect(entry ? undefined : null), unit);

  let isKept = entry !== null;
  const read = () => {
    if (isKept) return undefined;
    if (amount.value === '' && !amount.validity.badInput) return null;
    const ms = Number(amount.value) * Number(unit.value);
    if (amount.validity.badInput || !Number.isInteger(ms) || ms < 1) throw new Error('The time to live must be a positive integer.');
    return ms;
  };
  const explain = () => {
    const hint = node.querySelector('.hint');
    try {
      setText(hint, effect(read()));
    } catch (error) {
      setText(hint, error.message);
    }
  };
  const edited = () => {
    isKept = false;
    explain();
  };
  amount.addEventListener('input', edited);
  unit.addEventListener('change', edited);
  return { node, read, explain };
}

// `settings` are those of the key's namespace, or null while they are unknown, as they are without the admin permission.
function expiryEffect(entry, ttlMs, settings) {
  const maxMs = settings?.ttl_max_ms;
  const limit = maxMs ? ` The namespace limits every TTL to ${format.left(maxMs)}.` : '';
  const policy = settings ? limit : ' The namespace’s maximum TTL applies, if it has one.';

  if (ttlMs === undefined) return `The key keeps its expiry${entry.expiresAtMs === null ? ': never.' : '. Empty this field for no expiry.'}${policy}`;
  if (ttlMs !== null) return `The key expires ${format.left(ttlMs)} after you save.${policy}`;
  if (entry === null && settings === null) return `The key gets the namespace’s default TTL, if there is one.${policy}`;
  if (entry === null && settings.default_ttl_ms) return `The key gets the namespace’s default TTL of ${format.left(settings.default_ttl_ms)}.${policy}`;
  return maxMs ? `The key gets the namespace’s maximum TTL of ${format.left(maxMs)}.` : `The key will not expire.${policy}`;
}

/** The time to live of a key, or of a new one if `entry` is null, explained by the TTL policy of its namespace. */
export function keyExpiryField(namespace, entry) {
  let settings = null;
  const expiry = expiryField(entry, (ttlMs) => expiryEffect(entry, ttlMs, settings));
  const load = async () => {
    // A numbered database is not found until it has keys or settings.
    settings = (await find(`/v1/namespaces/${namespaceSegment(namespace)}`))?.settings ?? {};
    expiry.explain();
  };
  // Without the settings, the explanation is less precise, but still true.
  load().catch(() => {});
  return expiry;
}
