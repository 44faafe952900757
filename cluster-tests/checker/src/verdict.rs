//! The result of checking a history (the verdict): which violations were found, and on which keys.

use std::fmt;

use crate::STEPS_MAX;

/// The kind of a consistency violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A read returned what had been replaced before the read began.
    StaleRead,
    /// An acknowledged write is missing, and no delete or expiry explains it.
    LostWrite,
    /// A read returned a value that was never written.
    Phantom,
    /// A write that was reported as not applied was observed.
    FailedWriteVisible,
    /// A value was seen again after its delete had been acknowledged.
    Resurrected,
    /// A key's version did not grow with a write.
    VersionOrder,
    /// The same version was used for two values or two writes.
    VersionReused,
    /// One write took effect twice.
    AppliedTwice,
    /// A counter is outside the range that its increments allow.
    CounterOutOfRange,
    /// Two reads of a list that is only appended to disagree about its order.
    ListOrder,
    /// A lock or lease was granted while an earlier grant was still valid.
    GrantedTwice,
    /// Local reads, which a node serves from its own replica, went backwards on one connection.
    LocalBackwards,
    /// A local read was older than its reported age.
    LocalStale,
    /// Group time went back.
    TimeBackwards,
    /// A key expired before its expiry time.
    ExpiredEarly,
    /// A key was still present after its expiry time.
    ExpiredLate,
    /// No order of the operations explains the results.
    NotLinearizable,
}

/// One consistency violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The key.
    pub key: String,
    /// The kind of violation.
    pub kind: Kind,
    /// A human-readable description of the operations involved.
    pub detail: String,
}

/// The result of checking a history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Number of operations checked.
    pub operations: usize,
    /// Number of keys checked.
    pub keys: usize,
    /// All violations found.
    pub violations: Vec<Violation>,
    /// Keys on which the linearizability search reached its step limit before it had a result.
    pub undecided: Vec<String>,
}

impl Verdict {
    /// Whether the history is proven valid: no violations and no undecided keys.
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, keys, violations, undecided } = self;
        writeln!(f, "{operations} operations on {keys} keys: {} violations", violations.len())?;
        for Violation { key, kind, detail } in violations {
            writeln!(f, "  {kind:?} on key {key}: {detail}")?;
        }
        for key in undecided {
            writeln!(f, "  undecided on key {key}: more than {STEPS_MAX} steps")?;
        }
        Ok(())
    }
}
