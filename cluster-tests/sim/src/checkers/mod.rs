//! The checks of the whole simulated cluster that run after the phase of random faults.
//! [`crate::invariants`] are checked during that phase as well.

pub(crate) mod group_liveness;
pub(crate) mod history;
pub(crate) mod liveness;
pub(crate) mod majority_liveness;
pub(crate) mod readiness;
