//! What a judgement on transactions says.

use std::fmt;

/// Anomalies that are shown to people. The others are counted.
const SHOWN_MAX: usize = 5;

/// What is wrong. The names that begin with G are Adya's ("Weak Consistency", 1999). A `RealTime` at the end
/// says that the transactions could be put in some order, but not in one that agrees with the clock.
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
    /// A read shows an element that nobody appended.
    Phantom,
    /// A read shows what a failed transaction wrote.
    G1a,
    /// A read shows a transaction half done.
    G1b,
    /// Transactions overwrote each other in a cycle.
    G0,
    /// Information flowed in a cycle.
    G1c,
    /// A cycle in which one transaction did not see what another wrote.
    GSingle,
    /// A cycle in which several transactions did not see what others wrote.
    G2,
    /// As [`Self::G0`].
    G0RealTime,
    /// As [`Self::G1c`].
    G1cRealTime,
    /// As [`Self::GSingle`]. A stale read is of this kind.
    GSingleRealTime,
    /// As [`Self::G2`].
    G2RealTime,
}

impl AnomalyKind {
    /// Returns its name, as Elle writes it.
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
        }
    }
}

/// One anomaly that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anomaly {
    /// What is wrong.
    pub kind: AnomalyKind,
    /// The transactions that show it, for people.
    pub detail: String,
}

/// The judgement on a history of transactions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TxnVerdict {
    /// The number of transactions judged.
    pub transactions: usize,
    /// The anomalies found. There are none exactly if the history is strictly serialisable.
    pub anomalies: Vec<Anomaly>,
}

impl TxnVerdict {
    /// Returns whether the history is right.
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
