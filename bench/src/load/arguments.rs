//! Command-line arguments of the load generator.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, ValueEnum};
use quorate_config::units::{ParseError, strict_duration};

use super::mix::{Distribution, Mix, Ycsb};
use crate::driver::target::Endpoint;

/// The maximum number of connections.
const CONNECTIONS_MAX: u64 = 65_536;
/// The maximum number of requests in flight on one connection.
const PIPELINE_MAX: u64 = 4_096;
/// The maximum number of load threads.
const THREADS_MAX: u64 = 256;
/// The default value size in bytes, and that of YCSB's records (ten fields of 100).
const VALUE_BYTES: u32 = 100;
const YCSB_VALUE_BYTES: u32 = 1_000;

/// The protocol to speak.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    /// Quorate's HTTP JSON API.
    Http,
    /// RESP: Quorate's standalone port, Redis, or any compatible server.
    Resp,
    /// RESP with Redis Cluster slot routing.
    RespCluster,
    /// etcd's gRPC API, version 3.
    Etcd,
}

impl Protocol {
    /// Returns the display name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Resp => "resp",
            Self::RespCluster => "resp-cluster",
            Self::Etcd => "etcd",
        }
    }
}

/// The read consistency level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Consistency {
    Linearizable,
    Lease,
    Local,
}

impl Consistency {
    /// Returns Quorate's name for the level.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Lease => "lease",
            Self::Local => "local",
        }
    }
}

/// Arguments of the `load` command.
#[derive(Debug, Clone, Args)]
pub(crate) struct LoadArguments {
    /// The protocol to speak.
    #[arg(value_enum)]
    pub(crate) protocol: Protocol,
    /// Server address. Repeat to spread connections over several servers [default: the protocol's local
    /// default port].
    #[arg(long = "endpoint", value_name = "HOST:PORT")]
    pub(crate) endpoints: Vec<Endpoint>,
    /// Read consistency level, if the server supports it.
    #[arg(long, value_enum)]
    pub(crate) consistency: Option<Consistency>,
    /// Follow each batch that writes with `WAIT 1 0`, so that Redis or Valkey acknowledges it only when one
    /// replica has received it.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Number of connections.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=CONNECTIONS_MAX))]
    pub(crate) connections: u64,
    /// Maximum requests in flight on each connection.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=PIPELINE_MAX))]
    pub(crate) pipeline: u64,
    /// Number of load threads. The load may share the machine with the server, so use more only if one is too
    /// slow.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=THREADS_MAX))]
    pub(crate) threads: u64,
    /// How long to measure.
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub(crate) duration: Duration,
    /// Warm-up time before measuring.
    #[arg(long, default_value = "2s", value_parser = duration)]
    pub(crate) warmup: Duration,
    /// Run an open loop at this many operations per second, regardless of replies. Latency is measured from
    /// each operation's scheduled time. The default is a closed loop.
    #[arg(long, value_name = "PER_SECOND", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) rate: Option<u64>,
    /// Run an open loop at each of these rates in sequence.
    #[arg(long, value_name = "PER_SECOND,…", value_delimiter = ',', conflicts_with = "rate")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) sweep: Vec<u64>,
    /// Fraction of reads, from 0.0 (writes only) to 1.0 (reads only). Keys are written first.
    #[arg(long, default_value_t = 0.0, value_parser = ratio)]
    pub(crate) read_ratio: f64,
    /// Use a YCSB workload's operation mix, key distribution and 1,000-byte values.
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "read_ratio")]
    pub(crate) ycsb: Option<Ycsb>,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Key distribution [default: uniform, or that of the YCSB workload].
    #[arg(long, value_enum)]
    pub(crate) distribution: Option<Distribution>,
    /// Skew of the distributions that are not uniform, between 0 and 1.
    #[arg(long, default_value_t = 0.99, value_parser = skew)]
    pub(crate) zipf_theta: f64,
    /// Key size in bytes.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) key_size: u16,
    /// Value size in bytes [default: 100, or 1000 with --ycsb].
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=64 << 20))]
    pub(crate) value_size: Option<u32>,
    /// Sampling interval of the time series.
    #[arg(long, default_value = "1s", value_parser = duration)]
    pub(crate) interval: Duration,
    /// Read existing keys without writing them first.
    #[arg(long)]
    pub(crate) no_fill: bool,
    /// Process id of a local server. The report then includes the servers' CPU cost per operation. Can be
    /// repeated.
    #[arg(long = "server-pid", value_name = "PID")]
    pub(crate) server_pids: Vec<u32>,
    /// Random seed for keys, operations and values.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Write all results as JSON to this file, or with `-` to stdout instead of the table.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write an HTML report with tables and plots to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}

