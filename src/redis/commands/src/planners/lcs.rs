//! `LCS`: the longest common subsequence of two values. The algorithm fills a table with the lengths of the
//! longest common subsequences of all their prefixes (Wagner and Fischer, 1974).

use bytes::Bytes;
use quorate_state::map::ValuePart;

use super::args::{PlanResult, at_least, integer, is_collection, is_keyword, key, syntax_error};
use super::spec::{DataCommand, KeyPositions, READ, Spec};
use crate::limits::LCS_CELLS_MAX;
use crate::plan::{Context, Plan, ReadReplyBuilder};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[Spec::new("string", "lcs", -3, READ, KeyPositions::TWO)
    .docs(
        "7.0.0",
        "O(N*M) for values of N and M bytes",
        "Find the longest common subsequence of two strings.",
    )
    .differs("The product of the two lengths in bytes, each plus 1, is limited to 4 Mi (4,194,304).")
    .planned_by(lcs)];

/// The options of `LCS`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct LcsOptions {
    /// `LEN`: reply with the length only.
    len: bool,
    /// `IDX`: reply with the positions of the matches, and the length.
    idx: bool,
    match_len_min: usize,
    /// `WITHMATCHLEN`: add the length of each match to its positions.
    with_len: bool,
}

fn lcs(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([a, b], rest) = at_least(args)?;
    // Redis checks the types of the keys before the options.
    let options = LcsOptions::parse(rest);
    let keys = [key(context, a)?, key(context, b)?].into_iter().collect();
    let builder = ReadReplyBuilder::new(move |_, found| {
        if found.iter().filter_map(|found| found.entry.as_ref()).any(is_collection) {
            return Value::err("The specified keys must contain string values");
        }
        let mut values =
            found.iter_mut().map(|found| found.entry.take().map(|entry| entry.value).unwrap_or_default());
        let a = values.next().unwrap_or_default();
        let b = values.next().unwrap_or_default();
        options.map_or_else(|error| error, |options| to_value(&a, &b, options))
    });
    Ok(Plan::read(keys, ValuePart::Full, builder))
}

impl LcsOptions {
    fn parse(mut rest: &[Bytes]) -> Result<Self, Value> {
        let mut options = Self::default();
        while let [arg, after @ ..] = rest {
            rest = after;
            match (arg, after) {
                (arg, _) if is_keyword(arg, "idx") => options.idx = true,
                (arg, _) if is_keyword(arg, "len") => options.len = true,
                (arg, _) if is_keyword(arg, "withmatchlen") => options.with_len = true,
                (arg, [min, after @ ..]) if is_keyword(arg, "minmatchlen") => {
                    options.match_len_min = usize::try_from(integer(min)?).unwrap_or(0);
                    rest = after;
                }
                _ => return Err(syntax_error()),
            }
        }
        if options.len && options.idx {
            return Err(Value::err("If you want both the length and indexes, please just use IDX."));
        }
        Ok(options)
    }
}

fn to_value(a: &[u8], b: &[u8], options: LcsOptions) -> Value {
    let Some(table) = LcsTable::of(a, b) else {
        return Value::err(format_args!(
            "Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len: the product of the \
             lengths, each plus 1, has a fixed limit of {LCS_CELLS_MAX}; compare shorter strings"
        ));
    };
    let len = Value::count(table.at(a.len(), b.len()));
    if options.len {
        return len;
    }
    let runs = table.runs();
    if options.idx {
        let long = runs.iter().filter(|run| run.len >= options.match_len_min);
        let matches = long.map(|run| run.to_value(options.with_len)).collect();
        return Value::Map(vec![(Value::text("matches"), Value::Array(matches)), (Value::text("len"), len)]);
    }
    Value::Bulk(runs.iter().rev().flat_map(|run| &a[run.a..run.a + run.len]).copied().collect())
}

/// The lengths of the longest common subsequences of all prefixes of two values.
struct LcsTable<'a> {
    a: &'a [u8],
    b: &'a [u8],
    /// The length for the first `i` bytes of `a` and `j` bytes of `b`, in row `i` and column `j`, row by
    /// row.
    lens: Vec<u32>,
}

/// A run of the subsequence that is contiguous in both values. `a` and `b` are the offsets at which it
/// starts.
struct LcsMatch {
    a: usize,
    b: usize,
    len: usize,
}

impl<'a> LcsTable<'a> {
    /// Fills the table for two values. Returns `None` if it would be too large.
    fn of(a: &'a [u8], b: &'a [u8]) -> Option<Self> {
        let cells = (a.len() + 1).checked_mul(b.len() + 1).filter(|cells| *cells <= LCS_CELLS_MAX)?;
        let mut table = Self { a, b, lens: vec![0; cells] };
        for i in 1..=a.len() {
            for j in 1..=b.len() {
                let len = if a[i - 1] == b[j - 1] {
                    table.at(i - 1, j - 1) + 1
                } else {
                    table.at(i - 1, j).max(table.at(i, j - 1))
                };
                // A length is less than the number of cells, which is far below the limit of 32 bits.
                table.lens[i * (b.len() + 1) + j] = len as u32;
            }
        }
        Some(table)
    }

    fn at(&self, i: usize, j: usize) -> usize {
        self.lens[i * (self.b.len() + 1) + j] as usize
    }

    /// Returns the contiguous matches, last to first, of the longest subsequence that Redis picks.
    fn runs(&self) -> Vec<LcsMatch> {
        let mut i = self.a.len();
        let mut j = self.b.len();
        let mut runs: Vec<LcsMatch> = Vec::new();
        while i > 0 && j > 0 {
            if self.a[i - 1] != self.b[j - 1] {
                (i, j) = if self.at(i - 1, j) > self.at(i, j - 1) { (i - 1, j) } else { (i, j - 1) };
                continue;
            }
            match runs.last_mut() {
                Some(run) if (run.a, run.b) == (i, j) => {
                    *run = LcsMatch { a: i - 1, b: j - 1, len: run.len + 1 };
                }
                _ => runs.push(LcsMatch { a: i - 1, b: j - 1, len: 1 }),
            }
            i -= 1;
            j -= 1;
        }
        runs
    }
}

impl LcsMatch {
    fn to_value(&self, with_len: bool) -> Value {
        let range = |from: usize| Value::Array(vec![Value::count(from), Value::count(from + self.len - 1)]);
        let mut to_value = vec![range(self.a), range(self.b)];
        if with_len {
            to_value.push(Value::count(self.len));
        }
        Value::Array(to_value)
    }
}
