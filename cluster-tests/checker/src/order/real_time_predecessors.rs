//! A helper for the checks that a version or a time never goes backwards. For each operation, it finds the
//! one with the highest rank (such as the version) among those that had returned before the operation was
//! called. One sweep in time order does this for all operations of a key.

use crate::history::Operation;

/// Calls `visit` with each operation in `now`, and with the highest-ranked operation in `before` that had
/// returned before the former was called. An operation without such a predecessor is skipped. `called_ns`
/// gives the time that counts as the call.
pub(super) fn largest_before<'a>(
    before: &[&'a Operation],
    now: &[&'a Operation],
    called_ns: impl Fn(&Operation) -> u64,
    rank: impl Fn(&Operation) -> u64,
    mut visit: impl FnMut(&'a Operation, &'a Operation),
) {
    let mut now = now.to_vec();
    now.sort_by_key(|op| called_ns(op));
    let mut before = before.to_vec();
    before.sort_by_key(|op| op.return_ns);
    let mut returned = before.into_iter().peekable();
    let mut largest: Option<&Operation> = None;
    for op in now {
        while let Some(next) = returned.next_if(|next| next.return_ns < called_ns(op)) {
            if largest.is_none_or(|largest| rank(largest) < rank(next)) {
                largest = Some(next);
            }
        }
        if let Some(largest) = largest {
            visit(op, largest);
        }
    }
}
