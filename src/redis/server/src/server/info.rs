//! `INFO` and `ROLE`: server information and statistics, with the sections and field names that Redis clients
//! expect. Fields that do not apply are omitted.

use std::fmt::{Display, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_auth::Right;
use quorate_cluster::limits::VIEW_TIMEOUT;
use quorate_commands::REDIS_VERSION;
use quorate_commands::planners::args::is_keyword;
use quorate_commands::protocol::Value;
use quorate_node::{KeyCount, MemoryUsage, Scope, cpu_seconds};
use quorate_primitives::key::NamespaceId;
use tokio::time::Instant;

use super::{Call, cluster, config, redis_node_id, sentinel};
use crate::metrics::info_counters::Totals;
use crate::session::ListenerKind;

/// The `name:value` lines of a section.
type InfoLines = Vec<String>;

/// A section: its name, whether it is included by default, and the function that renders it.
type Section = (&'static str, bool, fn(&Call<'_>, &Totals) -> InfoLines);

/// All sections except `Sentinel`, and `Keyspace`, which requires querying the groups.
const SECTIONS: &[Section] = &[
    ("Server", true, server),
    ("Clients", true, clients),
    ("Memory", true, memory),
    ("Persistence", true, persistence),
    ("Stats", true, stats),
    ("Replication", true, replication),
    ("CPU", true, cpu),
    ("Commandstats", false, commandstats),
    ("Errorstats", true, errorstats),
    ("Cluster", true, cluster_mode),
    ("Quorate", true, quorate),
];
const KEYSPACE: &str = "Keyspace";
const SENTINEL: &str = "Sentinel";
/// The sections that show the activity of other clients. A user that is limited to some namespaces sees
/// them only with the right `metrics` or `admin`.
const RESTRICTED: [&str; 4] = ["Stats", "CPU", "Commandstats", "Errorstats"];

pub(super) async fn run(call: &Call<'_>) -> Value {
    let all = |arg: &[u8]| is_keyword(arg, "all") || is_keyword(arg, "everything");
    let is_requested = |name: &str, default: bool| {
        let named = |arg: &[u8]| is_keyword(arg, name) || all(arg) || default && is_keyword(arg, "default");
        call.arguments.is_empty() && default || call.arguments.iter().any(|arg| named(arg))
    };

    let mut text = String::new();
    let mut section = |name: &str, lines: InfoLines| {
        let gap = if text.is_empty() { "" } else { "\r\n" };
        // Writing to a string cannot fail.
        let _ = write!(text, "{gap}# {name}\r\n");
        for line in &lines {
            // A value such as the zone or an error must not begin another line.
            text.extend(line.chars().map(|character| if character.is_control() { ' ' } else { character }));
            text.push_str("\r\n");
        }
    };

    let totals = call.shared.metrics.since_reset(call.node);
    for (name, _, lines) in SECTIONS.iter().filter(|(name, default, _)| is_requested(name, *default)) {
        if !RESTRICTED.contains(name) || may_see_metrics(call) {
            section(name, lines(call, &totals));
        }
    }

    // Monitoring tools treat a server as a Sentinel if `INFO ALL` has this section, so it is
    // included only if the client requests it by name.
    if call.arguments.iter().any(|arg| is_keyword(arg, SENTINEL)) {
        section(SENTINEL, sentinel::info(call));
    }
    if is_requested(KEYSPACE, true) {
        section(KEYSPACE, keys(call).await);
    }

    Value::Verbatim(text)
}

/// The statistics cover all namespaces, so a user that is limited to some needs a right to see them.
fn may_see_metrics(call: &Call<'_>) -> bool {
    call.session.client.is_allowed(|caller| {
        caller.namespaces().is_none() || caller.has_right(Right::Metrics) || caller.has_right(Right::Admin)
    })
}

fn line(name: &str, value: impl Display) -> String {
    format!("{name}:{value}")
}

/// Returns the lines `name` and `name_human` for a size.
fn size_lines(name: &str, bytes: u64) -> [String; 2] {
    [line(name, bytes), format!("{name}_human:{}", human_size(bytes))]
}

