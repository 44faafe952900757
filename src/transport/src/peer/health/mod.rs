//! Whether a peer, or this node, is running: status messages and the detectors that read them.

pub(super) mod absence;
pub(super) mod failure_detector;
pub mod failure_detector_state;
pub(super) mod lapse;
pub(super) mod liveness;
pub(super) mod quick_rate;
pub(super) mod status;
