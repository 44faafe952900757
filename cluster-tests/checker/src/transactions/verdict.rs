//! The result of the transaction checker: the anomalies that it found in a history, and their kinds.

use std::fmt;

/// How many anomalies to display. The rest are only counted.
const SHOWN_MAX: usize = 5;

/// The kind of an anomaly. Names that start with G are Adya's ("Weak Consistency", 1999). The suffix
/// `RealTime` means that a serial order exists, but none that agrees with real time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AnomalyKind {
    /// A transaction contradicts itself.
    Internal,
    /// Two reads of a list disagree about its order, or one disagrees with the order within a transaction.
    IncompatibleOrder,
    /// An element is in a list twice, or was appended by two transactions.
    Duplicate,
    /// An append was acknowledged, and a later read lacks it.
    LostAppend,
    /// A read contains an element that was never appended.
    Phantom,
    /// Aborted read: a read sees a write of a failed transaction.
    G1a,
    /// Intermediate read: a read sees only part of a transaction's writes to a key.
    G1b,
    /// Transactions overwrote each other in a cycle.
    G0,
    /// Information flowed in a cycle.
    G1c,
    /// A cycle in which one transaction did not see what another wrote.
    GSingle,
    /// A cycle in which several transactions did not see what others wrote.
    G2,
    /// [`Self::G0`] with a real-time edge.
    G0RealTime,
    /// [`Self::G1c`] with a real-time edge.
    G1cRealTime,
    /// [`Self::GSingle`] with a real-time edge, such as a stale read.
    GSingleRealTime,
    /// [`Self::G2`] with a real-time edge.
    G2RealTime,
    /// A cycle with a program-order edge: the commands of a pipeline took effect out of order.
    ProgramOrder,
}

impl AnomalyKind {
    /// Returns its name, which is Elle's if Elle has one.
    pub fn name(self) -> &'static str {
        match self {
            Self::Internal => "internal",
            Self::IncompatibleOrder => "incompatible-order",
            Self::Duplicate => "duplicate-elements",
            Self::LostAppend => "lost-append",
            Self::Phantom => "phantom",
            Self::G1a => "G1a",
            Self::G1b => "G1b",
            Self::G0 => "G0",
            Self::G1c => "G1c",
            Self::GSingle => "G-single",
            Self::G2 => "G2",
            Self::G0RealTime => "G0-realtime",
            Self::G1cRealTime => "G1c-realtime",
            Self::GSingleRealTime => "G-single-realtime",
            Self::G2RealTime => "G2-realtime",
            Self::ProgramOrder => "program-order",
        }
    }
}

/// One anomaly that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anomaly {
    /// The kind of anomaly.
    pub kind: AnomalyKind,
    /// A human-readable description of the transactions involved.
    pub detail: String,
}

/// The result of checking a transaction history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TxnVerdict {
    /// The number of transactions checked.
    pub transactions: usize,
    /// The anomalies found. For list transactions, it is empty if and only if the history is strictly
    /// serialisable. For registers, whose reads do not reveal the order of writes, an anomaly may be
    /// missed.
    pub anomalies: Vec<Anomaly>,
}

impl TxnVerdict {
    /// Returns whether the history is valid.
    pub fn is_ok(&self) -> bool {
        self.anomalies.is_empty()
    }
}

impl fmt::Display for TxnVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} transactions: {} anomalies", self.transactions, self.anomalies.len())?;
        for Anomaly { kind, detail } in self.anomalies.iter().take(SHOWN_MAX) {
            writeln!(f, "  {}: {}", kind.name(), detail.replace('\n', "\n    "))?;
        }
        let more = self.anomalies.len().saturating_sub(SHOWN_MAX);
        if more > 0 { writeln!(f, "  and {more} more") } else { Ok(()) }
    }
}
