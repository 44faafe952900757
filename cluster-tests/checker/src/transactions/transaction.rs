//! Transactions as observed by their clients.

use std::fmt;

use crate::history::Outcome;

/// How many elements of a list to display. The last ones are shown, since the next append follows them.
const SHOWN_MAX: usize = 6;

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MicroOp {
    /// The transaction appended an element to a list. No other append to this list has the same element.
    Append {
        /// The key of the list.
        key: String,
        /// The element.
        element: u64,
    },
    /// The transaction read a whole list.
    Read {
        /// The key of the list.
        key: String,
        /// The elements. An absent key is an empty list.
        list: Vec<u64>,
    },
}

impl MicroOp {
    /// Returns the key of the list.
    pub fn key(&self) -> &str {
        match self {
            Self::Append { key, .. } | Self::Read { key, .. } => key,
        }
    }
}

/// One transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    /// The client that issued the transaction.
    pub client: u64,
    /// When it was called, ns on a clock that all clients share.
    pub call_ns: u64,
    /// When the response arrived or the client timed out, in ns.
    pub return_ns: u64,
    /// Whether the transaction took effect. It does so atomically or not at all.
    pub outcome: Outcome,
    /// The operations, in order. Only `ok` transactions have reads, since read results need a response.
    pub operations: Vec<MicroOp>,
    /// Whether the client sent this transaction after the previous one of the history, in the same
    /// pipeline.
    pub continues_pipeline: bool,
}

impl fmt::Display for MicroOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append { key, element } => write!(f, "append {key} {element}"),
            Self::Read { key, list } => {
                let shown = &list[list.len().saturating_sub(SHOWN_MAX)..];
                let more = if shown.len() < list.len() { "… " } else { "" };
                let shown: Vec<String> = shown.iter().map(u64::to_string).collect();
                write!(f, "read {key} [{more}{}]", shown.join(" "))
            }
        }
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, call_ns, return_ns, outcome, operations, .. } = self;
        let operations: Vec<String> = operations.iter().map(MicroOp::to_string).collect();
        write!(f, "client {client}, {call_ns}..{return_ns} ns, {outcome:?}: {}", operations.join(", "))
    }
}
