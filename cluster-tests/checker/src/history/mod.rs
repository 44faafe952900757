//! The data types of a history: the record of a test's client operations with their times and results.
//! Clients record it, and the checker examines it. A history file has one JSON object per line.
//!
//! The format is that of the histories in `data/`, which come from other projects: `op` and `in` are the
//! input, and `out` is the output. Times of calls and returns are nanoseconds on one monotonic clock shared
//! by all clients of a test run. Expiry uses group time instead, which responses report in milliseconds.

mod json_lines;

pub use json_lines::{read, write};
use serde::{Deserialize, Serialize};

/// Whether an operation took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It took effect between its call and its return.
    Ok,
    /// It never happened and never will.
    Fail,
    /// It takes effect once, at any time after its call, or never.
    #[default]
    Unknown,
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// A linearizable read, for which the leader confirms a Raft read index with a quorum.
    #[default]
    Linearizable,
    /// A read that relies on the leader's lease. Checked as linearizable.
    Lease,
    /// A stale read from any replica. Checked for monotonicity and against its reported age.
    Local,
}

/// What a compare-and-set expects.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Expect {
    /// The key is absent.
    Absent,
    /// The key is present.
    Present,
    /// The key has exactly this version.
    Version(u64),
    /// The key has been absent ever since its group had this version.
    AbsentSince(u64),
    /// The key has exactly this value. Occurs only in histories of other systems, because Quorate compares
    /// versions.
    Value(String),
}

/// An operation's request.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "op", content = "in", rename_all = "lowercase")]
pub enum Input {
    /// Read the key.
    Get(Consistency),
    /// Write the key.
    Set {
        /// The value. It is unique in the history, so a read identifies the write it observed.
        value: String,
        /// Time to live, ms of group time; `None`: never expires.
        ttl_ms: Option<u64>,
    },
    /// Delete the key.
    Delete,
    /// Write the key if it is as expected.
    Cas {
        /// The condition.
        expect: Expect,
        /// The value.
        value: String,
        /// Time to live, ms of group time; `None`: never expires.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u64>,
    },
    /// Add to the key's number. An absent key counts as 0. Keeps any expiry time.
    Incr {
        /// What to add.
        by: i64,
    },
    /// Append to the key's value. An absent key counts as empty. Keeps any expiry time.
    Append {
        /// What to append.
        value: String,
    },
    /// Set a new expiry time on an existing key. Increases its version.
    Touch {
        /// Time to live, ms of group time.
        ttl_ms: u64,
    },
    /// Remove the expiry time from an existing key. Increases its version.
    Persist,
}

impl Default for Input {
    fn default() -> Self {
        Self::Get(Consistency::default())
    }
}

impl Input {
    /// The value written, for operations that replace the entire value.
    pub fn value(&self) -> Option<&str> {
        match self {
            Self::Set { value, .. } | Self::Cas { value, .. } => Some(value),
            Self::Get(_)
            | Self::Delete
            | Self::Incr { .. }
            | Self::Append { .. }
            | Self::Touch { .. }
            | Self::Persist => None,
        }
    }

    /// The TTL that this operation sets, in ms, if any.
    pub fn ttl_ms(&self) -> Option<u64> {
        match self {
            Self::Set { ttl_ms, .. } | Self::Cas { ttl_ms, .. } => *ttl_ms,
            Self::Touch { ttl_ms } => Some(*ttl_ms),
            Self::Get(_) | Self::Delete | Self::Incr { .. } | Self::Append { .. } | Self::Persist => None,
        }
    }

    /// Whether this is a read that promises to see every write acknowledged before it.
    pub fn is_linearizable_read(&self) -> bool {
        matches!(self, Self::Get(Consistency::Linearizable | Consistency::Lease))
    }
}

/// An entry as a read saw it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Seen {
    /// Its value.
    pub value: String,
    /// Its version, where the store has versions.
    pub version: Option<u64>,
}

/// An operation's result.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Output {
    /// What a read found; `None`: absent or expired.
    Read(Option<Seen>),
    /// The key was written.
    Written {
        /// Its new version.
        version: Option<u64>,
        /// Whether it was absent before.
        created: Option<bool>,
        /// The new value, of operations that compute one.
        value: Option<String>,
    },
    /// The condition did not hold.
    Mismatch {
        /// The key's version, if reported.
        current: Option<u64>,
    },
    /// The operation requires an existing key. Nothing changed.
    Missing,
    /// The value is not a number. Nothing changed.
    NotANumber,
    /// The key is absent now.
    Deleted {
        /// Whether it was there before.
        deleted: bool,
        /// The group's version counter after the delete. All keys of a group take their versions from this
        /// one counter.
        version: Option<u64>,
    },
}

impl Output {
    /// The version reported in this result, if any.
    pub fn version(&self) -> Option<u64> {
        match self {
            Self::Read(seen) => seen.as_ref().and_then(|s| s.version),
            Self::Written { version, .. } | Self::Deleted { version, .. } => *version,
            Self::Mismatch { current } => *current,
            Self::Missing | Self::NotANumber => None,
        }
    }
}

/// The key's expiry, as reported in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Expires {
    /// The response did not include the expiry.
    #[default]
    Unreported,
    /// The key has no expiry time.
    Never,
    /// The key expires this many ms after the group time of the response.
    In(u64),
}

impl Expires {
    fn is_unreported(&self) -> bool {
        *self == Self::Unreported
    }
}

/// One client operation on one key. The default has an unknown outcome and is meant to be filled in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The client.
    pub client: u64,
    /// The logical process, as in Jepsen: after an operation with unknown outcome, a client continues as a
    /// new process.
    pub process: u64,
    /// The node that received the request.
    pub node: u64,
    /// The key.
    pub key: String,
    /// When it was called, ns.
    pub call_ns: u64,
    /// When the response arrived or the client timed out, in ns.
    pub return_ns: u64,
    /// The request.
    #[serde(flatten)]
    pub input: Input,
    /// The result; `None` unless the outcome is `ok`.
    #[serde(rename = "out")]
    pub output: Option<Output>,
    /// Whether the operation took effect.
    pub outcome: Outcome,
    /// The group time in the response, in ms.
    pub time_ms: Option<u64>,
    /// The staleness bound that a local read reported, in ms before the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    /// The key's expiry, as reported in the response.
    #[serde(default, skip_serializing_if = "Expires::is_unreported")]
    pub expires: Expires,
    /// Which of the client's connections to this node was used. Local reads are monotonic per connection.
    #[serde(default)]
    pub connection: u64,
    /// A human-readable error, if the operation did not succeed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}
