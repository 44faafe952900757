//! The values observed for one key, which let the search merge states that no client could distinguish.
//!
//! A value that is not a prefix of any observed value was never observed, and appends cannot change that. All
//! such values are equivalent until the key is overwritten. Without merging them, the search could try every
//! order of the appends with unknown outcome before a read rules them all out.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use crate::history::{Expect, Input, Operation, Outcome, Output};

/// The set of observed values.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observed {
    values: Arc<BTreeSet<String>>,
    /// Whether the history has increments, in which case any number may become any other.
    has_increments: bool,
}

impl Observed {
    pub(crate) fn in_operations(operations: &[&Operation]) -> Self {
        let happened = || operations.iter().filter(|op| op.outcome != Outcome::Fail);
        let values = happened().flat_map(|op| observed_values(op)).cloned().collect();
        Self {
            values: Arc::new(values),
            has_increments: happened().any(|op| matches!(op.input, Input::Incr { .. })),
        }
    }

    /// Whether any result can depend on this exact value.
    pub(crate) fn matters(&self, value: &str) -> bool {
        let from = (Bound::Included(value), Bound::Unbounded);
        let is_prefix = || self.values.range::<str, _>(from).next().is_some_and(|v| v.starts_with(value));
        self.has_increments && may_be_number(value) || is_prefix()
    }
}

/// Whether the value is a number, or could become one by appending.
fn may_be_number(value: &str) -> bool {
    let digits = value.strip_prefix('-').unwrap_or(value);
    digits.bytes().all(|byte| byte.is_ascii_digit())
}

fn observed_values(op: &Operation) -> impl Iterator<Item = &String> {
    let returned = match &op.output {
        Some(Output::Read(Some(seen))) => Some(&seen.value),
        Some(Output::Written { value, .. }) => value.as_ref(),
        _ => None,
    };
    let expected = match &op.input {
        Input::Cas { expect: Expect::Value(value), .. } => Some(value),
        _ => None,
    };
    [returned, expected].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Seen;

    fn observed(values: &[&str], input: Input) -> Observed {
        let read = |value: &&str| Operation {
            output: Some(Output::Read(Some(Seen { value: (*value).to_owned(), version: None }))),
            outcome: Outcome::Ok,
            ..Operation::default()
        };
        let mut operations: Vec<Operation> = values.iter().map(read).collect();
        operations.push(Operation { input, ..Operation::default() });
        Observed::in_operations(&operations.iter().collect::<Vec<_>>())
    }

    #[test]
    fn prefixes_of_observed_values_matter() {
        let seen = observed(&["b", "abc"], Input::Delete);
        let matter = ["", "a", "ab", "abc", "b", "c", "abcd", "aa", "1"].map(|value| seen.matters(value));
        assert_eq!(matter, [true, true, true, true, true, false, false, false, false]);
    }

    #[test]
    fn numbers_matter_if_the_history_has_increments() {
        let seen = observed(&["7"], Input::Incr { by: 1 });
        let matter = ["7", "-", "12", "-3", "", "1x"].map(|value| seen.matters(value));
        assert_eq!(matter, [true, true, true, true, true, false]);
    }
}
