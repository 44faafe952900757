//! What operators see of the cluster: its status and availability, the use of its resources, and statistics of keys.

pub(crate) mod availability;
pub(crate) mod key_stats;
pub(crate) mod metrics_history;
pub(crate) mod resource_monitor;
pub(crate) mod status;