impl LoadArguments {
    /// Returns the operation mix.
    pub(crate) fn mix(&self) -> Mix {
        self.ycsb.map_or_else(|| Mix::of_reads(self.read_ratio), Ycsb::mix)
    }

    /// How keys are chosen.
    pub(crate) fn distribution(&self) -> Distribution {
        self.distribution.or(self.ycsb.map(Ycsb::distribution)).unwrap_or(Distribution::Uniform)
    }

    /// Bytes of a value.
    pub(crate) fn value_bytes(&self) -> u32 {
        let default = if self.ycsb.is_some() { YCSB_VALUE_BYTES } else { VALUE_BYTES };
        self.value_size.unwrap_or(default)
    }

    /// Rejects invalid combinations of arguments.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            !self.duration.is_zero() && !self.interval.is_zero(),
            "--duration and --interval must be at least 1ms"
        );
        ensure!(self.threads <= self.connections, "--threads must not exceed --connections");
        ensure!(!self.wait || self.protocol == Protocol::Resp, "--wait needs the protocol resp");
        let slow = |rate: &u64| *rate < self.threads;
        ensure!(!self.rates().iter().flatten().any(slow), "the rate must be at least the number of threads");
        Ok(())
    }

    /// Returns the rate of each run. `None` means a closed loop.
    pub(crate) fn rates(&self) -> Vec<Option<u64>> {
        if self.sweep.is_empty() { vec![self.rate] } else { self.sweep.iter().copied().map(Some).collect() }
    }
}

/// Parses a duration such as `500ms`. Like the other numeric arguments, it may start with a plus sign.
pub(crate) fn duration(text: &str) -> Result<Duration, ParseError> {
    strict_duration(text.strip_prefix('+').unwrap_or(text))
}

pub(crate) fn ratio(text: &str) -> Result<f64, &'static str> {
    let ratio: f64 = text.parse().map_err(|_| "expected a number, such as 0.5")?;
    if (0.0..=1.0).contains(&ratio) { Ok(ratio) } else { Err("the ratio must be from 0.0 to 1.0") }
}

pub(crate) fn skew(text: &str) -> Result<f64, &'static str> {
    let skew: f64 = text.parse().map_err(|_| "expected a number, such as 0.99")?;
    if skew > 0.0 && skew < 1.0 { Ok(skew) } else { Err("the skew must be greater than 0 and less than 1") }
}

/// Parses a command line.
#[cfg(test)]
pub(crate) fn parsed(line: &str) -> Result<LoadArguments, clap::Error> {
    use clap::Parser;

    #[derive(Parser)]
    #[command(args_override_self = true)]
    struct Line {
        #[command(flatten)]
        load: LoadArguments,
    }
    Line::try_parse_from(std::iter::once("load").chain(line.split(' '))).map(|line| line.load)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_ratios_and_skews() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert!(duration("10").is_err() && duration("-1s").is_err());
        assert!(ratio("0.5").is_ok() && ratio("1.1").is_err() && ratio("NaN").is_err());
        assert!(skew("0.5").is_ok() && skew("1").is_err() && skew("0").is_err() && skew("NaN").is_err());
    }

    #[test]
    fn preset_sets_distribution_and_value_size_unless_overridden() {
        let preset = parsed("http --ycsb d").unwrap();
        assert_eq!((preset.distribution(), preset.value_bytes()), (Distribution::Latest, 1000));
        let overridden = parsed("http --ycsb A --distribution uniform --value-size 10").unwrap();
        assert_eq!((overridden.distribution(), overridden.value_bytes()), (Distribution::Uniform, 10));
        let plain = parsed("resp --read-ratio 0.5").unwrap();
        assert_eq!((plain.distribution(), plain.value_bytes()), (Distribution::Uniform, 100));
        assert!(parsed("http --ycsb a --read-ratio 0.5").is_err());
    }

    #[test]
    fn a_sweep_is_a_run_for_each_rate() {
        assert_eq!(parsed("http --sweep 10,20").unwrap().rates(), [Some(10), Some(20)]);
        assert_eq!(parsed("http --rate 10").unwrap().rates(), [Some(10)]);
        assert_eq!(parsed("http").unwrap().rates(), [None]);
        assert!(parsed("http --sweep 0").is_err() && parsed("http --sweep 1 --rate 1").is_err());
    }

    #[test]
    fn invalid_combinations_are_rejected() {
        assert!(parsed("http").unwrap().check().is_ok());
        for line in ["http --threads 2 --connections 1", "http --duration 0s", "http --threads 2 --rate 1"] {
            assert!(parsed(line).unwrap().check().is_err(), "{line}");
        }
        assert!(parsed("resp --wait").unwrap().check().is_ok());
        assert!(parsed("http --wait").unwrap().check().is_err());
    }
}
