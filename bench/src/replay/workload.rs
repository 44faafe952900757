//! The requests of a replay. The same arguments always produce the same requests.

use std::path::Path;

use anyhow::{Context, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::ReplayArguments;
use crate::load::zipf::Zipf;
use crate::test_data::mix;

/// The keys that are never read are numbered from here, above all keys of a trace or a distribution.
const FIRST_UNREAD_KEY: u64 = 1 << 32;

/// A key and the size of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) key: u64,
    pub(super) value_bytes: u32,
}

impl Item {
    /// Returns the name of the key on the server, which has 16 bytes.
    pub(super) fn name(self) -> String {
        format!("key:{:012}", self.key)
    }
}

/// One step of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    /// The client reads the item, and writes it if it is missing.
    Read(Item),
    /// The client writes an item that it never reads.
    Write(Item),
}

/// Returns all requests, including those of the warm-up.
pub(super) fn requests(arguments: &ReplayArguments) -> anyhow::Result<Vec<Request>> {
    let mut random = SmallRng::seed_from_u64(arguments.seed);
    let mut keys = match &arguments.trace {
        Some(path) => read_trace(path)?.into_iter(),
        None => sample_keys(arguments, &mut random).into_iter(),
    };

    let mut requests = Vec::new();
    for index in 0..arguments.requests as u64 {
        if random.random_bool(arguments.unread_ratio) {
            let key = FIRST_UNREAD_KEY + index;
            requests.push(Request::Write(Item { key, value_bytes: arguments.large_size }));
        } else {
            let Some(key) = keys.next() else { break };
            requests.push(Request::Read(Item { key, value_bytes: value_bytes(key, arguments) }));
        }
    }
    Ok(requests)
}

fn read_trace(path: &Path) -> anyhow::Result<Vec<u64>> {
    let bytes = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    let (keys, rest) = bytes.as_chunks();
    ensure!(
        rest.is_empty() && !bytes.starts_with(b"\xfd7zXZ\0"),
        "{} is not a sequence of 32-bit keys; decompress it if it is compressed",
        path.display()
    );
    Ok(keys.iter().map(|&key| u32::from_be_bytes(key).into()).collect())
}

fn sample_keys(arguments: &ReplayArguments, random: &mut SmallRng) -> Vec<u64> {
    let keys = u64::from(arguments.keys);
    let zipf = arguments.zipf_theta.map(|theta| Zipf::new(keys, theta));
    let sample = || match zipf {
        Some(zipf) => zipf.sample(random),
        None => random.random_range(0..keys),
    };
    std::iter::repeat_with(sample).take(arguments.requests).collect()
}

/// Returns the size of a key's value. A hash of the key decides, so that size is independent of popularity.
fn value_bytes(key: u64, arguments: &ReplayArguments) -> u32 {
    let is_large = (mix(key) as f64) < arguments.large_ratio * u64::MAX as f64;
    if is_large { arguments.large_size } else { arguments.value_size }
}
