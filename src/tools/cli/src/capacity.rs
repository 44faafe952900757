//! `quorate plan`: capacity planning. Estimates the resources for a given data set and load, based on
//! measurements.
//!
//! The sources of the estimates:
//!
//! - Bytes per key: the memory accounting of the map that stores a node's entries, and the resident memory
//!   that `quorate-bench memory` measures. The map packs small entries into blocks of memory, called pages.
//! - Container and disk: the resource plan, with which a node sizes its buffers and its log.
//! - CPU time: 64 clients on three nodes with `--groups 3`. The default of one group may need less
//!   (`docs/reference/performance.md#requests-per-second`).

use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Format, Output};
use quorate_cli_io::text_format::format_bytes;
use quorate_config::resource_plan::{DiskPlan, MemoryPlan};
use quorate_config::units;
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use serde::Serialize;

/// The overhead of an entry beyond its key and value, in bytes: its record and its index in a page.
const ENTRY_EXTRA_BYTES: u64 = 30;
/// The extra overhead of an entry that has an expiry time.
const EXPIRY_TIME_BYTES: u64 = 16;
/// The extra overhead of a value that is too large for a page, in bytes.
const LARGE_EXTRA_BYTES: u64 = 64;
/// A value of more bytes than this is too large for a page.
const LARGE_BYTES: u64 = 1024;
/// The resident memory of an idle node besides its keys, in bytes: the program and the change history.
const IDLE_NODE_BYTES: u64 = 31 << 20;
/// By how many percent the keys of an idle node exceed the sum of their entries.
const IDLE_EXTRA_PERCENT: u64 = 3;
/// Memory of a busy node without keys, bytes.
const NODE_BYTES: u64 = 45 << 20;
/// The maximum size of a node's in-memory log cache, in bytes. Below that, the cache is the entries' size
/// divided by `LOG_MEMORY_DIVISOR`.
const LOG_MEMORY_BYTES: u64 = 85 << 20;
const LOG_MEMORY_DIVISOR: u64 = 8;
/// Heap fragmentation: by how many percent a process's memory exceeds the sum of its entries.
const FRAGMENTATION_PERCENT: u64 = 5;
/// Determines the headroom that the memory limit needs above the usage: a quarter of the usage, for pages
/// that are copied during a snapshot or a backup.
const HEADROOM_DIVISOR: u64 = 4;
/// Cluster-wide CPU time per write, in µs: a fixed cost, and a cost per replica.
const WRITE_US: [u64; 2] = [30, 30];
/// Cluster-wide CPU time per linearizable read, in µs.
const READ_US: u64 = 54;
/// The network overhead of a command beyond its key and value, in bytes.
const MESSAGE_EXTRA_BYTES: u64 = 150;
/// The largest data set, and the most traffic per second, that can be planned. It keeps every estimate
/// within 64 bits.
const PLANNED_BYTES_MAX: u64 = 1 << 50;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct PlanArgs {
    /// The number of keys
    #[arg(long, value_name = "N")]
    keys: u64,
    /// The mean size of a value, such as 500 or 2KiB
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    value_bytes: u64,
    /// The mean size of a key
    #[arg(long, value_name = "SIZE", value_parser = units::size, default_value = "30")]
    key_bytes: u64,
    /// Assume that keys have a TTL
    #[arg(long)]
    ttl: bool,
    /// The replication factor
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=64))]
    replication_factor: u64,
    /// The number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=64))]
    nodes: u64,
    /// Writes per second
    #[arg(long, value_name = "N", default_value_t = 0)]
    writes: u64,
    /// Reads per second
    #[arg(long, value_name = "N", default_value_t = 0)]
    reads: u64,
}

/// The estimated resources. All fields except `groups` are per node.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct ClusterPlan {
    keys: u64,
    /// The expected resident memory, once the node has returned what it used for a load.
    memory_bytes: u64,
    /// The recommended `--memory-max`: the memory of a busy node, plus headroom.
    memory_max_bytes: u64,
    /// The memory limit that the container or machine needs for that `--memory-max`, and for a value of the
    /// mean size.
    container_bytes: u64,
    /// The largest value that a node with these two limits accepts.
    value_bytes_max: u64,
    disk_bytes: u64,
    network_bytes_per_second: u64,
    cores: f64,
    groups: u64,
}

