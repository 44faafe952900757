//! Tests of the data commands against a real map.
//!
//! Recorded `redis-cli --no-raw` sessions with Redis 7.0.15 are replayed, and every reply must match.
//! Deliberate differences from Redis and the shape of plans have hand-written tests.

mod cli_format;
mod differences;
mod errors;
mod fake_server;
mod plans;
mod sort;
mod stream_times;
mod transcripts;

use quorate_primitives::time::UnixTime;

use crate::plan::Context;

/// The tests' wall clock. It is far from group time, so that confusing the two fails a test.
const WALL_MS: u64 = 1_800_000_000_000;
/// Group time when a test begins.
const TIME_MS: u64 = 5_000_000;

const CONTEXT: Context = Context {
    namespace: 0,
    databases: 16,
    value_bytes_max: 1 << 20,
    wall_ms: UnixTime::from_ms(WALL_MS),
    seed: 7,
    caller: 0,
};
