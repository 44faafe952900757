//! The result summary that all report formats share.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::load::arguments::LoadArguments;
use crate::load::cpu_cost::Cost;
use crate::load::mix::Kind;
use crate::load::recorder::{Counted, histogram};
use crate::load::series::Sample;
use crate::load::{Measured, us};

/// The version of the JSON report.
const FORMAT: u32 = 1;
/// The percentiles at which the latency distribution is reported.
const PERCENTILES: [f64; 18] = [
    0.0, 10.0, 25.0, 50.0, 75.0, 90.0, 95.0, 97.5, 99.0, 99.5, 99.75, 99.9, 99.95, 99.975, 99.99, 99.995,
    99.999, 100.0,
];

/// The complete result of one `load` command.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Report {
    pub(crate) format: u32,
    /// Version of this program.
    pub(crate) version: String,
    /// When it was written, seconds since 1970.
    pub(crate) written_s: u64,
    pub(crate) machine: Machine,
    pub(crate) load: Load,
    /// One run for each requested rate, or a single one for a closed loop, which sends as fast as the
    /// replies allow.
    pub(crate) runs: Vec<Run>,
}

/// The machine on which the load generator ran.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Machine {
    pub(crate) cpu: String,
    pub(crate) cores: usize,
    pub(crate) kernel: String,
}

/// The load settings.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Load {
    pub(crate) protocol: String,
    pub(crate) endpoints: Vec<String>,
    pub(crate) consistency: Option<String>,
    pub(crate) connections: u64,
    pub(crate) pipeline: u64,
    pub(crate) threads: u64,
    pub(crate) duration_s: f64,
    pub(crate) warmup_s: f64,
    /// Such as `95 % get, 5 % set`.
    pub(crate) mix: String,
    pub(crate) distribution: String,
    pub(crate) keys: u64,
    pub(crate) key_bytes: u16,
    pub(crate) value_bytes: u32,
    pub(crate) seed: u64,
}

/// The results of one run.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Run {
    /// The target rate in operations per second, or `None` in a closed loop.
    pub(crate) rate: Option<u64>,
    /// One row for each kind of operation that occurred, followed by a total if there are several kinds.
    pub(crate) operations: Vec<Row>,
    /// The servers' CPU cost per operation, if `--server-pid` was given.
    pub(crate) cost: Option<Cost>,
    pub(crate) errors: u64,
    pub(crate) error_samples: Vec<String>,
    /// Scheduled operations that never started.
    pub(crate) unsent: u64,
    /// Open loop: how long operations waited for a free connection.
    pub(crate) wait: Option<Latencies>,
    pub(crate) series: Vec<Sample>,
    /// The latency distribution of all operations, as pairs of a percentile and a latency in µs.
    pub(crate) distribution: Vec<(f64, f64)>,
}

/// One kind of operation.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Row {
    pub(crate) operation: String,
    /// The number of recorded latencies.
    pub(crate) count: u64,
    /// The successful operations per second whose replies arrived during the measurement.
    pub(crate) per_second: f64,
    #[serde(flatten)]
    pub(crate) latencies: Latencies,
}

/// Summary statistics of a latency histogram.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Latencies {
    pub(crate) mean_us: f64,
    pub(crate) p50_us: f64,
    pub(crate) p90_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) p999_us: f64,
    pub(crate) max_us: f64,
}

impl Report {
    /// Summarizes the runs of one `load` command.
    pub(crate) fn new(load: &LoadArguments, measured: &[Measured]) -> anyhow::Result<Self> {
        let written = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock is before 1970")?;
        Ok(Self {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").into(),
            written_s: written.as_secs(),
            machine: Machine::this(),
            load: Load::new(load),
            runs: measured.iter().map(Run::new).collect::<anyhow::Result<_>>()?,
        })
    }
}

