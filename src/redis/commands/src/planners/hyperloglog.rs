//! `PFADD`, `PFCOUNT` and `PFMERGE`: HyperLogLog cardinality estimation in at most 12 KiB per key.
//!
//! The estimator is algorithm 6 of O. Ertl, "New cardinality estimation algorithms for HyperLogLog sketches"
//! (2017).

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, PfAdd, PfCount, PfMerge, Rejection, Reply};
use quorate_state::hyperloglog::{RANK_BITS, REGISTERS, RankCounts, Registers, rank_counts};
use quorate_state::map::{Entry, ValuePart};

use super::args::{PlanResult, at_least, fallback_reply, is_collection, key, keys, rejected, write_one};
use super::spec::{DataCommand, GROW, GROW_FAST, KeyPositions, Property, READ, Spec};
use crate::plan::{Context, Plan, ReadReplyBuilder, ReadResult};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("hyperloglog", "pfadd", -2, GROW_FAST, KeyPositions::ONE)
        .docs("2.8.9", "O(1) for each element", "Add elements to a HyperLogLog.")
        .planned_by(pfadd),
    Spec::new("hyperloglog", "pfcount", -2, READ, KeyPositions::ALL)
        .docs("2.8.9", "O(N) for N keys", "Estimate the number of distinct elements in HyperLogLogs.")
        .differs("Does not cache the count in the value, so read-only scripts may call it.")
        .with(&[Property::RangeRead, Property::CountsRanks])
        .planned_by(pfcount),
    Spec::new("hyperloglog", "pfmerge", -2, GROW, KeyPositions::ALL)
        .docs("2.8.9", "O(N) for N keys", "Merge HyperLogLogs into one.")
        .planned_by(pfmerge),
];

/// Estimates the number of distinct elements. Each register has the highest rank that it has seen: the
/// position of the first set bit among `RANK_BITS` bits of an element's hash.
fn estimate(rank_counts: &RankCounts) -> u64 {
    // The number of registers with each rank, from 0 (empty) to `RANK_BITS + 1` (saturated).
    let mut counts = [0.0; RANK_BITS as usize + 2];
    for (rank, &count) in rank_counts.iter().enumerate() {
        counts[rank.min(RANK_BITS as usize + 1)] += f64::from(count);
    }
    let all = REGISTERS as f64;
    let mut sum = all * tau(1.0 - counts[RANK_BITS as usize + 1] / all);
    for count in counts[1..=RANK_BITS as usize].iter().rev() {
        sum = (sum + count) / 2.0;
    }
    sum += all * sigma(counts[0] / all);
    (all * all / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
}

/// The correction term for saturated registers.
fn tau(mut fraction: f64) -> f64 {
    let mut weight = 1.0;
    let mut sum = 1.0 - fraction;
    loop {
        let before = sum;
        fraction = fraction.sqrt();
        weight /= 2.0;
        sum -= (1.0 - fraction).powi(2) * weight;
        if fraction == 0.0 || sum == before {
            return if fraction == 0.0 { 0.0 } else { sum / 3.0 };
        }
    }
}

/// The correction term for empty registers.
fn sigma(mut fraction: f64) -> f64 {
    let mut weight = 1.0;
    let mut sum = fraction;
    while fraction < 1.0 {
        let before = sum;
        fraction *= fraction;
        sum += fraction * weight;
        weight *= 2.0;
        if sum == before {
            return sum;
        }
    }
    f64::INFINITY
}

fn pfadd(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name], elements) = at_least(args)?;
    let add = PfAdd::new(key(context, name)?, elements, context.value_bytes_max as u64);
    Ok(write_one(Command::PfAdd(add), |reply| match reply {
        Reply::Written(_) => Value::Int(1),
        // The state machine replies with a length if no register changed.
        Reply::Length(_) => Value::Int(0),
        reply => fallback_reply(reply),
    }))
}

fn pfcount(context: &Context, args: &[Bytes]) -> PlanResult {
    let builder = ReadReplyBuilder::new(|_, found| count_reply(count_union(found)));
    Ok(Plan::read(keys(context, args)?, ValuePart::Full, builder))
}

/// Counts the ranks in the union of the HyperLogLogs that were found.
fn count_union(found: &[ReadResult]) -> Result<RankCounts, Rejection> {
    if let [ReadResult { entry: Some(only), .. }] = found {
        return rank_counts(string_of(only)?);
    }

    let mut merged = Registers::empty();
    for entry in found.iter().filter_map(|found| found.entry.as_ref()) {
        merged.merge(&Registers::decode(string_of(entry)?)?);
    }
    Ok(merged.rank_counts())
}

fn string_of(entry: &Entry) -> Result<&[u8], Rejection> {
    if is_collection(entry) { Err(Rejection::WrongType) } else { Ok(&entry.value) }
}

/// Plans the `PFCOUNT` of one key as a command for the Raft log. Its reply has the form of a read's.
pub fn logged_count(key: Key) -> (Command, ReadReplyBuilder) {
    let builder =
        ReadReplyBuilder::new(|_, found| match found.first_mut().and_then(|found| found.entry.take()) {
            Some(entry) => count_reply(PfCount::decode_counts(entry.value)),
            None => Value::Int(0),
        });
    (Command::PfCount(PfCount { key }), builder)
}

fn count_reply(counts: Result<RankCounts, Rejection>) -> Value {
    counts.map_or_else(|rejection| rejected(&rejection), |counts| Value::count(estimate(&counts)))
}

fn pfmerge(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([target], sources) = at_least(args)?;
    let to = key(context, target)?;
    let from = sources.iter().map(|source| key(context, source)).collect::<Result<_, _>>()?;
    let len_max = context.value_bytes_max as u64;
    Ok(write_one(Command::PfMerge(PfMerge { to, from, len_max }), |reply| match reply {
        Reply::Written(_) => Value::OK,
        reply => fallback_reply(reply),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_are_accurate() {
        for count in [0, 1, 5, 100, 1_000, 100_000_u32] {
            let elements: Vec<Bytes> = (0..count).map(|element| element.to_string().into()).collect();
            let mut registers = Registers::empty();
            for hash in PfAdd::new(Key::new(0, b"k").unwrap(), &elements, 0).hashes {
                registers.add(hash);
            }
            let estimated = estimate(&registers.rank_counts());
            let error = (estimated as f64 - f64::from(count)).abs();

            // The standard error of Redis's HyperLogLog is 0.81%, so 3% leaves a wide margin.
            assert!(error <= f64::from(count) * 0.03, "{count}: {estimated}");
        }
    }
}
