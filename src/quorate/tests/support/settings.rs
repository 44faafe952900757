//! The settings that all fixtures share, in this process and in subprocesses.

use std::process::Command;

use quorate_config::Config;
use quorate_primitives::version::PROTOCOL_VERSION;

/// The numbers of groups with which each test of three processes runs.
pub(crate) const GROUP_COUNTS: [u32; 2] = [1, 3];
/// A small log segment, because a starting node fills two segments with zeros.
pub(super) const LOG_SEGMENT_BYTES: u64 = 4 << 20;
/// Only a failing test reaches this timeout, even with unoptimised nodes on a busy machine.
pub(super) const REQUEST_TIMEOUT_MS: u64 = 60_000;

/// Returns the number of data groups of a cluster whose test does not choose one: `DATA_GROUPS`, or else
/// three.
pub(crate) fn data_groups() -> u32 {
    std::env::var("DATA_GROUPS").map_or(3, |groups| groups.parse().expect("DATA_GROUPS is a number"))
}

/// Restores the server's request timeout, for a test that waits for it.
pub(crate) fn default_request_timeout(config: &mut Config) {
    config.request_timeout = Config::default().request_timeout;
}

/// Applies the shared settings to a node's process. Its flags take precedence.
pub(crate) fn configure_process(command: &mut Command) -> &mut Command {
    command
        .env("QUORATE_CLUSTER_VERSION_MAX", PROTOCOL_VERSION.to_string())
        .env("QUORATE_LOG_SEGMENT", LOG_SEGMENT_BYTES.to_string())
        .env("QUORATE_REQUEST_TIMEOUT", format!("{REQUEST_TIMEOUT_MS}ms"))
        .env("QUORATE_SHUTDOWN_DELAY", "0")
        // If sled finds the `sync` command in `PATH`, it runs it, which waits for every disk of the
        // machine. Tests do not need that, because their nodes never lose power.
        .env("PATH", "/nonexistent")
}
