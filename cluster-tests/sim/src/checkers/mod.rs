//! The checks of the whole cluster that follow the faults. [`crate::invariants`] are checked during them.

pub(crate) mod group_liveness;
pub(crate) mod history;
pub(crate) mod liveness;
pub(crate) mod majority_liveness;
pub(crate) mod readiness;
