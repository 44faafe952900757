// Time series for the charts, built from the nodes' metrics history of the last hour.

/** Computes each series' value for one period: rates per second, latencies in seconds, hit rate from 0 to 1. */
const VALUES = {
  http: ({ http }, { seconds }) => http / seconds,
  // Operations over the Redis protocol (RESP).
  resp: ({ resp }, { seconds }) => resp / seconds,
  errors: ({ failed }, { seconds }) => failed / seconds,
  hitRate: ({ hits, reads }) => (reads === 0 ? null : hits / reads),
  p50: ({ latency }, { bounds }) => quantile(latency, bounds, 0.5),
  p99: ({ latency }, { bounds }) => quantile(latency, bounds, 0.99),
  keys: ({ keys }) => keys,
  // `memory` is what the replicas' keys and logs use, and `resident` the resident memory of the processes.
  memory: ({ memory_bytes: bytes }) => bytes,
  resident: ({ resident_bytes: bytes }) => bytes,
  evicted: ({ evicted }, { seconds }) => evicted / seconds,
  expired: ({ expired }, { seconds }) => expired / seconds,
  connections: ({ connections }) => connections,
  // The number of busy cores.
  cpu: ({ cpu_ms: ms }, { seconds }) => ms / 1000 / seconds,
};

/** Points over time: `{ atMs, value }`, where `null` is no value. */
export class Series {
  points = [];

  /** The non-null values. */
  values() {
    return this.points.map(({ value }) => value).filter((value) => value !== null);
  }
}

/** A set of series whose objects keep their identity when their points are replaced. */
export class Recorder {
  series = new Map(Object.keys(VALUES).map((name) => [name, new Series()]));

  of(name) {
    return this.series.get(name);
  }

  /** Loads a `/v1/cluster/history` response. */
  read({ period_ms: periodMs, latency_bounds_us: boundsUs, periods }) {
    const scale = { seconds: periodMs / 1000, bounds: boundsUs.map((bound) => bound / 1e6) };
    for (const [name, value] of Object.entries(VALUES)) {
      this.of(name).points = periods.map((period) => ({ atMs: period.at_ms, value: value(period, scale) }));
    }
  }
}

/**
 * Estimates a quantile by linear interpolation within its bucket, like Prometheus's histogram_quantile. Returns `null`
 * for an empty histogram. `counts` has one entry per upper bound, plus an overflow bucket.
 */
export function quantile(counts, bounds, fraction) {
  const total = counts.reduce((sum, count) => sum + count, 0);
  if (total === 0) return null;
  let [index, under] = [0, 0];
  while (under + counts[index] < fraction * total) under += counts[index++];
  const lower = index === 0 ? 0 : bounds[index - 1];
  return index === bounds.length ? lower : lower + ((bounds[index] - lower) * (fraction * total - under)) / counts[index];
}