/// Estimates a busy node's resident memory from the total size of its entries, as the map accounts for them.
pub(crate) fn node_memory(entries_bytes: u64) -> u64 {
    let log = (entries_bytes / LOG_MEMORY_DIVISOR).min(LOG_MEMORY_BYTES);
    NODE_BYTES + log + entries_bytes + entries_bytes * FRAGMENTATION_PERCENT / 100
}

/// Refuses a data set or a load above [`PLANNED_BYTES_MAX`].
fn check_size(args: &PlanArgs) -> Result<(), Failure> {
    let bytes_each = args.key_bytes.saturating_add(args.value_bytes).saturating_add(MESSAGE_EXTRA_BYTES);
    for (flag, count) in [("--keys", args.keys), ("--writes", args.writes), ("--reads", args.reads)] {
        if count.max(1).saturating_mul(bytes_each) > PLANNED_BYTES_MAX {
            let detail = format!(
                "{flag} {count}, with keys of {} and values of {} bytes, exceeds the limit of {}",
                args.key_bytes,
                args.value_bytes,
                format_bytes(PLANNED_BYTES_MAX)
            );
            return Err(
                Failure::usage("Too large to plan", detail).hint("give a lower count or smaller sizes")
            );
        }
    }
    Ok(())
}

fn plan(args: &PlanArgs) -> ClusterPlan {
    let nodes = args.nodes;
    let replicas = args.replication_factor.min(args.nodes);
    let payload = args.key_bytes + args.value_bytes;
    let expiry_time = if args.ttl { EXPIRY_TIME_BYTES } else { 0 };
    let large = if args.value_bytes > LARGE_BYTES { LARGE_EXTRA_BYTES } else { 0 };
    let keys = (args.keys * replicas).div_ceil(nodes);
    let entry_bytes = payload + ENTRY_EXTRA_BYTES + expiry_time + large;
    let entries_bytes = keys * entry_bytes;
    let memory_bytes = IDLE_NODE_BYTES + entries_bytes + entries_bytes * IDLE_EXTRA_PERCENT / 100;

    let network_bytes = (payload + MESSAGE_EXTRA_BYTES) * (args.writes * replicas + args.reads);
    let busy_us = args.writes * (WRITE_US[0] + WRITE_US[1] * replicas) + args.reads * READ_US;
    let busy_bytes = node_memory(entries_bytes);
    let memory_max_bytes = busy_bytes + busy_bytes / HEADROOM_DIVISOR;

    // A node with little memory for its buffers lowers `value-max`, so large values need a larger container.
    // A value above the ceiling can only be a collection, which is written in parts.
    let value_bytes_max = |container| MemoryPlan::new(Some(container), memory_max_bytes).value_bytes_max;
    let mut container_bytes = MemoryPlan::memory_needed(memory_max_bytes);
    while value_bytes_max(container_bytes) < args.value_bytes.min(VALUE_BYTES_CEILING as u64) {
        container_bytes += 1 << 20;
    }

    ClusterPlan {
        keys,
        memory_bytes,
        memory_max_bytes,
        container_bytes,
        value_bytes_max: value_bytes_max(container_bytes),
        disk_bytes: DiskPlan::volume_needed(memory_max_bytes),
        network_bytes_per_second: network_bytes / nodes,
        cores: busy_us as f64 / 1e6 / nodes as f64,
        groups: quorate_cluster::groups_for(nodes as usize, args.replication_factor as usize) as u64,
    }
}

