//! Lost-write check: after an acknowledged write, the key can only be absent because of a delete or expiry.

use super::{Kind, Reporter, may_remove, observes_absent};
use crate::history::{Operation, Output};

pub(super) fn check<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let wrote = |op: &&&Operation| matches!(op.output, Some(Output::Written { .. }));
    let Some(first) = operations.iter().filter(wrote).min_by_key(|op| op.return_ns) else { return };
    let first_removal = operations.iter().filter(|op| may_remove(op)).map(|op| op.call_ns).min();
    for op in operations {
        let explained = first_removal.is_some_and(|removal_ns| removal_ns < op.return_ns);
        if observes_absent(op) && first.return_ns < op.call_ns && !explained {
            report(Kind::LostWrite, op, Some(first));
        }
    }
}
