//! `CLUSTER`: describes nodes and slots to clients of Redis Cluster.

pub(super) mod topology;

use bytes::Bytes;
use quorate_commands::planners::args::syntax_error;
use quorate_commands::planners::keyspace::matching;
use quorate_commands::protocol::Value;
use quorate_config::Consistency;
use quorate_node::{Scan, Scope};
use quorate_primitives::limits::SCAN_KEYS_MAX;
use quorate_primitives::slot::{SLOTS, Slot, slot_of};
use topology::ClusterReport;

use super::{Call, help, number, subcommand_error};
use crate::session::ListenerKind;

const HELP: &[&str] = &[
    "COUNTKEYSINSLOT <slot>",
    "    Return the number of keys in a slot.",
    "GETKEYSINSLOT <slot> <count>",
    "    Return up to <count> keys of a slot.",
    "INFO",
    "    Return a summary of the cluster's state.",
    "KEYSLOT <key>",
    "    Return the slot of a key.",
    "MYID",
    "    Return the id of this node.",
    "NODES",
    "    List every node with its slots.",
    "REPLICAS <node-id>",
    "    List the replicas of a node's slots.",
    "SHARDS",
    "    List every group with its nodes.",
    "SLOTS",
    "    List every slot range with its nodes.",
];

/// Returns the address of this node's master, if clients of Redis Cluster see this node as a replica.
pub(super) fn master(call: &Call<'_>) -> Option<(String, u16)> {
    if call.session.listener_kind == ListenerKind::Standalone {
        return None;
    }
    let topology = call.shared.routes.current(call.node).ok()?;
    let report = ClusterReport { cluster: String::new(), topology: &topology };
    report.master_of(topology.me).map(|master| report.address(master))
}

/// Returns the lines of `INFO replication` for clients of Redis Cluster, or `None` on the standalone port or
/// if the topology is unknown.
pub(super) fn replication_info(call: &Call<'_>) -> Option<Vec<String>> {
    if call.session.listener_kind == ListenerKind::Standalone {
        return None;
    }
    let topology = call.shared.routes.current(call.node).ok()?;
    Some(ClusterReport { cluster: String::new(), topology: &topology }.replication_info())
}

pub(super) async fn run(call: &Call<'_>) -> Result<Value, Value> {
    if call.session.listener_kind == ListenerKind::Standalone {
        return Err(Value::err("This instance has cluster support disabled"));
    }

    let (subcommand, arguments) = call.arguments.split_first().ok_or_else(syntax_error)?;
    let name = subcommand.to_ascii_lowercase();
    let topology = match (&call.session.slot_map, name.as_slice()) {
        (Some(map), b"slots" | b"shards" | b"nodes") => map.reload(call.node)?.into(),
        _ => call.shared.routes.current(call.node)?,
    };
    let report =
        ClusterReport { cluster: call.node.storage().cluster_id().unwrap_or_default(), topology: &topology };

    Ok(match (name.as_slice(), arguments) {
        (b"slots", []) => report.slots(),
        (b"shards", []) => report.shards(),
        (b"nodes", []) => Value::Verbatim(report.nodes()),
        (b"info", []) => Value::Verbatim(report.info()),
        (b"myid", []) => Value::Bulk(report.id(topology.me).into()),
        (b"keyslot", [key]) => Value::Int(slot_of(key).into()),
        (b"countkeysinslot", [slot]) => count_keys(call, slot).await?,
        (b"getkeysinslot", [slot, count]) => keys(call, slot, count).await?,
        (b"replicas" | b"slaves", [node]) => report.replicas_of(node),
        (b"help", []) => help("CLUSTER", HELP),

        (
            b"count-failure-reports"
            | b"links"
            | b"meet"
            | b"failover"
            | b"forget"
            | b"reset"
            | b"replicate"
            | b"setslot",
            _,
        )
        | (b"addslots" | b"delslots" | b"addslotsrange" | b"delslotsrange" | b"flushslots", _) => {
            let subcommand = crate::reply::quoted(subcommand);
            Value::err(format_args!(
                "CLUSTER {subcommand} is not supported: use the `quorate` CLI to change the cluster"
            ))
        }
        _ => subcommand_error("CLUSTER", subcommand),
    })
}

fn slot(arg: &Bytes) -> Result<Slot, Value> {
    let slot = number(arg).and_then(|slot| Slot::try_from(slot).ok()).filter(|slot| *slot < SLOTS);
    slot.ok_or_else(|| Value::err("Invalid slot"))
}

async fn count_keys(call: &Call<'_>, arg: &Bytes) -> Result<Value, Value> {
    let usage = call.node.count(Scope::Slot(slot(arg)?), call.session.request(call.node)).await?;
    Ok(Value::count(usage.get(&call.context.namespace).map_or(0, |usage| usage.keys)))
}

async fn keys(call: &Call<'_>, arg: &Bytes, count: &Bytes) -> Result<Value, Value> {
    let scope = Scope::Slot(slot(arg)?);
    let limit = match number(count).and_then(|count| usize::try_from(count).ok()) {
        Some(0) => return Ok(Value::Array(Vec::new())),
        Some(count) => count.min(SCAN_KEYS_MAX),
        None => return Err(Value::err("Invalid number of keys")),
    };
    let namespace = call.context.namespace;
    let consistency = Consistency::Linearizable;
    let scan = Scan { namespace, scope, cursor: 0, limit, values: false, consistency };
    let page = call.node.scan(scan, call.session.request(call.node)).await?;
    Ok(Value::Array(matching(None, page.found.into_iter().map(|(key, _)| key)).collect()))
}
