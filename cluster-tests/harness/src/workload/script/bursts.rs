//! The burst workload: all clients write at once and then pause, so that queues fill from empty and batches
//! mix huge and small values.

use std::time::Duration;

use quorate_checker::history::Input;

use super::{Script, Step};
use crate::workload::kind::Kind;
use crate::workload::random::Sampler;

/// The number of keys in use at a time.
const KEYS: u64 = 12;
/// From one burst to the next.
const PERIOD: Duration = Duration::from_millis(1500);
/// How long a burst lasts.
const BURST: Duration = Duration::from_millis(500);
/// Maximum wait per step, since the client may have other workloads to run.
const WAIT_MAX: Duration = Duration::from_millis(5);
/// Smallest huge value, bytes.
const HUGE_BYTES_MIN: usize = 16 << 10;
/// The maximum size of a huge value, in bytes. It is below a node's default value size limit.
const HUGE_BYTES_MAX: usize = 768 << 10;

/// The burst script.
#[derive(Debug)]
pub(super) struct Bursts;

impl Script for Bursts {
    fn next(&mut self, sampler: &mut Sampler) -> Step {
        let period = PERIOD.as_nanos() as u64;
        let at = Duration::from_nanos(sampler.now_ns % period);
        if at >= BURST {
            return Step::Wait(WAIT_MAX.min(PERIOD - at));
        }
        let key = sampler.key(Kind::Bursts, KEYS);
        let input = match sampler.below(100) {
            0..5 => {
                let bytes = sampler.log_between(HUGE_BYTES_MIN as u64, HUGE_BYTES_MAX as u64);
                Input::Set { value: sampler.huge(bytes as usize), ttl_ms: None }
            }
            5..8 => Input::Delete,
            8..70 => Input::Set { value: sampler.value(), ttl_ms: None },
            _ => Input::Get(sampler.consistency()),
        };
        Step::One(key, input)
    }
}