/// Formats a size as Redis does: `1023B`, `1.50K`, `2.00G`.
fn human_size(bytes: u64) -> String {
    let units = [('P', 50), ('T', 40), ('G', 30), ('M', 20), ('K', 10)];
    match units.into_iter().find(|&(_, bits)| bytes >= 1_u64 << bits) {
        Some((unit, bits)) => format!("{:.2}{unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes}B"),
    }
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

pub(super) fn mode(call: &Call<'_>) -> &'static str {
    match call.session.listener_kind {
        ListenerKind::Standalone => "standalone",
        ListenerKind::Cluster => "cluster",
    }
}

fn server(call: &Call<'_>, _: &Totals) -> InfoLines {
    let up = call.shared.started_at.elapsed().as_secs();
    vec![
        line("redis_version", REDIS_VERSION),
        line("redis_mode", mode(call)),
        line("os", std::env::consts::OS),
        line("arch_bits", usize::BITS),
        line("multiplexing_api", "epoll"),
        line("process_id", std::process::id()),
        line("run_id", &call.shared.run_id),
        line("tcp_port", call.session.client.local.port()),
        line("server_time_usec", call.context.wall_ms.as_ms() * 1000),
        line("uptime_in_seconds", up),
        line("uptime_in_days", up / 86_400),
        line("availability_zone", &call.node.config().zone),
    ]
}

fn clients(call: &Call<'_>, _: &Totals) -> InfoLines {
    let clients = call.shared.clients(call.session.listener_kind).all();
    let [tracking, ..] = call.shared.tracker.counts();
    vec![
        line("connected_clients", clients.len()),
        line("blocked_clients", clients.iter().filter(|client| client.is_blocked()).count()),
        line("tracking_clients", tracking),
        line("pubsub_clients", clients.iter().filter(|client| client.is_subscriber()).count()),
        line("watching_clients", clients.iter().filter(|client| client.is_watching.load(Relaxed)).count()),
        line("maxclients", call.node.config().resp_connections),
    ]
}

fn memory(call: &Call<'_>, _: &Totals) -> InfoLines {
    let MemoryUsage { used_bytes, map_bytes, peak_bytes, resident_bytes, gap_bytes, system_bytes } =
        call.node.storage().memory_usage();

    let mut lines = Vec::from(size_lines("used_memory", used_bytes));
    if let Some(resident) = resident_bytes {
        lines.extend(size_lines("used_memory_rss", resident));
        lines.push(format!("mem_fragmentation_ratio:{:.2}", ratio(resident, used_bytes)));
        lines.push(line("mem_fragmentation_bytes", i128::from(resident) - i128::from(used_bytes)));
        lines.push(line("allocator_frag_bytes", gap_bytes));
    }

    lines.extend(size_lines("used_memory_peak", peak_bytes));
    lines.extend([
        format!("used_memory_peak_perc:{:.2}%", 100.0 * ratio(used_bytes, peak_bytes)),
        line("used_memory_overhead", used_bytes - map_bytes),
        line("used_memory_dataset", map_bytes),
        format!("used_memory_dataset_perc:{:.2}%", 100.0 * ratio(map_bytes, used_bytes)),
    ]);

    if let Some(system) = system_bytes {
        lines.extend(size_lines("total_system_memory", system));
    }
    lines.extend(size_lines("maxmemory", config::maxmemory(call)));
    lines.extend([
        line("maxmemory_policy", config::maxmemory_policy(call)),
        line("mem_clients_normal", call.shared.starting.client_memory().used()),
        line("number_of_cached_scripts", call.shared.scripts.count()),
    ]);
    lines
}

/// Returns the section `Persistence`. `loading` is 1 whenever `PING` would fail with `LOADING`. The `rdb`
/// fields describe the dump, or else snapshots, and the `aof` fields describe the Raft log, which has every
/// write. An I/O error stops the node, so a full disk is the only failure of the log that it can report.
fn persistence(call: &Call<'_>, _: &Totals) -> InfoLines {
    let saves = call.node.storage().save_status();
    let status = |has_failed| if has_failed { "err" } else { "ok" };
    let seconds = |time: Option<Duration>| time.map_or(-1, |time| time.as_secs().cast_signed());
    vec![
        line("loading", u8::from(super::connection::is_unavailable(call))),
        line("rdb_changes_since_last_save", saves.changes),
        line("rdb_bgsave_in_progress", u8::from(saves.running_for.is_some())),
        line("rdb_last_save_time", saves.saved_ms.as_ms() / 1000),
        line("rdb_last_bgsave_status", status(saves.has_failed)),
        line("rdb_last_bgsave_time_sec", seconds(saves.last_took)),
        line("rdb_current_bgsave_time_sec", seconds(saves.running_for)),
        line("rdb_saves", saves.count),
        line("aof_enabled", 1),
        line("aof_rewrite_in_progress", 0),
        line("aof_last_write_status", status(call.node.storage().is_disk_full())),
        line("aof_current_size", saves.log_bytes),
    ]
}

fn stats(call: &Call<'_>, totals: &Totals) -> InfoLines {
    let [_, keys, items, prefixes] = call.shared.tracker.counts();
    let [channels, patterns, shard_channels] = call.shared.broker.topic_counts();

    // The rates are per second.
    let [commands, bytes_in, bytes_out] = call.shared.metrics.rates();
    let gauges = [
        line("instantaneous_ops_per_sec", commands),
        format!("instantaneous_input_kbps:{:.2}", ratio(bytes_in, 1024)),
        format!("instantaneous_output_kbps:{:.2}", ratio(bytes_out, 1024)),
        line("pubsub_channels", channels),
        line("pubsub_patterns", patterns),
        line("pubsubshard_channels", shard_channels),
        line("tracking_total_keys", keys),
        line("tracking_total_items", items),
        line("tracking_total_prefixes", prefixes),
    ];
    totals.stats.iter().map(|(name, count)| line(name, count)).chain(gauges).collect()
}

/// On the standalone port every node is a master without replicas, because it accepts writes to any key.
fn replication(call: &Call<'_>, _: &Totals) -> InfoLines {
    let alone = || {
        let role = (!sentinel::is_role_check(call)).then(|| line("role", "master"));
        role.into_iter().chain([line("connected_slaves", 0)]).collect()
    };
    let mut lines = cluster::replication_info(call).unwrap_or_else(alone);
    // All nodes of a cluster report the same replication id, because they share one history. It is built
    // like the id of node 0, which does not exist.
    lines.extend(call.node.storage().cluster_id().map(|id| line("master_replid", redis_node_id(&id, 0))));
    lines
}

fn cpu(_: &Call<'_>, _: &Totals) -> InfoLines {
    let Some([user, system]) = cpu_seconds() else { return Vec::new() };
    vec![format!("used_cpu_sys:{system:.6}"), format!("used_cpu_user:{user:.6}")]
}

/// `ROLE`. There is no replication stream, so the offset is 0, as on a Redis server that never had a replica.
pub(super) fn role(call: &Call<'_>) -> Value {
    Value::Array(match cluster::master(call) {
        None => vec![Value::text("master"), Value::Int(0), Value::Array(Vec::new())],
        Some((host, port)) => vec![
            Value::text("slave"),
            Value::Bulk(host.into()),
            Value::Int(port.into()),
            Value::text("connected"),
            Value::Int(0),
        ],
    })
}

fn commandstats(call: &Call<'_>, _: &Totals) -> InfoLines {
    let lines = call.shared.metrics.commands_since_reset().into_iter().map(|(name, stats)| {
        let each_us = stats.total_us as f64 / stats.calls.max(1) as f64;
        format!(
            "cmdstat_{name}:calls={},usec={},usec_per_call={each_us:.2},rejected_calls={},failed_calls={}",
            stats.calls, stats.total_us, stats.rejected, stats.failed
        )
    });
    lines.collect()
}

fn errorstats(_: &Call<'_>, totals: &Totals) -> InfoLines {
    totals.errors.iter().map(|(code, count)| format!("errorstat_{code}:count={count}")).collect()
}

fn cluster_mode(call: &Call<'_>, _: &Totals) -> InfoLines {
    vec![line("cluster_enabled", u8::from(call.session.listener_kind == ListenerKind::Cluster))]
}

fn quorate(call: &Call<'_>, _: &Totals) -> InfoLines {
    let [replicas, leaderships] = call.node.storage().replicas_and_leaderships();
    vec![
        line("quorate_version", env!("CARGO_PKG_VERSION")),
        line("quorate_node", call.node.id()),
        line("quorate_ready", u8::from(call.node.status().ready().ready)),
        line("quorate_replicas", replicas),
        line("quorate_leaderships", leaderships),
        line("quorate_consistency", call.session.consistency.name()),
    ]
}

/// Returns the number of keys in each database, as `DBSIZE` counts them. The timeout is short, because
/// operators need `INFO` even while a group has no leader.
async fn keys(call: &Call<'_>) -> InfoLines {
    let scope = match call.session.listener_kind {
        ListenerKind::Standalone => Scope::All,
        ListenerKind::Cluster => Scope::LedHere,
    };
    if scope == Scope::LedHere && !call.node.storage().data_groups().any(|group| group.leads()) {
        return Vec::new();
    }

    let line = |(number, KeyCount { keys, expiring, ttl_ms, .. }): (NamespaceId, KeyCount)| {
        format!("db{number}:keys={keys},expires={expiring},avg_ttl={ttl_ms}")
    };
    let is_visible = |number: NamespaceId| {
        let may_read = call.session.client.is_allowed(|caller| caller.may_read_all(number, b""));
        number < call.node.namespaces().databases() && (may_read || may_see_metrics(call))
    };
    let deadline = Instant::now() + VIEW_TIMEOUT;
    let counted = async {
        let counts = call.node.count(scope, call.session.requesters.until(deadline)).await?;
        call.node.namespaces().catch_up_with_groups(deadline).await.map(|_| counts)
    };
    match counted.await {
        Ok(counts) => counts.into_iter().filter(|(number, _)| is_visible(*number)).map(line).collect(),
        Err(error) => vec![format!("# Unavailable: {}", error.detail)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_as_in_redis() {
        let sizes = [0, 1023, 1024, 1_228_464, 25_273_536_512].map(human_size);
        assert_eq!(sizes, ["0B", "1023B", "1.00K", "1.17M", "23.54G"]);
    }
}
