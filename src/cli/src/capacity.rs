//! `quorate plan`: what a cluster needs for some keys and some load, by what was measured.
//!
//! | Figure | From |
//! |---|---|
//! | bytes for each key | the map's own accounting (`raft-store/src/map/cost.rs`), and the resident memory of nodes with 3 million keys |
//! | disk | the bound of the snapshot store, and the log |
//! | processor time | `bench/README.md`: 64 clients, three groups on three nodes |

use serde::Serialize;

use crate::error::Failure;
use crate::output::{Format, Output};
use crate::table::human;
use quorate_common::config::units;

/// Memory of an entry beyond key and value, bytes: its record and its place in a page.
const ENTRY_EXTRA_BYTES: u64 = 30;
/// Memory of a deadline, bytes.
const DEADLINE_BYTES: u64 = 16;
/// Memory of a value that is too long for a page, beyond its own, bytes.
const LARGE_EXTRA_BYTES: u64 = 64;
const LARGE_BYTES: u64 = 512;
/// Memory of a node without keys, bytes.
const NODE_BYTES: u64 = 45 << 20;
/// Most memory that a node keeps of its log, bytes, and the part of its entries that this is before.
const LOG_MEMORY_BYTES: u64 = 85 << 20;
const LOG_MEMORY_PARTS: u64 = 8;
/// By how many percent the memory of a process is above the sum of its entries.
const HOLES_PERCENT: u64 = 5;
/// The bound on memory should leave this part of it for pages that are copied while a snapshot or a backup is written.
const SPARE_PARTS: u64 = 4;
/// Disk for each byte of keys and values: the last snapshot, the next one, and room to move.
const DISK_FACTOR: u64 = 3;
/// Disk of the log, bytes.
const LOG_BYTES: u64 = 512 << 20;
/// The most data of a group that one snapshot should have to hold, bytes.
const GROUP_BYTES: u64 = 8 << 30;
/// Processor time of all nodes for a write, µs: once, and for each replica.
const WRITE_US: [u64; 2] = [30, 30];
/// Processor time of all nodes for a linearizable read, µs.
const READ_US: u64 = 54;
/// Bytes that travel with each command beside key and value.
const MESSAGE_EXTRA_BYTES: u64 = 150;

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
    /// Whether keys expire
    #[arg(long)]
    ttl: bool,
    /// The nodes that each key is on
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=64))]
    replicas: u64,
    /// All nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=64))]
    nodes: u64,
    /// Writes a second
    #[arg(long, value_name = "N", default_value_t = 0)]
    writes: u64,
    /// Reads a second
    #[arg(long, value_name = "N", default_value_t = 0)]
    reads: u64,
}

/// What a cluster needs. All but the groups is of each node.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct ClusterPlan {
    keys: u64,
    memory_bytes: u64,
    memory_max_bytes: u64,
    disk_bytes: u64,
    network_bytes_per_second: u64,
    cores: f64,
    groups: u64,
}

/// Returns the memory that a node takes for entries that add up to so many bytes by the map's own accounting.
pub(crate) fn node_memory(entries_bytes: u64) -> u64 {
    let log = (entries_bytes / LOG_MEMORY_PARTS).min(LOG_MEMORY_BYTES);
    NODE_BYTES + log + entries_bytes + entries_bytes * HOLES_PERCENT / 100
}

fn plan(args: &PlanArgs) -> ClusterPlan {
    let (nodes, replicas) = (args.nodes, args.replicas.min(args.nodes));
    let plain = args.key_bytes + args.value_bytes;
    let deadline = if args.ttl { DEADLINE_BYTES } else { 0 };
    let large = if args.value_bytes > LARGE_BYTES { LARGE_EXTRA_BYTES } else { 0 };
    let keys = (args.keys * replicas).div_ceil(nodes);
    let memory_bytes = node_memory(keys * (plain + ENTRY_EXTRA_BYTES + deadline + large));
    let travels = (plain + MESSAGE_EXTRA_BYTES) * (args.writes * replicas + args.reads);
    let busy_us = args.writes * (WRITE_US[0] + WRITE_US[1] * replicas) + args.reads * READ_US;
    ClusterPlan {
        keys,
        memory_bytes,
        memory_max_bytes: memory_bytes + memory_bytes / SPARE_PARTS,
        disk_bytes: keys * plain * DISK_FACTOR + LOG_BYTES,
        network_bytes_per_second: travels / nodes,
        cores: busy_us as f64 / 1e6 / nodes as f64,
        groups: (args.keys * plain).div_ceil(GROUP_BYTES).max(nodes),
    }
}

/// Prints what a cluster needs.
pub(crate) fn run(args: &PlanArgs, mut output: Output) -> Result<(), Failure> {
    let plan = plan(args);
    if output.format == Format::Json {
        return Ok(output.json(&serde_json::to_vec(&plan).map_err(std::io::Error::other)?)?);
    }
    let mut text = format!(
        "{} nodes, each key on {} of them. Each node needs:\n\
         memory   {} for {} keys; --memory-max {}MiB leaves room for snapshots and backups\n\
         disk     {}\n",
        args.nodes,
        args.replicas.min(args.nodes),
        human(plan.memory_bytes),
        plan.keys,
        plan.memory_max_bytes >> 20,
        human(plan.disk_bytes),
    );
    if args.writes + args.reads > 0 {
        text += &format!(
            "network  {}/s sent\ncores    {:.1} busy; a core more for snapshots, and as many again if a node fails\n",
            human(plan.network_bytes_per_second),
            plan.cores
        );
    }
    text += &format!("The cluster needs --groups {}.", plan.groups);
    Ok(output.line(&text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(keys: u64, value_bytes: u64) -> PlanArgs {
        let (key_bytes, ttl, replicas, nodes, writes, reads) = (11, false, 3, 3, 1_000, 10_000);
        PlanArgs { keys, value_bytes, key_bytes, ttl, replicas, nodes, writes, reads }
    }

    #[test]
    fn the_plan_says_what_was_measured() {
        // Resident memory of a node, MiB, with so many keys and values of so many bytes.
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
    fn more_nodes_share_the_keys_and_deadlines_take_room() {
        let three = plan(&args(6_000_000, 100));
        let six = plan(&PlanArgs { nodes: 6, ..args(6_000_000, 100) });
        let expiring = plan(&PlanArgs { ttl: true, ..args(6_000_000, 100) });
        assert_eq!((three.keys, six.keys, six.groups), (6_000_000, 3_000_000, 6));
        assert!(expiring.memory_bytes > three.memory_bytes && six.cores < three.cores);
    }
}