impl Machine {
    fn this() -> Self {
        let cpus = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
        let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        Self {
            cpu: model.map_or("unknown", |(_, name)| name).into(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            kernel: kernel.trim().into(),
        }
    }
}

impl Load {
    fn new(load: &LoadArguments) -> Self {
        let shares: Vec<String> =
            load.mix().kinds().map(|(kind, percent)| format!("{percent} % {}", kind.name())).collect();
        Self {
            protocol: load.protocol.name().into(),
            endpoints: load.endpoints.iter().map(|endpoint| endpoint.authority().into()).collect(),
            consistency: load.consistency.map(|consistency| consistency.name().into()),
            connections: load.connections,
            pipeline: load.pipeline,
            threads: load.threads,
            duration_s: load.duration.as_secs_f64(),
            warmup_s: load.warmup.as_secs_f64(),
            mix: shares.join(", "),
            distribution: load.distribution().name().into(),
            keys: load.keys,
            key_bytes: load.key_size,
            value_bytes: load.value_bytes(),
            seed: load.seed,
        }
    }
}

impl Run {
    fn new(measured: &Measured) -> anyhow::Result<Self> {
        let Measured { rate, elapsed, recorder, unsent, cost, series } = measured;

        let recorded =
            Kind::ALL.into_iter().zip(&recorder.kinds).filter(|(_, counted)| !counted.latencies.is_empty());
        let row = |name: &str, counted: &Counted| Row {
            operation: name.into(),
            count: counted.latencies.len(),
            per_second: counted.within as f64 / elapsed.as_secs_f64(),
            latencies: Latencies::of(&counted.latencies),
        };
        let mut operations: Vec<Row> = recorded.map(|(kind, counted)| row(kind.name(), counted)).collect();

        let mut all = Counted { latencies: histogram()?, within: 0 };
        for counted in &recorder.kinds {
            all.latencies.add(&counted.latencies)?;
            all.within += counted.within;
        }
        if operations.len() > 1 {
            operations.push(row("all", &all));
        }

        Ok(Self {
            rate: *rate,
            operations,
            cost: cost.and_then(|cost| cost.per_operation(all.within)),
            errors: recorder.errors,
            error_samples: recorder.error_samples.clone(),
            unsent: *unsent,
            wait: rate.map(|_| Latencies::of(&recorder.waits)),
            series: series.clone(),
            distribution: PERCENTILES.map(|p| (p, us(all.latencies.value_at_percentile(p)))).to_vec(),
        })
    }

    /// Returns the row for the whole run: the only row, or the total.
    pub(crate) fn overall(&self) -> Option<&Row> {
        self.operations.last()
    }
}

impl Latencies {
    fn of(histogram: &Histogram<u64>) -> Self {
        let at = |quantile| us(histogram.value_at_quantile(quantile));
        Self {
            mean_us: histogram.mean() / 1000.0,
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: us(histogram.max()),
        }
    }
}

/// Returns a sample report for tests.
#[cfg(test)]
pub(crate) fn sample(per_second: f64, rate: Option<u64>) -> Report {
    let latencies =
        Latencies { mean_us: 1.5, p50_us: 1.0, p90_us: 2.0, p99_us: 3.0, p999_us: 4.0, max_us: 5.0 };
    let row = Row { operation: "set".into(), count: 20, per_second, latencies: latencies.clone() };
    let at = |at_s| Sample { at_s, per_second, errors: 0, p50_us: 1.0, p99_us: 3.0, max_us: 5.0 };
    let run = Run {
        rate,
        operations: vec![row],
        cost: Some(Cost { cpu_us: 40.0, switches: 0.5 }),
        errors: 1,
        error_samples: vec!["<busy>".into()],
        unsent: 0,
        wait: rate.map(|_| latencies),
        series: vec![at(1.0), at(2.0)],
        distribution: vec![(0.0, 1.0), (50.0, 1.0), (99.0, 3.0), (100.0, 5.0)],
    };
    let arguments = crate::load::arguments::parsed("resp");
    let arguments = arguments.expect("arguments that parse");
    Report { runs: vec![run], ..Report::new(&arguments, &[]).expect("a report of nothing") }
}
