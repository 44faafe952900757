// DOM helpers that never parse HTML. Data only becomes text nodes, so a key, zone or value cannot inject code. The
// Content Security Policy enforces this (require-trusted-types-for 'script').

const SVG = 'http://www.w3.org/2000/svg';

/** An element with attributes and children. A function as an attribute `onclick` listens to `click`. */
export function el(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Like `el`, for SVG elements. */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') node.addEventListener(name.slice(2), value);
    else if (value === true) node.setAttribute(name, '');
    else if (value !== false && value !== null && value !== undefined) node.setAttribute(name, String(value));
  }
  node.append(...children.filter((child) => child !== null && child !== undefined && child !== ''));
  return node;
}

/** Sets the text only if it differs, so that screen readers announce real changes only. */
export function setText(node, text) {
  const next = String(text);
  if (node.textContent !== next) node.textContent = next;
}

/** Sets an attribute, or removes it if `value` is null or false. */
export function setAttribute(node, name, value) {
  if (value === null || value === false) node.removeAttribute(name);
  else if (node.getAttribute(name) !== String(value)) node.setAttribute(name, String(value));
}

/** The element of the page with this id, which index.html has. */
export function byId(id) {
  return document.getElementById(id);
}

let lastId = 0;

/** An id that no other element has, for labels. */
export function newId(prefix) {
  lastId += 1;
  return `${prefix}-${lastId}`;
}

/** A labelled form field. `hint` is its accessible description, and `beside` is placed next to the input. */
export function field(label, input, hint = '', beside = null) {
  input.id ||= newId('field');
  const about = hint === '' ? null : el('span', { id: newId('hint'), class: 'hint' }, hint);
  if (about) input.setAttribute('aria-describedby', about.id);
  const inputs = beside ? el('div', { class: 'pair' }, input, beside) : input;
  return el('div', { class: 'field' }, el('label', { for: input.id }, label), inputs, about);
}

/** A `<select>` built from `[value, label]` pairs. */
export function select(options, selected, attributes = {}) {
  const nodes = options.map(([value, label]) => el('option', { value, selected: value === selected }, label));
  return el('select', attributes, ...nodes);
}
