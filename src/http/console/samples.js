// The series behind the charts, from what the nodes remember of the last hour.

/** What one period says, by the name of its series: rates in 1/s, latencies in s, a hit rate from 0 to 1. */
const VALUES = {
  http: ({ http }, { seconds }) => http / seconds,
  resp: ({ resp }, { seconds }) => resp / seconds,
  errors: ({ failed }, { seconds }) => failed / seconds,
  hitRate: ({ hits, reads }) => (reads === 0 ? null : hits / reads),
  p50: ({ latency }, { bounds }) => quantile(latency, bounds, 0.5),
  p99: ({ latency }, { bounds }) => quantile(latency, bounds, 0.99),
  items: ({ keys }) => keys,
  memory: ({ memory_bytes: bytes }) => bytes,
};

/** Points over time: `{ atMs, value }`, where `null` is no value. */
export class Series {
  points = [];

  /** Values that are there. */
  values() {
    return this.points.map(({ value }) => value).filter((value) => value !== null);
  }
}

/** Series that stay the same while their points change. */
export class Recorder {
  series = new Map(Object.keys(VALUES).map((name) => [name, new Series()]));

  of(name) {
    return this.series.get(name);
  }

  /** Takes the answer of `/v1/cluster/history`. */
  read({ period_ms: periodMs, latency_bounds_us: boundsUs, periods }) {
    const scale = { seconds: periodMs / 1000, bounds: boundsUs.map((bound) => bound / 1e6) };
    for (const [name, value] of Object.entries(VALUES)) {
      this.of(name).points = periods.map((period) => ({ atMs: period.at_ms, value: value(period, scale) }));
    }
  }
}

/**
 * A quantile by linear interpolation within its bucket, as Prometheus's histogram_quantile has it; `null`: nothing came.
 * `counts` has one number for each bound, and one for what is above them all. Pure.
 */
export function quantile(counts, bounds, fraction) {
  const total = counts.reduce((sum, count) => sum + count, 0);
  if (total === 0) return null;
  let [place, under] = [0, 0];
  while (under + counts[place] < fraction * total) under += counts[place++];
  const lower = place === 0 ? 0 : bounds[place - 1];
  return place === bounds.length ? lower : lower + ((bounds[place] - lower) * (fraction * total - under)) / counts[place];
}
