// Unit tests of the console's pure modules. Runs in the page as the body of an async function, and throws on failure.

const assertEqual = (actual, expected, what) => {
  const [left, right] = [JSON.stringify(actual), JSON.stringify(expected)];
  if (left !== right) throw new Error(`${what}: ${left}, expected ${right}`);
};
const throws = (call, what) => {
  try {
    call();
  } catch {
    return;
  }
  throw new Error(`${what}: nothing was thrown`);
};
const module = (name) => import(`/console/${name}.js`);

const format = await module('format');
assertEqual([0, 1023, 1024, 1536, 5 * 2 ** 30].map(format.bytes), ['0 B', '1023 B', '1 KiB', '1.50 KiB', '5 GiB'], 'bytes');
assertEqual([null, 0, 1, 1500, 60_000, 120_000, 7_200_000].map(format.left),
  ['never', 'expired', '1 s', '2 s', '60 s', '2 min', '2 h'], 'left');
assertEqual([0, 0.0001, 0.5, 1].map(format.percent), ['0 %', '< 0.1 %', '50.0 %', '100 %'], 'percent');
assertEqual([0.00025, 0.0015, 2].map(format.latency), ['250 µs', '1.50 ms', '2 s'], 'latency');

const { Recorder, quantile } = await module('samples');
// The arguments are the counts of a histogram's buckets, their upper bounds, and the quantile. The last
// bucket has no bound.
assertEqual([0.25, 0.5, 0.75, 1].map((part) => Number(quantile([50, 50, 0], [0.1, 0.2], part).toFixed(3))), [0.05, 0.1, 0.15, 0.2], 'quantile');
assertEqual(quantile([0, 0, 0], [0.1, 0.2], 0.5), null, 'quantile of nothing');
assertEqual(quantile([0, 4], [0.1], 0.5), 0.1, 'quantile past the last bound');
const recorder = new Recorder();
// A period holds a node's counters for ten seconds. 30 requests in a period are therefore shown as 3 per
// second.
const period = (http, hits, reads) => ({ at_ms: 10_000, http, hits, reads, latency: [http, 0], resp: 0, failed: 0, keys: 1, memory_bytes: 2 });
recorder.read({ period_ms: 10_000, latency_bounds_us: [1000], periods: [period(30, 30, 40), period(0, 0, 0)] });
const shown = (name) => recorder.of(name).points.map(({ value }) => value);
assertEqual([shown('http'), shown('hitRate'), shown('p50')], [[3, 0], [0.75, null], [0.0005, null]], 'series');

const value = await module('value');
const odd = Uint8Array.of(0, 255, 10, 128);
for (const kind of ['base64', 'hex']) assertEqual([...value.toBytes(kind, value.toText(kind, odd))], [...odd], kind);
throws(() => value.toText('text', odd), 'bytes that are no text');
throws(() => value.toText('text', value.toBytes('text', 'a\r\nb')), 'line ends that would be lost');
throws(() => value.toBytes('hex', 'abc'), 'half a byte');
throws(() => value.toBytes('base64', '?'), 'no base64');
assertEqual(value.toText('text', value.toBytes('text', '\ufeffä\u0000')), '\ufeffä\u0000', 'text keeps its mark');
const path = (key) => value.rawPath('default', value.keyBytes(key));
assertEqual(path({ key: 'a/../b c?#%é' }), '/v1/raw/default/a%2f..%2fb%20c%3f%23%25%c3%a9', 'a path');
assertEqual(path({ key_b64: '/wA=' }), '/v1/raw/default/%ff%00', 'a path of bytes');
throws(() => path({ key: '..' }), 'a key that a browser would take for a way up');

const { groupHealth, memoryHealth } = await module('overview');
const levelWith = (...states) => groupHealth({ groups: states.map((state) => ({ health: { state } })) })[0];
assertEqual([levelWith('available'), levelWith('available', 'degraded'), levelWith('degraded', 'unavailable')], ['good', 'warn', 'bad'], 'groups');
const levelAt = (used, evicts) => memoryHealth({ nodes: [{ memory_bytes: used, memory_max_bytes: 100, evicts }] })[0];
assertEqual([levelAt(50, false), levelAt(95, true), levelAt(95, false), levelAt(99, true)], ['good', 'good', 'warn', 'warn'], 'memory');

const { transferText } = await module('transfers');
assertEqual(transferText({ phase: 'log', done_bytes: 1024, total_bytes: 4096, bytes_per_second: 1024, remaining_seconds: 3, write_limit: 512 }),
  'Sending the log: 1 KiB of 4 KiB at 1 KiB/s, about 3 s left. Writes are slowed to 512 B/s', 'a transfer');

// The map of slots has rows of 256. A run is the rectangle that a range of slots covers in one row.
const { runs } = await module('slots');
assertEqual(runs({ first: 250, last: 770, group: 3 }).map(({ x, y, width }) => [x, y, width]),
  [[250, 0, 6], [0, 1, 256], [0, 2, 256], [0, 3, 3]], 'runs of slots');
const { path: line, roundUp, roundUpBytes } = await module('chart');
assertEqual([0, 0.3, 1, 1.5, 21].map(roundUp), [1, 0.5, 1, 2, 50], 'axes');
assertEqual([roundUpBytes(1500), roundUpBytes(3 * 2 ** 20)], [2048, 5 * 2 ** 20], 'axes of bytes');
// The arguments are the points, the current time, the top of the y axis and the time span. Each M begins a
// new piece of the line.
assertEqual(line([{ atMs: 0, value: 1 }, { atMs: 1000, value: null }, { atMs: 2000, value: 2 }, { atMs: 60_000, value: 2 }], 60_000, 2, 60_000)
  .match(/M/g).length, 3, 'gaps are not drawn over');
