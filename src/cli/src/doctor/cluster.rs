//! Checks a cluster by what it reports about itself.

use std::collections::BTreeSet;

use quorate_base::slot::SLOTS;

use super::{Finding, all_or};
use crate::capacity::node_memory;
use crate::table::human;
use quorate_common::api_types::{ClusterView, GroupView, NodeView};

/// The number of entries that a replica may lag behind its leader without being reported.
const LAG_MAX: u64 = 10_000;
/// The free space below which a disk counts as nearly full, in bytes.
const DISK_FREE_MIN: u64 = 1 << 30;
/// The used part of the memory bound above which it counts as nearly full, in percent.
const MEMORY_USED_MAX: u64 = 80;
/// The same for a node whose keys make room when the bound is near: above it, they cannot.
const EVICTING_MEMORY_USED_MAX: u64 = 98;
/// The largest difference between the nodes' clocks that is not reported, in ms. It is generous, because it
/// includes the time the answers spend on their way.
const CLOCKS_APART_MAX_MS: u64 = 1_000;

/// A node may take this many times the memory that is planned for its keys.
const PLANNED_FACTOR_MAX: u64 = 2;
/// The number of days that a certificate should still be valid.
const CERTIFICATE_DAYS_MIN: i64 = 14;
const DAY_MS: i64 = 86_400_000;

/// Runs every check of a cluster.
pub(super) fn examine(cluster: &ClusterView, groups: &[GroupView]) -> Vec<Finding> {
    let nodes = &cluster.nodes;
    let checks = [
        members(nodes),
        leaders(cluster, groups),
        quorum(groups),
        lag(groups),
        disk(nodes),
        memory(nodes),
        planned(nodes, groups),
        repair(nodes),
        versions(nodes),
        clocks(nodes),
        certificates(nodes),
    ];
    checks.into_iter().flatten().collect()
}

fn answers(node: &&NodeView) -> bool {
    node.state != "down"
}

fn members(nodes: &[NodeView]) -> Vec<Finding> {
    let down = nodes.iter().filter(|node| !answers(node)).map(|node| {
        let todo = format!(
            "start it; if it runs, and the others do not find it, it needs --seeds that name one of them; when its machine is \
             gone: quorate member remove {}, then add a node under a new id",
            node.id
        );
        Finding::wrong("members", format!("node {} ({}) does not answer", node.id, node.http), todo)
    });
    all_or(down.collect(), "members", format!("all {} nodes answer", nodes.len()))
}

fn leaders(cluster: &ClusterView, groups: &[GroupView]) -> Vec<Finding> {
    let without = groups.iter().filter(|group| group.summary.leader.is_none()).map(|group| {
        let voters = &group.summary.voters;
        let most = voters.len() / 2 + 1;
        let todo =
            format!("{most} of the nodes {voters:?} must run and reach each other: quorate status --watch");
        Finding::wrong("leaders", format!("group {} has no leader", group.summary.id), todo)
    });
    let mut wrong: Vec<Finding> = without.collect();
    let served = cluster.health.slots_served;
    if wrong.is_empty() && served != u32::from(SLOTS) {
        let detail = format!("{served} of {SLOTS} slots are served");
        wrong.push(Finding::wrong("leaders", detail, "look again soon; if it stays: quorate group list"));
    }
    all_or(wrong, "leaders", format!("all {} groups have one", groups.len()))
}

/// Finds groups that stop if one more voter fails. Groups with a single voter may be meant to be so.
fn quorum(groups: &[GroupView]) -> Vec<Finding> {
    let close = groups.iter().filter(|group| group.summary.leader.is_some()).filter_map(|group| {
        let voters = &group.summary.voters;
        let healthy = |node: &u64| group.replicas.iter().any(|r| r.node == *node && r.healthy);
        let well = voters.iter().filter(|node| healthy(node)).count();
        let missing: Vec<&u64> = voters.iter().filter(|node| !healthy(node)).collect();
        let one_loss = voters.len() > 1 && well <= voters.len() / 2 + 1 && !missing.is_empty();
        one_loss.then(|| {
            let detail = format!(
                "group {}: {well} of {} voters answer; one more loss stops it",
                group.summary.id,
                voters.len()
            );
            Finding::wrong(
                "quorum",
                detail,
                format!("bring back the nodes {missing:?} before anything else is stopped"),
            )
        })
    });
    let wrong: Vec<Finding> = close.collect();
    // Only a leader knows which voters are healthy. That a group has no leader has already been reported.
    if wrong.is_empty() && groups.iter().any(|group| group.summary.leader.is_none()) {
        return wrong;
    }
    let alone = groups.iter().filter(|group| group.summary.voters.len() == 1).count();
    let well = match alone {
        0 => "every group can lose a voter".to_owned(),
        _ => format!("{alone} groups have a single replica: their keys are lost with its node"),
    };
    all_or(wrong, "quorum", well)
}

fn lag(groups: &[GroupView]) -> Vec<Finding> {
    let behind = groups.iter().flat_map(|group| {
        group.replicas.iter().filter(|replica| replica.lag > LAG_MAX).map(|replica| {
            let detail = format!("node {} is {} entries behind in group {}", replica.node, replica.lag, group.summary.id);
            let todo = "wait if it started just now; else look at its disk and network (quorate doctor --data-dir there)";
            Finding::wrong("lag", detail, todo)
        })
    });
    all_or(behind.collect(), "lag", format!("no leader sees a replica more than {LAG_MAX} entries behind"))
}

