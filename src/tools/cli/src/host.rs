//! Measures the memory and the disk of the machine or container, and fits a node's settings to
//! them.

use quorate_config::load::RawSetting;
use quorate_config::resource_plan::{HostLimits, MemoryPlan};
use quorate_config::{Config, ConfigError};

use crate::cgroup;
use crate::limits::DEFAULT_MEMORY_DIVISOR;

/// Returns the default of `--memory-max` on this host: most of the container's memory limit, or `usual`
/// outside a container, but at most half of the machine's memory.
pub(crate) fn default_memory_max(usual: u64) -> u64 {
    let wanted = cgroup::memory_limit().map_or(usual, MemoryPlan::container_default);
    wanted.min(quorate_node::system_memory_bytes().map_or(u64::MAX, |bytes| bytes / DEFAULT_MEMORY_DIVISOR))
}

/// Measures the host, and lowers the settings that do not fit. Returns a warning for each lowered setting
/// that the user had chosen explicitly.
///
/// # Errors
/// The host is too small for any node.
pub(crate) fn fit(config: &mut Config, sources: &mut [RawSetting]) -> Result<Vec<String>, ConfigError> {
    config.host = HostLimits {
        memory_bytes: quorate_node::system_memory_bytes().into_iter().chain(cgroup::memory_limit()).min(),
        volume_bytes: quorate_node::storage::volume_bytes(&config.data_dir),
        ..HostLimits::default()
    };
    if let Some(size) = quorate_node::storage::tmpfs_size(&config.data_dir) {
        config.host = config.host.with_tmpfs(size);
    }

    quorate_embed::server::fit_settings(config, sources)
}
