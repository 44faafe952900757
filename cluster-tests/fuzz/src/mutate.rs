//! The default fuzzing engine: builds inputs from the seed corpus, protocol fragments and commands, then
//! mutates them.
//!
//! An input depends only on its number, so it can be replayed.

use quorate_test_resp::push_command;

use crate::seeds::{ARGUMENTS, PIECES, PIPELINES};

/// Maximum number of arguments beyond those that a command requires.
const EXTRA_MAX: usize = 5;
/// Maximum number of parts of a `pipeline` input, and of the arguments of one such part. A `connection`
/// input has fewer than twice as many commands.
const PARTS_MAX: usize = 6;
/// Maximum number of mutations per input.
const MUTATIONS_MAX: usize = 4;
/// Maximum length of a generated argument, in bytes.
const LONG_MAX: usize = 3000;
/// Maximum length of a slice of a recorded pipeline, in bytes.
const PART_BYTES_MAX: usize = 120;

/// A seeded input generator (SplitMix64: Steele, Lea and Flood, "Fast splittable pseudorandom number
/// generators", 2014).
#[derive(Debug)]
pub struct Mutator(u64);

impl Mutator {
    /// Creates the generator for input `number`.
    pub fn of(number: u64) -> Self {
        Self(number.wrapping_mul(0xd1b5_4a32_d192_ed03))
    }

    /// Generates a pipeline that may be malformed.
    pub fn pipeline(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..=self.below(PARTS_MAX) {
            match self.below(4) {
                0 => bytes.extend(self.pipeline_slice()),
                1 => bytes.extend(self.pick(PIECES)),
                2 => push_command(&self.arguments(), &mut bytes),
                _ => bytes.extend(self.arguments().join(&b' ').into_iter().chain(*b"\r\n")),
            }
        }
        if self.below(3) > 0 {
            self.mutate(&mut bytes);
        }
        bytes
    }

    /// Generates commands with arbitrary arguments, and occasionally mutates their bytes.
    pub fn connection(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..=2 * self.below(PARTS_MAX) {
            push_command(&self.command(), &mut bytes);
        }
        if self.below(8) == 0 {
            self.mutate(&mut bytes);
        }
        bytes
    }

    /// Generates a data command with roughly the right number of arguments.
    fn command(&mut self) -> Vec<Vec<u8>> {
        let count = quorate_commands::planners::commands().count();
        let at = self.below(count);
        let spec = quorate_commands::planners::commands().nth(at).map(|command| command.spec);
        let Some(spec) = spec else { return Vec::new() };

        // As in Redis, the arity includes the command name, and a negative arity is a minimum.
        let needed = spec.arity.unsigned_abs() as usize - 1;
        let takes_more = spec.arity < 0 && self.below(2) == 0;
        let extra = if takes_more { self.below(EXTRA_MAX + 1) } else { usize::from(self.below(16) == 0) };
        let mut args = vec![spec.name.as_bytes().to_vec()];
        args.extend((0..needed + extra).map(|_| self.argument()));

        // Random arguments almost never form a valid list of the form `KEYWORD count element…`, so most of
        // the time one is built for the commands that need it.
        if let Some((before, keyword)) = counted_list(spec.name)
            && self.below(4) > 0
        {
            let count = 1 + self.below(3);
            args.truncate(1 + before);
            args.extend([keyword.into(), count.to_string().into_bytes()]);
            let values = if spec.name == "hsetex" { 2 * count } else { count };
            for _ in 0..values {
                args.push(if keyword == "IDS" {
                    format!("{}-0", self.below(4)).into()
                } else {
                    self.argument()
                });
            }
        }

        // Random arguments also rarely form a duration with its keyword, or a nested command.
        if let Some((before, tail)) = required_tail(spec.name)
            && self.below(4) > 0
        {
            args.truncate(1 + before);
            args.extend(tail.split(' ').map(Vec::from));
        }

        // Usually give the command the key that is reserved for its data type. Otherwise most commands
        // would fail with `WRONGTYPE`.
        let own_key = match spec.group {
            "hash" | "list" | "set" | "sorted-set" | "stream" => Some(spec.group.as_bytes().to_vec()),
            _ => None,
        };
        if let (Some(key), Some(first)) = (own_key, args.get_mut(1))
            && self.below(8) > 0
        {
            *first = key;
        }

        args
    }

