//! The `store memory` benchmark: overhead per key beyond its key and value, by resident set size and by the
//! map's own accounting.
//!
//! Each measurement runs in its own process. It first fills a map. Then, in the *churn*, every key is
//! overwritten twice, in different orders and with different lengths, to expose allocator fragmentation.

use clap::{Args, ValueEnum};
use quorate_state::command::Expiry;
use quorate_state::map::TtlMap;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::os_helpers::{in_child, settled_bytes};
use super::result_table::Table;
use super::test_data::{FILL_BATCH, KEY_BYTES, apply, mix, packed, set, shuffled};

/// How many times the churn overwrites every key.
const CHURN_ROUNDS: u64 = 2;
/// TTLs range from this many ms to twice as many, so that no key expires.
const TTL_MS: u64 = 3_600_000;

/// Arguments of `store memory`.
#[derive(Debug, Args)]
pub(crate) struct MemoryArguments {
    /// Numbers of keys, each filled in its own process.
    #[arg(long, value_delimiter = ',', default_value = "1000000,5000000")]
    keys: Vec<u64>,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Also measure with TTLs on half of the keys and on all of them.
    #[arg(long)]
    ttl: bool,
}

/// Which keys have an expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Deadlines {
    /// No key.
    None,
    /// Every other key.
    Half,
    /// All keys.
    All,
}

impl Deadlines {
    fn expiry(self, n: u64) -> Expiry {
        let has = self == Self::All || self == Self::Half && n.is_multiple_of(2);
        if has { Expiry::AfterMs(TTL_MS + mix(n) % TTL_MS) } else { Expiry::Never }
    }

    fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Half => "half",
            Self::All => "all",
        }
    }
}

/// Arguments of `store memory-one`, which makes one measurement.
#[derive(Debug, Clone, Args)]
pub(crate) struct OneArguments {
    #[arg(long)]
    pub(crate) keys: u64,
    #[arg(long)]
    pub(crate) value_bytes: usize,
    #[arg(long)]
    pub(crate) deadlines: Deadlines,
}

/// Memory usage at one moment.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct MemoryUsage {
    /// Bytes of the users' keys and values.
    user: u64,
    /// Resident bytes, minus those before the fill.
    resident: u64,
    /// Bytes by the map's accounting.
    accounted: u64,
}

impl MemoryUsage {
    /// Returns the overhead per key in bytes: resident, and accounted.
    fn overhead(&self, keys: u64) -> (f64, f64) {
        let above = |bytes: u64| (bytes as f64 - self.user as f64) / keys as f64;
        (above(self.resident), above(self.accounted))
    }

    /// Returns by how many percent the accounting exceeds the resident size.
    fn difference(&self) -> f64 {
        (self.accounted as f64 / self.resident as f64 - 1.0) * 100.0
    }
}

/// One measurement: after the fill, and after the churn.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Measurement {
    filled: MemoryUsage,
    churned: MemoryUsage,
}

/// Makes each measurement in a child process, and returns the table of results.
pub(crate) fn run(arguments: &MemoryArguments) -> anyhow::Result<Vec<Table>> {
    let columns = [
        "keys",
        "deadlines",
        "when",
        "rss_above",
        "accounted_above",
        "difference_%",
        "rss_mib",
        "per_deadline",
    ];
    let title =
        format!("bytes for each key above {KEY_BYTES} B of key and {} B of value", arguments.value_bytes);
    let mut table = Table::new(title, columns);
    let kinds: &[Deadlines] =
        if arguments.ttl { &[Deadlines::None, Deadlines::Half, Deadlines::All] } else { &[Deadlines::None] };
    for &keys in &arguments.keys {
        let mut without = None;
        for &deadlines in kinds {
            let one: Measurement = in_child(&child_arguments(keys, arguments.value_bytes, deadlines))?;
            let bare = *without.get_or_insert(one);
            rows(&mut table, keys, deadlines, &one, &bare);
        }
    }
    Ok(vec![table])
}

fn child_arguments(keys: u64, value_bytes: usize, deadlines: Deadlines) -> Vec<String> {
    let keys = keys.to_string();
    let value_bytes = value_bytes.to_string();
    let args = [
        "store",
        "memory-one",
        "--keys",
        &keys,
        "--value-bytes",
        &value_bytes,
        "--deadlines",
        deadlines.name(),
    ];
    args.map(str::to_owned).to_vec()
}

