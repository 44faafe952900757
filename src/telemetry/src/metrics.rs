//! Prometheus metrics: histograms, and the rendering of a scrape. The `prometheus` crate implements both,
//! except for `RequestHistogram`, which is hand-written so that each thread records in a copy of its own.
//!
//! There is no registry. Each component owns its counters and histograms, and reports them when it is
//! scraped:
//!
//! ```
//! use quorate_telemetry::metrics::Scrape;
//!
//! let mut scrape = Scrape::default();
//! scrape.gauge("quorate_group_keys", "Keys stored in the group.").by("group", [(1, 7_u64)]);
//! assert!(scrape.encode().ends_with("quorate_group_keys{group=\"1\"} 7\n"));
//! ```
//!
//! `ARCHITECTURE.md#metrics` explains why.

use std::fmt::Display;
use std::slice;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use prometheus::core::Metric as _;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
pub use prometheus::{Histogram, TEXT_FORMAT};
use prometheus::{HistogramOpts, TextEncoder, proto};

use crate::per_thread::PerThread;

/// The upper bounds of the buckets for request latency, in microseconds.
pub const REQUEST_BUCKETS_US: [u64; 11] =
    [250, 500, 1_000, 2_500, 10_000, 50_000, 100_000, 200_000, 500_000, 1_000_000, 5_000_000];

/// A histogram for the latency of client requests, in seconds. Each thread records in a copy of its own.
#[derive(Debug, Default)]
pub struct RequestHistogram(PerThread<ThreadHistogram>);

/// One thread's part of a `RequestHistogram`. It is not a [`Histogram`], because that type cannot record
/// all requests of a pipeline in one call.
#[derive(Debug, Default)]
struct ThreadHistogram {
    counts: [AtomicU64; REQUEST_BUCKETS_US.len() + 1],
    total_us: AtomicU64,
}

impl RequestHistogram {
    /// Records `requests` requests that each took `elapsed`.
    #[inline]
    pub fn observe(&self, requests: u64, elapsed: Duration) {
        let own = self.0.local();
        let elapsed_us = elapsed.as_micros() as u64;
        let bucket = REQUEST_BUCKETS_US.iter().take_while(|bound| elapsed_us > **bound).count();
        own.counts[bucket].fetch_add(requests, Relaxed);
        own.total_us.fetch_add(requests * elapsed_us, Relaxed);
    }

    /// Returns the number of values in each bucket (not cumulative), followed by the number above the last
    /// bound.
    pub fn bucket_counts(&self) -> Vec<u64> {
        (0..=REQUEST_BUCKETS_US.len()).map(|bucket| self.0.sum(|own| &own.counts[bucket])).collect()
    }

    fn merged(&self) -> proto::Histogram {
        let mut merged = proto::Histogram::default();
        let counts = self.bucket_counts();
        let mut buckets = vec![proto::Bucket::default(); REQUEST_BUCKETS_US.len()];
        for (at, bucket) in buckets.iter_mut().enumerate() {
            bucket.set_upper_bound(REQUEST_BUCKETS_US[at] as f64 / 1e6);
            bucket.set_cumulative_count(counts[..=at].iter().sum());
        }
        merged.set_bucket(buckets);
        merged.set_sample_count(counts.iter().sum());
        merged.set_sample_sum(self.0.sum(|own| &own.total_us) as f64 / 1e6);
        merged
    }
}

/// Returns a histogram for internal delays, in seconds. Its bounds double from 16 µs to 8.6 s.
pub fn delay_histogram() -> Histogram {
    histogram((14..34).map(|power| 2_u64.pow(power) as f64 * 1e-9))
}

/// Returns a histogram with the given upper bounds. It gets its name and labels in a [`Scrape`].
///
/// # Panics
/// If the bounds are not ascending.
pub fn histogram(bounds: impl IntoIterator<Item = f64>) -> Histogram {
    let options = HistogramOpts::new("unnamed", "unnamed").buckets(bounds.into_iter().collect());
    Histogram::with_opts(options).expect("bucket bounds are ascending")
}

/// The metric families of one scrape. Families, samples and labels keep the order in which they were added.
#[derive(Debug, Default)]
pub struct Scrape(Vec<MetricFamily>);

