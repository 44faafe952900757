//! Process setup: exit with the parent process, the umask, the open file limit, the allocator and runtime
//! threads.

use std::io;
use std::thread::available_parallelism;

use quorate_cli_io::error::Failure;
use quorate_config::Config;
use quorate_config::resource_plan::MemoryPlan;
use quorate_node::storage::file_modes;
use rustix::fs::Mode;
use rustix::process::{
    Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit, umask,
};
use tokio::runtime::{Builder, Runtime};
use tracing::warn;

use crate::limits::{HTTP_DESCRIPTORS_DIVISOR, RESERVED_DESCRIPTORS};

/// Makes the kernel kill this process when its parent ends. The parent must be `parent`.
///
/// The kernel watches the parent's thread that started this process. `demo` starts nodes from its main
/// thread, which lives as long as the process.
pub(crate) fn exit_with_parent(parent: i32) -> Result<(), Failure> {
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(std::io::Error::from)?;
    // The parent may have died before the parent-death signal was set up.
    if getppid().map(|pid| pid.as_raw_nonzero().get()) == Some(parent) {
        return Ok(());
    }
    let detail = format!("process {parent} is not the parent of this one");
    Err(Failure::error("The parent process has exited", detail))
}

/// Denies other users all access to the files that this process creates, also to those of sled.
pub(crate) fn restrict_umask() {
    let others = Mode::from_raw_mode(file_modes::OTHERS);
    umask(umask(others) | others);
}

/// Raises the open file limit to its maximum, and lowers the connection limits until they leave enough
/// descriptors for storage and peers.
pub(crate) fn fit_connection_limits(config: &mut Config) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    // A limit of `None` means that the number of open files is unlimited.
    let Some(allowed) = (if raised.is_ok() { maximum } else { current }) else { return };
    let before = (config.resp_connections, config.http_connections);
    lower_connection_limits(config, usize::try_from(allowed).unwrap_or(usize::MAX));
    if before != (config.resp_connections, config.http_connections) {
        warn!(
            open_files = allowed,
            resp_connections = config.resp_connections,
            http_connections = config.http_connections,
            "lowered the connection limits to fit the limit of open files; raise that with `ulimit -n` or LimitNOFILE"
        );
    }
}

fn lower_connection_limits(config: &mut Config, open_files: usize) {
    let available = open_files - RESERVED_DESCRIPTORS.min(open_files / 2);
    let resp_ports = [config.resp, config.resp_cluster].iter().flatten().count();
    let unused_by_resp = available.saturating_sub(resp_ports * config.resp_connections);
    let http_share = unused_by_resp.max(available / HTTP_DESCRIPTORS_DIVISOR).max(1);
    config.http_connections = config.http_connections.min(http_share);
    if let Some(per_port) = available.saturating_sub(config.http_connections).checked_div(resp_ports) {
        config.resp_connections_ceiling = per_port.max(1);
        config.resp_connections = config.resp_connections.min(config.resp_connections_ceiling);
    }
}

/// Applies the memory plan, which divides the node's memory among its consumers, to what the whole process
/// shares: the allocator and the memory limit of Lua scripts. Call this before any other thread starts.
pub(crate) fn apply_memory_plan(plan: &MemoryPlan, threads: usize) {
    let heaps_max = worker_threads(threads);
    let resident_bytes_max = usize::try_from(plan.resident_bytes_max).unwrap_or(usize::MAX);
    quorate_alloc::configure_malloc(plan.allocator_bytes as usize, heaps_max, resident_bytes_max);
    quorate_lua::set_memory_limit(plan.script_bytes);
}

/// Returns the runtime of a node with this many threads. 0 means half as many threads as there are cores. The
/// other cores are for the threads of the log, which write at the same time, and for the kernel.
/// `available_parallelism` respects the CPU quota of a cgroup, and so the CPU limit of a container.
///
/// A request passes through many small tasks. Across threads, each step costs a wake-up, which takes 10 µs or
/// more on a virtual machine; within one thread it costs almost nothing. A node therefore uses few threads,
/// and only one if that is enough.
pub(crate) fn runtime(threads: usize) -> io::Result<Runtime> {
    let threads = worker_threads(threads);
    let mut builder = match threads {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    builder.worker_threads(threads).enable_all().build()
}

fn worker_threads(configured: usize) -> usize {
    match configured {
        0 => default_threads(available_parallelism().map_or(1, usize::from)),
        given => given,
    }
}

fn default_threads(cores: usize) -> usize {
    (cores / 2).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_is_half_the_cores_and_at_least_one() {
        assert_eq!([1, 2, 3, 4, 16].map(default_threads), [1, 1, 1, 2, 8]);
    }
}
