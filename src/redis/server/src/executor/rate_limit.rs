//! Applies a user's rate limit to a run: admits it before its execution, and charges its commands afterwards.

use quorate_auth::{Caller, Denied};
use quorate_cluster::ClusterNode;
use quorate_commands::protocol::parse::Frame;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock;

use crate::session::Session;
use crate::{acl, command_table};

/// Returns the user of the run that begins with `first`. Above its user's rate limit, `CACHE.ONCE` is not
/// executed, but it still gets a stored result. The second value is then the time until the limit lifts.
#[inline(always)]
pub(super) fn admit(
    node: &ClusterNode,
    session: &mut Session,
    first: &Frame,
    wall_ms: UnixTime,
) -> (Result<Caller, Denied>, Option<u64>) {
    let caller = acl::caller(node.authenticator(), session, wall_ms);
    if let Err(Denied::Throttled { retry_after_ms }) = caller
        && session.queue.is_none()
        && command_table::find(&first[0]).is_some_and(|entry| entry.spec.name == "cache.once")
    {
        return (acl::current(node.authenticator(), session, wall_ms), Some(retry_after_ms));
    }
    (caller, None)
}

#[inline(always)]
pub(super) fn spend(node: &ClusterNode, session: &Session, commands: usize) {
    if let Some(caller) = &session.caller {
        node.authenticator().spend(caller, commands, clock::boot_ns);
    }
}
