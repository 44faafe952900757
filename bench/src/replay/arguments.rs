//! Command-line arguments of `replay`.

use std::path::PathBuf;

use clap::{Args, value_parser};

use crate::driver::resp::ENDPOINT;
use crate::driver::target::Endpoint;
use crate::load::arguments::{ratio, skew};

/// The maximum number of requests in one batch. The server must be able to buffer all replies of a batch.
const PIPELINE_MAX: i64 = 256;
/// The maximum size of a value.
const VALUE_BYTES_MAX: i64 = 64 << 20;

/// Arguments of the `replay` command.
#[derive(Debug, Args)]
pub(crate) struct ReplayArguments {
    /// Server address: Quorate's standalone port, Valkey or Redis.
    #[arg(long, value_name = "HOST:PORT", default_value = ENDPOINT)]
    pub(super) endpoint: Endpoint,
    /// Database to select.
    #[arg(long)]
    pub(super) db: Option<u32>,
    /// Read the keys of this file in order, instead of sampling them. Each key is a big-endian 32-bit number.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["keys", "zipf_theta"])]
    pub(super) trace: Option<PathBuf>,
    /// Number of keys that are read.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..))]
    pub(super) keys: u32,
    /// Sample the keys from a Zipf distribution with this skew, between 0 and 1 [default: uniformly].
    #[arg(long, value_parser = skew)]
    pub(super) zipf_theta: Option<f64>,
    /// Seed of the requests. It does not change which keys are large.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Number of requests, including the warm-up. A shorter trace ends the run earlier.
    #[arg(long, default_value_t = 300_000)]
    pub(super) requests: usize,
    /// Number of requests at the start that are not counted.
    #[arg(long, default_value_t = 0)]
    pub(super) warmup: usize,
    /// Size of an ordinary value in bytes.
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u32).range(1..=VALUE_BYTES_MAX))]
    pub(super) value_size: u32,
    /// Size of a large value in bytes.
    #[arg(long, default_value_t = 50_000, value_parser = value_parser!(u32).range(1..=VALUE_BYTES_MAX))]
    pub(super) large_size: u32,
    /// Fraction of the keys whose value is large, from 0.0 to 1.0.
    #[arg(long, default_value_t = 0.0, value_parser = ratio)]
    pub(super) large_ratio: f64,
    /// Fraction of the requests that write a large value to a new key, which is never read.
    #[arg(long, default_value_t = 0.0, value_parser = ratio)]
    pub(super) unread_ratio: f64,
    /// TTL of every value in milliseconds [default: none].
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    pub(super) ttl_ms: Option<u64>,
    /// Maximum number of requests in one pipeline.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=PIPELINE_MAX))]
    pub(super) pipeline: u16,
    /// Maximum requests per second. Valkey's LRU measures time in seconds, so it does badly in a short run.
    #[arg(long, value_name = "PER_SECOND", value_parser = value_parser!(u32).range(1..))]
    pub(super) rate: Option<u32>,
}
