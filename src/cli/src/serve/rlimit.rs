//! Raises the limit of open files. Each connection is an open file, and the default limit of a process may be
//! low.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// Asks for as many open files as the system allows. Logs a warning if they are too few for `connections`.
pub(super) fn open_many(connections: usize) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let asked = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    // `None` means that there is no limit.
    let allowed = if asked.is_ok() { maximum } else { current };
    if let Some(allowed) = allowed.filter(|allowed| *allowed <= connections as u64) {
        warn!(allowed, connections, "the system allows fewer open files than --resp-connections needs");
    }
}
