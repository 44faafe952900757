//! Raises the limit of open files. Each connection is an open file, and the default limit of a process may be
//! low.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// Raises the limit on open files to the hard limit. Logs a warning if that is too low for `connections`.
pub(super) fn raise_open_file_limit(connections: usize) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    // `None` means that there is no limit.
    let allowed = if raised.is_ok() { maximum } else { current };
    if let Some(allowed) = allowed.filter(|allowed| *allowed <= connections as u64) {
        warn!(allowed, connections, "the system allows fewer open files than --resp-connections needs");
    }
}