impl Scrape {
    /// Adds a family of counters.
    pub fn counter(&mut self, name: &str, help: &str) -> Family<'_> {
        self.family(MetricType::COUNTER, name, help)
    }

    /// Adds a family of gauges.
    pub fn gauge(&mut self, name: &str, help: &str) -> Family<'_> {
        self.family(MetricType::GAUGE, name, help)
    }

    /// Adds a family of histograms.
    pub fn histogram(&mut self, name: &str, help: &str) -> Family<'_> {
        self.family(MetricType::HISTOGRAM, name, help)
    }

    fn family(&mut self, kind: MetricType, name: &str, help: &str) -> Family<'_> {
        let mut family = MetricFamily::default();
        family.set_field_type(kind);
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        Family(self.0.push_mut(family))
    }

    /// Returns the families in the Prometheus text format.
    pub fn encode(&self) -> String {
        let mut text = String::new();
        for family in &self.0 {
            if family.get_metric().is_empty() {
                // The encoder rejects a family without samples. It is still declared, so that any scrape
                // lists every metric that a node can export.
                let name = family.name();
                let kind = format!("{:?}", family.get_field_type()).to_lowercase();
                text += &format!("# HELP {name} {}\n# TYPE {name} {kind}\n", family.help());
            } else if let Err(error) = TextEncoder.encode_utf8(slice::from_ref(family), &mut text) {
                tracing::error!(%error, "failed to encode a metric");
            }
        }
        text
    }
}

/// A metric family to which samples are added.
#[derive(Debug)]
pub struct Family<'a>(&'a mut MetricFamily);

impl Family<'_> {
    /// Adds the only sample, without labels.
    pub fn value(mut self, value: impl Sample) {
        self.sample(&[], value);
    }

    /// Adds one sample for each value of `label`.
    pub fn by(mut self, label: &str, samples: impl IntoIterator<Item = (impl Display, impl Sample)>) {
        for (label_value, value) in samples {
            self.sample(&[(label, &label_value)], value);
        }
    }

    /// Adds a sample with the given label names and values.
    pub fn sample(&mut self, labels: &[(&str, &dyn Display)], value: impl Sample) {
        let mut pairs = Vec::new();
        for (name, label_value) in labels {
            let mut pair = LabelPair::default();
            pair.set_name((*name).to_owned());
            pair.set_value(label_value.to_string());
            pairs.push(pair);
        }
        let mut metric = value.into_metric(self.0.get_field_type());
        metric.set_label(pairs);
        self.0.mut_metric().push(metric);
    }
}

/// The value of a sample: a number, a `bool` (0 or 1), a [`Duration`] (in seconds) or a histogram.
pub trait Sample {
    /// Converts the value for a family of type `kind`.
    fn into_metric(self, kind: MetricType) -> Metric;
}

impl Sample for f64 {
    fn into_metric(self, kind: MetricType) -> Metric {
        let mut metric = Metric::default();
        if kind == MetricType::COUNTER {
            let mut counter = Counter::default();
            counter.set_value(self);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(self);
            metric.set_gauge(gauge);
        }
        metric
    }
}

impl Sample for u64 {
    fn into_metric(self, kind: MetricType) -> Metric {
        (self as f64).into_metric(kind)
    }
}

impl Sample for usize {
    fn into_metric(self, kind: MetricType) -> Metric {
        (self as f64).into_metric(kind)
    }
}

impl Sample for bool {
    fn into_metric(self, kind: MetricType) -> Metric {
        f64::from(self).into_metric(kind)
    }
}

impl Sample for Duration {
    fn into_metric(self, kind: MetricType) -> Metric {
        self.as_secs_f64().into_metric(kind)
    }
}

impl Sample for &Histogram {
    fn into_metric(self, _: MetricType) -> Metric {
        self.metric()
    }
}

impl Sample for &RequestHistogram {
    fn into_metric(self, _: MetricType) -> Metric {
        let mut metric = Metric::default();
        metric.set_histogram(self.merged());
        metric
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_and_labels_keep_their_order() {
        let mut scrape = Scrape::default();
        scrape.counter("z_total", "Z.").sample(&[("y", &"a\"b"), ("x", &1)], 1_u64 << 50);
        scrape.gauge("empty", "No samples.");
        scrape.gauge("a_seconds", "A.").value(Duration::from_millis(1500));
        let expected = [
            "# HELP z_total Z.",
            "# TYPE z_total counter",
            r#"z_total{y="a\"b",x="1"} 1125899906842624"#,
            "# HELP empty No samples.",
            "# TYPE empty gauge",
            "# HELP a_seconds A.",
            "# TYPE a_seconds gauge",
            "a_seconds 1.5",
        ];
        assert_eq!(Vec::from_iter(scrape.encode().lines()), expected);
    }

    #[test]
    fn bucket_counts_include_all_threads_and_values_above_the_last_bound() {
        let latency = RequestHistogram::default();
        assert_eq!(latency.bucket_counts(), [0; 12]);
        latency.observe(1, Duration::from_micros(100));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                latency.observe(2, Duration::from_micros(100));
                latency.observe(4, Duration::from_millis(2));
                latency.observe(1, Duration::from_secs(60));
            });
        });

        // The counts are not cumulative. They are for up to 250 µs, up to 2.5 ms, and above the last bound
        // of 5 s.
        assert_eq!(latency.bucket_counts(), [3, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 1]);
    }
}
