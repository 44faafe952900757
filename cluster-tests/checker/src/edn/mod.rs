//! Reads and writes histories in the EDN format of Jepsen and Knossos, so that histories can be exchanged
//! with other checkers. Each operation is two maps: its invocation, of type `:invoke`, and its completion,
//! of type `:ok`, `:fail` or `:info` (unknown outcome).
//!
//! Each kind of operation has this `:f` and `:value`:
//!
//! - get: `:read`, what was read.
//! - set, compare-and-set by value: `:write v`, `:cas [old new]`.
//! - incr, append: `:add n`, `:append v`.
//! - compare-and-set by version, on absence, on presence: `:cas-version [version new]`, `:create v`,
//!   `:replace v`.
//! - compare-and-set on absence ever since a version: `:create-since [version new]`.
//! - delete, touch, persist: `:delete`, `:touch ms`, `:persist`.
//!
//! In a multi-key history, values are `[key value]`, as `jepsen.independent` produces them. Data that
//! Jepsen's format lacks is stored under extra keys (`:version`, `:group-time`, `:ttl` …), which other
//! checkers ignore, so that a history round-trips. A failed condition is a `:fail`. Stale reads are marked
//! `:consistency :local`; remove them before running another checker.

mod read;
#[cfg(test)]
mod tests;
mod transactions;
mod value;
mod write;

use std::fs;
use std::path::Path;

use anyhow::Context;
use clap::ValueEnum;

pub use self::transactions::{parse_balances, parse_transactions, transactions_to_text};
pub use self::value::EdnError;
use crate::history::Operation;

/// The data type that an EDN history operates on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Subject {
    /// A register: `:read`, `:write`, `:cas`.
    #[default]
    Register,
    /// A number: `:read`, `:add`; it begins with 0.
    Counter,
    /// A set: `:add` an element, `:read` all of them in any order.
    Set,
    /// A list: `:append` an element, `:read` all of them in order.
    Append,
}

/// Reads a history.
///
/// # Errors
/// The file cannot be read, or [`parse`] rejects it.
pub fn read(path: &Path, subject: Subject) -> anyhow::Result<Vec<Operation>> {
    let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    parse(&text, subject).with_context(|| path.display().to_string())
}

/// Reads a history from its text.
///
/// # Errors
/// The text is not EDN, or an entry is not a valid operation.
pub fn parse(text: &str, subject: Subject) -> anyhow::Result<Vec<Operation>> {
    read::history(value::parse(text)?, subject)
}

/// Formats a history as EDN, one map per line, in time order.
pub fn to_text(history: &[Operation]) -> String {
    let lines: Vec<String> = write::maps(history).iter().map(|map| format!("{map}\n")).collect();
    lines.concat()
}