    fn argument(&mut self) -> Vec<u8> {
        match self.below(16) {
            0 => vec![self.next() as u8; self.below(LONG_MAX)],
            1 => self.next().to_string().into_bytes(),
            2 => (self.next() as i64 >> self.below(63)).to_string().into_bytes(),
            3 => f64::from_bits(self.next()).to_string().into_bytes(),
            4 => (0..self.below(12)).map(|_| self.next() as u8).collect(),
            _ => self.pick(ARGUMENTS).to_vec(),
        }
    }

    fn arguments(&mut self) -> Vec<Vec<u8>> {
        (0..=self.below(PARTS_MAX)).map(|_| self.pick(ARGUMENTS).to_vec()).collect()
    }

    fn pipeline_slice(&mut self) -> &'static [u8] {
        let pipeline = self.pick(PIPELINES);
        let from = if self.below(2) == 0 { 0 } else { self.below(pipeline.len()) };
        let len = self.below(PART_BYTES_MAX).min(pipeline.len() - from);
        &pipeline[from..from + len]
    }

    fn mutate(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..=self.below(MUTATIONS_MAX) {
            let at = self.below(bytes.len() + 1);
            let to = (at + self.below(8)).min(bytes.len());
            match self.below(6) {
                0 => drop(bytes.drain(at..to)),
                1 => bytes.truncate(at),
                2 => bytes.extend_from_within(at..to),
                3 => drop(bytes.splice(at..at, self.pick(PIECES).iter().copied())),
                4 => drop(bytes.splice(at..to, [self.next() as u8])),
                _ => {
                    if let Some(byte) = bytes[at..to].first_mut() {
                        *byte ^= 1 << self.below(8);
                    }
                }
            }
        }
    }

    fn pick(&mut self, list: &'static [&'static [u8]]) -> &'static [u8] {
        list[self.below(list.len())]
    }

    /// Returns a random number in `0..end`, or 0 if `end` is 0.
    fn below(&mut self, end: usize) -> usize {
        ((u128::from(self.next()) * end as u128) >> u64::BITS) as usize
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

/// Checks `count` inputs (or `QUORATE_FUZZ_INPUTS`, if set), starting at `QUORATE_FUZZ_FIRST`.
///
/// # Panics
/// If a check panics. The message includes the number of the input.
#[cfg(test)]
pub(crate) fn run(count: u64, input: impl Fn(&mut Mutator) -> Vec<u8>, check: impl Fn(&[u8])) {
    let set = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = set("QUORATE_FUZZ_FIRST").unwrap_or(0);
    for number in first..first + set("QUORATE_FUZZ_INPUTS").unwrap_or(count) {
        let bytes = input(&mut Mutator::of(number));
        let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| check(&bytes)));
        assert!(checked.is_ok(), "QUORATE_FUZZ_FIRST={number} is the input {}", bytes.escape_ascii());
    }
}

/// Returns the number of arguments before a command's `KEYWORD count element…` list, and the keyword.
fn counted_list(command: &str) -> Option<(usize, &'static str)> {
    match command {
        "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" => Some((2, "FIELDS")),
        "httl" | "hpttl" | "hexpiretime" | "hpexpiretime" | "hpersist" | "hgetdel" | "hgetex" | "hsetex" => {
            Some((1, "FIELDS"))
        }
        "xdelex" => Some((1, "IDS")),
        "xackdel" => Some((2, "IDS")),
        _ => None,
    }
}

/// Returns valid last arguments for a command that needs special ones, and the number of arguments before
/// them.
fn required_tail(command: &str) -> Option<(usize, &'static str)> {
    match command {
        "cache.absent" => Some((1, "PX 1000")),
        "cache.once" => Some((1, "RPUSH list element")),
        "cache.release" => Some((1, "1")),
        "cache.renew" => Some((1, "1 1000")),
        "geoadd" => Some((1, "10 20 member")),
        "lock.acquire" => Some((2, "1000")),
        "xadd" => Some((1, "* field value")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_is_determined_by_its_number() {
        for number in [0, 1, 77] {
            assert_eq!(Mutator::of(number).pipeline(), Mutator::of(number).pipeline());
            assert_ne!(Mutator::of(number).connection(), Mutator::of(number + 1).connection());
        }
    }
}
