//! Fits a node's settings to its memory and its volume, and reports the resulting plan.

use quorate_config::load::{Origin, RawSetting};
use quorate_config::resource_plan::{DiskPlan, HostLimits, Lowered, MemoryPlan};
use quorate_config::units::{format_bytes, format_size};
use quorate_config::{Config, ConfigError};
use tracing::info;

use crate::cgroup;
use crate::limits::DEFAULT_MEMORY_DIVISOR;

/// Returns the default of `--memory-max` on this host. `usual` applies outside a container, if it fits.
pub(crate) fn default_memory_max(usual: u64) -> u64 {
    let wanted = cgroup::memory_limit().map_or(usual, |limit| limit / DEFAULT_MEMORY_DIVISOR);
    wanted.min(quorate_node::system_memory_bytes().map_or(u64::MAX, |bytes| bytes / DEFAULT_MEMORY_DIVISOR))
}

/// Measures the host, and lowers the settings that do not fit. Returns a warning for each one that the user
/// has chosen.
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
    config.host.check(quorate_node::stored_node(&config.data_dir).is_ok_and(|stored| stored.is_some()))?;
    let mut warnings = Vec::new();
    for lowered in config.fit_to_tmpfs().into_iter().chain(config.fit_to_host()) {
        let Some(source) = sources.iter_mut().find(|source| source.name == lowered.name) else { continue };
        source.text = Some(format_size(lowered.to));
        if source.origin != Origin::Default {
            warnings.push(warning(config, lowered));
        }
    }
    Ok(warnings)
}

fn warning(config: &Config, Lowered { name, from, to }: Lowered) -> String {
    let memory = format_bytes(config.host.memory_bytes.unwrap_or_default());
    let reason = match name {
        "memory-max" if config.host.tmpfs_bytes > 0 => format!(
            "--data-dir is on a tmpfs, so the node divides its memory between the process ({memory}) and the \
             files ({}); give it more memory, or put the directory on a disk",
            format_bytes(config.host.tmpfs_bytes)
        ),
        "memory-max" => format!(
            "it needs {} of memory, and the node has {memory}",
            format_size(MemoryPlan::memory_needed(from))
        ),
        "log-segment" | "snapshot-log" => {
            format!("the volume has only {}", format_bytes(config.host.volume_bytes.unwrap_or_default()))
        }
        _ => format!("more does not fit beside --memory-max in {memory} of memory"),
    };
    format!("lowered --{name} from {} to {}, because {reason}", format_size(from), format_size(to))
}

/// Logs the sizes that the node has derived from its host.
pub(crate) fn log_plan(config: &Config) {
    let memory = config.memory_plan();
    info!(
        memory = config.host.memory_bytes.map(format_bytes),
        tmpfs = (config.host.tmpfs_bytes > 0).then(|| format_bytes(config.host.tmpfs_bytes)),
        memory_max = format_bytes(config.memory_max),
        client_buffers = format_bytes(config.client_bytes()),
        value_max = format_bytes(config.value_max as u64),
        script = format_bytes(memory.script_bytes),
        snapshot_cache = format_bytes(memory.snapshot_write_bytes),
        "memory plan"
    );
    let Some(volume) = config.host.volume_bytes else { return };
    let disk = config.disk_plan();
    info!(
        volume = format_bytes(volume),
        data_max = format_bytes(disk.data_bytes_max(volume)),
        log_segment = format_bytes(disk.segment_bytes),
        reserve = format_bytes(disk.reserve_bytes),
        needed_for_memory_max = format_bytes(DiskPlan::volume_needed(config.memory_max)),
        "disk plan"
    );
}
