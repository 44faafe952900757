// Small SVG line charts. For accessibility, lines differ by dash pattern and label as well as colour, and every chart
// has a text summary.

import { el, setAttribute, setText, svg } from './dom.js';

const WIDTH = 320;
const HEIGHT = 96;
/** Possible time ranges of a chart, in ms. The shortest that covers all points is used. */
const SPANS_MS = [120_000, 600_000, 1_800_000, 3_600_000];
/** Points further apart than this are not connected, in ms. */
const GAP_MS = 25_000;

/** Rounds up to 1, 2 or 5 times a power of ten, so that axes end on round numbers. */
export function roundUp(value) {
  if (value <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  // The factor keeps a floating-point error just above a round number from selecting the next one.
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= value * 0.9999);
}

/** Like `roundUp`, for a number of bytes, whose units are powers of 1,024. */
export function roundUpBytes(value) {
  const unit = 1024 ** Math.max(0, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return roundUp(value / unit) * unit;
}

/** Returns the SVG path data of a series. The y axis ends at `top`, and the line is interrupted at each gap. */
export function path(points, nowMs, top, spanMs) {
  let [drawn, lastMs] = ['', null];
  for (const { atMs, value } of points.filter((point) => nowMs - point.atMs <= spanMs)) {
    if (value === null) {
      lastMs = null;
      continue;
    }
    const x = WIDTH * (1 - (nowMs - atMs) / spanMs);
    const y = HEIGHT * (1 - Math.min(value / top, 1));
    const continues = lastMs !== null && atMs - lastMs <= GAP_MS;
    const position = `${x.toFixed(1)} ${y.toFixed(1)}`;
    // SVG draws nothing for a bare move. With a line of length zero, an isolated point is a dot.
    drawn += continues ? `L${position}` : `M${position}h0`;
    lastMs = atMs;
  }
  return drawn;
}

function spanOf(lines, nowMs) {
  const oldestMs = Math.min(nowMs, ...lines.map(({ series }) => series.points[0]?.atMs ?? nowMs));
  return SPANS_MS.find((span) => span >= nowMs - oldestMs) ?? SPANS_MS.at(-1);
}

/**
 * Creates a chart of `lines` (`{ label, series }`). `show` formats a value. The y axis ends at `top`, or at
 * `round(largest value)`.
 */
export function chart({ title, lines, show, top = null, round = roundUp }) {
  const paths = lines.map((_, index) => svg('path', { class: `line line-${index}` }));
  const drawing = svg('svg', { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: 'none', role: 'img' },
    svg('path', { class: 'grid', d: `M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT}H${WIDTH}` }), ...paths);
  const [axis, startLabel] = [el('span', { class: 'axis-top' }), el('span')];
  const readings = lines.map(() => el('output', { class: 'reading' }));
  const legend = lines.map(({ label }, index) => el('div', { class: 'legend' },
    el('span', { class: `key key-${index}`, 'aria-hidden': 'true' }), el('span', {}, label), readings[index]));
  const node = el('figure', { class: 'chart' }, el('figcaption', {}, title), ...legend,
    el('div', { class: 'plot' }, axis, drawing),
    el('div', { class: 'axis', 'aria-hidden': 'true' }, startLabel, el('span', {}, 'now')));

  const update = (nowMs) => {
    const spanMs = spanOf(lines, nowMs);
    const high = top ?? round(Math.max(0, ...lines.flatMap(({ series }) => series.values())));
    setText(axis, show(high));
    setText(startLabel, `${spanMs / 60_000} min ago`);
    lines.forEach(({ series }, index) => {
      paths[index].setAttribute('d', path(series.points, nowMs, high, spanMs));
      setText(readings[index], formatReading(series.points.at(-1)?.value, show));
    });
    setAttribute(drawing, 'aria-label', `${title}, last ${spanMs / 60_000} minutes: ${lines.map((line) => summary(line, show)).join('; ')}`);
  };
  return { node, update };
}

function formatReading(value, show) {
  return value === null || value === undefined ? '–' : show(value);
}

function summary({ label, series }, show) {
  const values = series.values();
  if (values.length === 0) return `${label}: no data yet`;
  return `${label} from ${show(Math.min(...values))} to ${show(Math.max(...values))}, now ${formatReading(series.points.at(-1).value, show)}`;
}
