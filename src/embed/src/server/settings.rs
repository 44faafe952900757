//! Prepares the loaded settings of a node: applies the defaults that depend on its data directory, validates
//! them, and fits them to its memory and its disk.

use std::path::{Path, PathBuf};

use quorate_commands::command_info;
use quorate_commands::planners::unsupported::is_newer_command;
use quorate_config::load::{Origin, RawSetting};
use quorate_config::resource_plan::{DiskPlan, Lowered, MemoryPlan};
use quorate_config::units::{format_bytes, format_size};
use quorate_config::validation::problems;
use quorate_config::{Config, ConfigError, node_defaults, verbatim};
use tracing::{info, warn};

/// Applies the defaults of `--id` and `--bootstrap-expect`, and validates the settings. `process_problem` is
/// a problem that the caller has found in the settings of its process.
///
/// # Errors
/// If a node could not run with these settings. The message lists all problems.
pub fn complete_settings(
    config: &mut Config,
    sources: &[RawSetting],
    process_problem: Option<&str>,
) -> Result<(), ConfigError> {
    let stored = if is_given(sources, "id") { Ok(None) } else { quorate_node::stored_node(&config.data_dir) };
    let stored = stored.map_err(|error| ConfigError::new(format!("{error:#}")))?;
    node_defaults::apply(config, |name| is_given(sources, name), stored)?;

    let mut found = problems(config);
    found.extend(process_problem.map(str::to_owned));
    found.extend(path_problems(config));
    for name in config.disabled_commands.iter().filter(|name| !is_command(name)) {
        found.push(format!(
            "`{name}` cannot be disabled, because it is not the name of a command; correct it"
        ));
    }

    if found.is_empty() { Ok(()) } else { Err(ConfigError::new(found.join("; "))) }
}

/// Refuses the paths that were written for a shell, unless they work as they are. With such a data
/// directory, an empty node would start in the wrong place.
fn path_problems(config: &Config) -> Vec<String> {
    let is_new = || matches!(quorate_node::stored_node(&config.data_dir), Ok(None));
    let mut found = Vec::from_iter(data_dir_leftover(config).filter(|_| is_new()));

    let files = [
        ("--tls-cert", &config.tls_cert),
        ("--tls-key", &config.tls_key),
        ("--tls-ca", &config.tls_ca),
        ("--peer-tls-cert", &config.peer_tls_cert),
        ("--peer-tls-key", &config.peer_tls_key),
        ("--peer-tls-ca", &config.peer_tls_ca),
        ("--root-token-file", &config.root_token_file),
        ("--acl-file", &config.acl_file),
    ];
    for (flag, path) in files {
        if let Some(path) = path
            && let Some(leftover) = verbatim::in_path(path)
            && !path.exists()
        {
            found.push(format!("{flag} {} does not exist, and {leftover}", path.display()));
        }
    }
    found
}

fn data_dir_leftover(config: &Config) -> Option<String> {
    // An embedded node has already made the path absolute.
    let working_dir = std::env::current_dir().unwrap_or_default();
    let given = config.data_dir.strip_prefix(working_dir).unwrap_or(&config.data_dir);

    verbatim::in_path(given).map(|leftover| format!("--data-dir {} {leftover}", given.display()))
}

/// Returns a warning for each of the completed settings that is probably not what its author meant.
pub fn settings_warnings(config: &Config) -> Vec<String> {
    let mut warnings = verbatim::warnings(config);
    if let Some(leftover) = data_dir_leftover(config) {
        warnings.push(format!("{leftover}, but first stop the node and move its directory there"));
    }
    warnings
}

/// Returns whether the user has chosen the value of a setting.
pub(crate) fn is_given(sources: &[RawSetting], name: &str) -> bool {
    sources.iter().any(|raw| raw.name == name && raw.origin != Origin::Default)
}

/// Returns whether `name` is a Redis command, possibly one that only a newer Redis has. A subcommand,
/// written as `command|subcommand`, does not count.
fn is_command(name: &str) -> bool {
    !name.contains('|') && (command_info::by_name(name).is_some() || is_newer_command(name))
}

/// With `--auto-id`, moves the files of a node that was removed from its cluster aside, so that a new node
/// can start in the data directory. Returns where the files are now, if any were moved. The caller must
/// then complete the loaded settings again, because the node needs a new id.
///
/// # Errors
/// If the identity file cannot be read, or the files cannot be moved.
pub fn set_aside_removed_node(config: &Config) -> anyhow::Result<Option<PathBuf>> {
    if config.auto_id { quorate_node::set_aside_removed_node(&config.data_dir) } else { Ok(None) }
}

/// Logs the result of [`set_aside_removed_node`]. This is a separate step, because the binary has not set
/// up logging yet when it moves the files.
pub fn warn_set_aside(dir: &Path) {
    warn!(dir = %dir.display(), "joining as a new node; the files of the removed one can be deleted");
}

/// Lowers the settings that do not fit the memory and the disk in `config.host`. Returns a warning for each
/// one that the user has chosen.
///
/// # Errors
/// If the memory or the disk is too small for any node.
pub fn fit_settings(config: &mut Config, sources: &mut [RawSetting]) -> Result<Vec<String>, ConfigError> {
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

/// Logs the sizes that the node has derived from its memory and its disk.
pub fn log_plan(config: &Config) {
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
