//! What operators see of the cluster: its status, availability, consistency and events, the use of its
//! resources, and statistics of keys.

pub(crate) mod availability;
pub(crate) mod consistency;
pub(crate) mod events;
mod health_metrics;
pub(crate) mod key_stats;
pub(crate) mod metrics_history;
pub(crate) mod new_leaders;
pub(crate) mod node_reports;
pub(crate) mod resource_monitor;
pub(crate) mod status;