/// Adds two rows: the usage after the fill and after the churn. The cost of an expiry time is the
/// difference from `bare`, a measurement in which no key has an expiry time.
fn rows(table: &mut Table, keys: u64, deadlines: Deadlines, one: &Measurement, bare: &Measurement) {
    for (when, usage, bare) in [("filled", one.filled, bare.filled), ("churned", one.churned, bare.churned)] {
        let (resident, accounted) = usage.overhead(keys);
        let more = usage.resident as f64 - bare.resident as f64;
        let per_deadline = match deadlines {
            Deadlines::None => Value::from(""),
            Deadlines::Half => json!(more / (keys / 2) as f64),
            Deadlines::All => json!(more / keys as f64),
        };
        let mib = super::size::mib(usage.resident);
        let cells = [json!(resident), json!(accounted), json!(usage.difference()), json!(mib), per_deadline];
        let head = [json!(keys), json!(deadlines), json!(when)];
        table.row(head.into_iter().chain(cells).collect());
    }
}

/// Runs one measurement in this process and prints it as JSON.
pub(crate) fn run_one(arguments: &OneArguments) -> anyhow::Result<()> {
    let measured = measure(arguments, settled_bytes)?;
    super::result_table::print_json(&measured)
}

/// Fills and churns a map, using `resident` to measure the process's memory.
pub(crate) fn measure(
    arguments: &OneArguments,
    resident: impl Fn() -> anyhow::Result<u64>,
) -> anyhow::Result<Measurement> {
    let &OneArguments { keys, value_bytes, deadlines } = arguments;
    let empty = resident()?;
    let mut map = TtlMap::owning_all();
    let usage = |map: &TtlMap, values: u64| {
        let user = keys * KEY_BYTES as u64 + values;
        anyhow::Ok(MemoryUsage {
            user,
            resident: resident()?.saturating_sub(empty),
            accounted: map.stats().bytes,
        })
    };
    let commands = shuffled(keys, 0).map(|n| set(n, value_bytes, deadlines.expiry(n)));
    apply(&mut map, packed(commands, FILL_BATCH, 1))?;
    let filled = usage(&map, keys * value_bytes as u64)?;
    for round in 1..=CHURN_ROUNDS {
        let commands =
            shuffled(keys, round).map(|n| set(n, churned_len(n, round, value_bytes), deadlines.expiry(n)));
        apply(&mut map, packed(commands, FILL_BATCH, 1))?;
    }
    let values = (0..keys).map(|n| churned_len(n, CHURN_ROUNDS, value_bytes) as u64).sum();
    Ok(Measurement { filled, churned: usage(&map, values)? })
}

/// Returns a pseudo-random value length between 0.5 and 1.5 times `value_bytes`, for key `n` in one pass of
/// the churn.
fn churned_len(n: u64, round: u64, value_bytes: usize) -> usize {
    let spread = value_bytes as u64 + 1;
    value_bytes / 2 + (mix(n ^ mix(round)) % spread) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overhead_is_what_is_above_key_and_value() {
        let usage = MemoryUsage { user: 1160, resident: 2160, accounted: 2060 };
        assert_eq!(usage.overhead(10), (100.0, 90.0));
        assert!((usage.difference() + 4.63).abs() < 0.01);
    }

    #[test]
    fn churned_lengths_average_the_value_size() {
        let lens: Vec<usize> = (0..1000).map(|n| churned_len(n, 1, 100)).collect();
        assert!(lens.iter().all(|len| (50..=150).contains(len)));
        let mean = lens.iter().sum::<usize>() / lens.len();
        assert!((95..=105).contains(&mean), "{mean}");
    }

    #[test]
    fn user_bytes_are_those_in_the_map() {
        let arguments = OneArguments { keys: 1000, value_bytes: 100, deadlines: Deadlines::Half };
        let one = measure(&arguments, || Ok(0)).unwrap();

        // Each of the 1,000 keys has 16 bytes, and its value has 100.
        assert_eq!(one.filled.user, 116_000);
        assert!(one.filled.accounted > one.filled.user && one.churned.accounted > one.churned.user);
        let none = OneArguments { deadlines: Deadlines::None, ..arguments };
        assert!(measure(&none, || Ok(0)).unwrap().filled.accounted < one.filled.accounted);
    }

    /// The expiry times add 5,000 resident bytes, which are divided among half of the 100 keys, or among
    /// all.
    #[test]
    fn a_deadline_costs_the_difference() {
        let at = |resident| MemoryUsage { user: 0, resident, accounted: 1 };
        let one = |resident| Measurement { filled: at(resident), churned: at(resident) };
        let mut table = Table::new("", ["k", "d", "w", "r", "a", "diff", "m", "per"]);
        rows(&mut table, 100, Deadlines::Half, &one(6000), &one(1000));
        rows(&mut table, 100, Deadlines::All, &one(6000), &one(1000));
        assert_eq!((table.cell(0, "per"), table.cell(2, "per")), (&json!(100.0), &json!(50.0)));
    }
}