fn disk(nodes: &[NodeView]) -> Vec<Finding> {
    let short =
        nodes.iter().filter(answers).filter_map(|node| match (&node.disk_full, node.disk_free_bytes) {
            (Some(why), _) => {
                let todo = "free space or enlarge the disk; writes resume by themselves";
                Some(Finding::wrong("disk", format!("node {} refuses writes: {why}", node.id), todo))
            }
            // A new snapshot is written next to the old one, so the disk needs room for the stored data once
            // more.
            (None, Some(free)) if free < DISK_FREE_MIN.max(node.disk_bytes.unwrap_or(0)) => {
                let used = human(node.disk_bytes.unwrap_or(0));
                let detail = format!("node {} has {} free and uses {used}", node.id, human(free));
                Some(Finding::wrong(
                    "disk",
                    detail,
                    "enlarge the disk, or move groups to other nodes, before it is full",
                ))
            }
            _ => None,
        });
    all_or(short.collect(), "disk", "every node has room")
}

fn memory(nodes: &[NodeView]) -> Vec<Finding> {
    let full = nodes.iter().filter(answers).filter_map(|node| {
        let (used, most) = node.memory_bytes.zip(node.memory_bytes_max)?;
        let share_max = if node.evicts { EVICTING_MEMORY_USED_MAX } else { MEMORY_USED_MAX };
        (u128::from(used) * 100 > u128::from(most) * u128::from(share_max)).then(|| {
            let detail = format!("node {} holds {} of {}", node.id, human(used), human(most));
            let todo = "let keys make room (quorate namespace set default --eviction s3-fifo), raise --memory-max, or \
                        add a node and move groups; past the bound writes are refused";
            Finding::wrong("memory", detail, todo)
        })
    });
    all_or(full.collect(), "memory", "every node has room, or makes it")
}

/// Compares the memory of nodes with what `quorate plan` says of their keys.
fn planned(nodes: &[NodeView], groups: &[GroupView]) -> Vec<Finding> {
    let entries = |node: &NodeView| {
        let held = groups.iter().filter(|group| group.replicas.iter().any(|replica| replica.node == node.id));
        held.filter_map(|group| group.bytes).sum::<u64>()
    };
    let far = nodes.iter().filter(answers).filter_map(|node| {
        let (used, planned) = (node.memory_bytes?, node_memory(entries(node)));
        (used > planned * PLANNED_FACTOR_MAX).then(|| {
            let detail = format!(
                "node {} holds {}, and its keys should take {}",
                node.id,
                human(used),
                human(planned)
            );
            Finding::wrong(
                "plan",
                detail,
                "a backup or snapshot under way keeps old pages; if it stays, restart the node and report it",
            )
        })
    });
    all_or(far.collect(), "plan", "the nodes take as much memory as `quorate plan` says")
}

fn repair(nodes: &[NodeView]) -> Vec<Finding> {
    let hurt = nodes.iter().filter(|node| !node.repairing.is_empty()).map(|node| {
        let detail = format!(
            "node {} waits for snapshots of the groups {:?}: its own were damaged",
            node.id, node.repairing
        );
        Finding::wrong(
            "repair",
            detail,
            "it mends itself once a healthy replica runs; check the disk, it lost data",
        )
    });
    all_or(hurt.collect(), "repair", "nothing to repair")
}

fn versions(nodes: &[NodeView]) -> Vec<Finding> {
    let all: BTreeSet<&str> = nodes.iter().filter(answers).map(|node| node.version.as_str()).collect();
    let named = all.into_iter().collect::<Vec<_>>();
    let wrong = if named.len() > 1 {
        let detail = format!("the nodes run {}", named.join(" and "));
        vec![Finding::wrong(
            "versions",
            detail,
            "finish the upgrade: one node after the other, each ready before the next",
        )]
    } else {
        Vec::new()
    };
    all_or(wrong, "versions", format!("all nodes run {}", named.join(", ")))
}

fn clocks(nodes: &[NodeView]) -> Vec<Finding> {
    let clocks = nodes.iter().filter(answers).filter_map(|node| Some((node.clock_ms?, node.id)));
    let clocks: Vec<(u64, u64)> = clocks.collect();
    let (Some(first), Some(last)) = (clocks.iter().min(), clocks.iter().max()) else {
        return vec![Finding::well("clocks", "no node tells its clock")];
    };
    let apart = last.0 - first.0;
    let wrong = if apart > CLOCKS_APART_MAX_MS {
        let detail = format!("the clock of node {} is {apart} ms ahead of node {}'s", last.1, first.1);
        vec![Finding::wrong("clocks", detail, "have every node keep time by NTP (chronyc tracking shows it)")]
    } else {
        Vec::new()
    };
    all_or(wrong, "clocks", format!("at most {apart} ms apart"))
}

/// Checks the certificates. It compares each with the node's own clock, which is in the same answer.
fn certificates(nodes: &[NodeView]) -> Vec<Finding> {
    let all: Vec<(u64, i64)> = nodes
        .iter()
        .filter(answers)
        .filter_map(|node| {
            let (at_ms, now_ms) = (node.certificate_expires_ms?, node.clock_ms?);
            Some((node.id, (at_ms as i64).saturating_sub(now_ms as i64) / DAY_MS))
        })
        .collect();
    let soon = all.iter().filter(|(_, days)| *days < CERTIFICATE_DAYS_MIN).map(|(node, days)| {
        let detail = match days {
            ..=0 => format!("the certificate of node {node} has expired, or does within a day"),
            days => format!("the certificate of node {node} expires in {days} days"),
        };
        let todo = "put a new one in its place, the node takes it up by itself; for those of quorate tls init: \
                    quorate tls renew DIR NAME";
        Finding::wrong("tls", detail, todo)
    });
    let well = match all.iter().map(|(_, days)| days).min() {
        Some(days) => format!("no certificate expires within {days} days"),
        None => "no node has a certificate".to_owned(),
    };
    all_or(soon.collect(), "tls", well)
}

#[cfg(test)]
mod tests;
