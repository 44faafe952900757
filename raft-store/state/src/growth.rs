//! How much memory a command may need, which decides whether a full node admits it.

/// How a command may increase the memory use of a map, in ascending order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Growth {
    /// The command stores nothing new, except for an expiry time.
    None,
    /// The command stores no new values, but may add pending entries to a stream or make a key longer.
    /// Clients need such commands to free memory, so a full node accepts them until a small reserve is used
    /// up.
    Metadata,
    /// The command may store new data. A full node rejects it.
    Data,
}
