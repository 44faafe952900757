//! The sequential specification of a set of unique elements, as used by other test suites. Elements are
//! appended, and a read returns all of them in lexicographic order, each followed by [`SEPARATOR`].

use std::fmt;
use std::sync::Arc;

use crate::history::{Input, Operation, Outcome, Output};
use crate::model::Model;

/// Terminates each element of a list or set that is stored as a single value.
pub const SEPARATOR: char = '\u{1f}';

/// The set model, initially empty.
#[derive(Debug, Clone, Copy, Default)]
pub struct UniqueSet;

/// The set's elements, encoded as a read returns them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Elements(Arc<str>);

impl Model for UniqueSet {
    type Op = Operation;
    type State = Elements;

    fn narrowed(&self, _: &[&Operation]) -> Self {
        *self
    }

    fn initial(&self) -> Elements {
        Elements("".into())
    }

    fn step(&self, Elements(all): &Elements, op: &Operation) -> [Option<Elements>; 2] {
        let after = match (&op.input, &op.output) {
            (Input::Append { value }, output) if op.outcome == Outcome::Unknown || output.is_some() => {
                Some(Elements(with(all, value)))
            }
            (Input::Get(_), Some(Output::Read(seen))) => {
                let shown = seen.as_ref().map_or("", |seen| &seen.value);
                (*shown == **all).then(|| Elements(all.clone()))
            }
            _ => None,
        };
        [after, None]
    }

    fn equivalent(&self, one: &Operation, other: &Operation) -> bool {
        (&one.input, &one.output, one.time_ms) == (&other.input, &other.output, other.time_ms)
    }
}

/// Adds an element to an encoded set. The element must already end with `SEPARATOR`.
fn with(all: &str, element: &str) -> Arc<str> {
    let mut elements: Vec<&str> = all.split_inclusive(SEPARATOR).chain([element]).collect();
    elements.sort_unstable();
    elements.dedup();
    elements.concat().into()
}

impl fmt::Display for Elements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the set {:?}", self.0.split_terminator(SEPARATOR).collect::<Vec<_>>())
    }
}