pub(crate) fn run(args: &PlanArgs, mut output: Output) -> Result<(), Failure> {
    check_size(args)?;
    let plan = plan(args);
    if output.format == Format::Json {
        return Ok(output.json(&serde_json::to_vec(&plan).map_err(std::io::Error::other)?)?);
    }

    let mut text = format!(
        "{} nodes, each key on {} of them. Each node needs:\n\
         memory   {} for {} keys; --memory-max {}MiB leaves headroom for snapshots and backups\n\
         limit    {} for its container or machine\n\
         disk     {}\n",
        args.nodes,
        args.replication_factor.min(args.nodes),
        format_bytes(plan.memory_bytes),
        plan.keys,
        plan.memory_max_bytes >> 20,
        format_bytes(plan.container_bytes),
        format_bytes(plan.disk_bytes),
    );

    if plan.value_bytes_max < VALUE_BYTES_CEILING as u64 {
        text += &format!(
            "values   at most {} with that limit; larger ones need a higher limit\n",
            format_bytes(plan.value_bytes_max)
        );
    }

    if args.writes + args.reads > 0 {
        text += &format!(
            "network  {}/s sent\ncores    {:.1} busy; a core more for snapshots, and as many again if a node fails\n",
            format_bytes(plan.network_bytes_per_second),
            plan.cores
        );
    }

    text += &format!("Data groups with default settings: {}", plan.groups);
    Ok(output.line(&text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(keys: u64, value_bytes: u64) -> PlanArgs {
        let key_bytes = 11;
        let ttl = false;
        let replication_factor = 3;
        let nodes = 3;
        let writes = 1_000;
        let reads = 10_000;
        PlanArgs { keys, value_bytes, key_bytes, ttl, replication_factor, nodes, writes, reads }
    }

    #[test]
    fn estimates_match_measurements() {
        // Key count, value size in bytes, and the measured resident memory of a node in MiB.
        for (keys, value_bytes, measured) in
            [(3_000_000, 100, 536), (500_000, 1_000, 636), (3_000_000, 14, 200)]
        {
            let planned = plan(&args(keys, value_bytes)).memory_bytes >> 20;
            assert!(
                planned.abs_diff(measured) <= measured / 4,
                "{value_bytes}: {planned} and {measured} MiB"
            );
        }
    }

    #[test]
    fn node_with_the_planned_limits_accepts_the_planned_values() {
        for (keys, value_bytes) in
            [(1_000, 200), (1_000, 200 << 10), (30, 8 << 20), (20, 32 << 20), (1, 64 << 20)]
        {
            let planned = plan(&args(keys, value_bytes));
            let node = MemoryPlan::new(Some(planned.container_bytes), planned.memory_max_bytes);

            assert!(node.value_bytes_max >= value_bytes, "{keys} values of {value_bytes} bytes: {planned:?}");
            assert_eq!(planned.value_bytes_max, node.value_bytes_max);
        }
    }

    #[test]
    fn sizes_are_refused_before_an_estimate_overflows() {
        for value_bytes in [0, 1 << 20, 1 << 49] {
            let count = PLANNED_BYTES_MAX / (11 + value_bytes + MESSAGE_EXTRA_BYTES);
            let largest = PlanArgs {
                replication_factor: 64,
                nodes: 64,
                writes: count,
                reads: count,
                ..args(count, value_bytes)
            };
            check_size(&largest).unwrap();
            assert!(plan(&largest).container_bytes > count * value_bytes);

            for too_large in [
                PlanArgs { keys: count + 1, ..largest },
                PlanArgs { writes: count + 1, ..largest },
                PlanArgs { reads: count + 1, ..largest },
                PlanArgs { keys: 0, writes: 0, reads: 0, value_bytes: u64::MAX, ..largest },
            ] {
                assert!(check_size(&too_large).is_err(), "{too_large:?}");
            }
        }
    }

    #[test]
    fn more_nodes_share_load_and_ttls_add_memory() {
        let three = plan(&args(6_000_000, 100));
        let six = plan(&PlanArgs { nodes: 6, ..args(6_000_000, 100) });
        let expiring = plan(&PlanArgs { ttl: true, ..args(6_000_000, 100) });
        assert_eq!((three.keys, three.groups, six.keys, six.groups), (6_000_000, 1, 3_000_000, 2));
        assert_eq!(plan(&args(40_000_000, 100)).groups, 1);
        assert!(expiring.memory_bytes > three.memory_bytes && six.cores < three.cores);
    }
}
