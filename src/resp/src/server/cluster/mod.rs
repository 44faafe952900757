//! `CLUSTER`: describes nodes and slots to clients of Redis Cluster.

mod report;

use bytes::Bytes;
use quorate_base::limits::SCAN_KEYS_MAX;
use quorate_base::slot::{SLOTS, Slot, slot_of};
use tokio::time::Instant;

use super::client_args::number;
use super::{Call, help, no_subcommand, wrong_number};
use quorate_common::config::Consistency;
use quorate_common::limits::REQUEST_TIMEOUT_DEFAULT;
use quorate_node::{Scan, Scope};
use quorate_redis::errors;
use crate::session::Face;
use quorate_redis::protocol::Value;
use report::ClusterReport;

const HELP: &[&str] = &[
    "COUNTKEYSINSLOT <slot>",
    "    How many keys a slot has.",
    "GETKEYSINSLOT <slot> <count>",
    "    Some keys of a slot.",
    "INFO",
    "    The cluster in short.",
    "KEYSLOT <key>",
    "    The slot of a key.",
    "MYID",
    "    The id of this node.",
    "NODES",
    "    Every node with its slots.",
    "REPLICAS <node-id>",
    "    The replicas of a node's slots.",
    "SHARDS",
    "    Every group with its nodes.",
    "SLOTS",
    "    Every range of slots with its nodes.",
];

/// Returns the address of this node's master, if clients of Redis Cluster see this node as a replica.
pub(super) fn master(call: &Call<'_>) -> Option<(String, u16)> {
    if call.session.face == Face::Plain {
        return None;
    }
    let topology = call.shared.routes.current(call.node).ok()?;
    let report = ClusterReport { cluster: String::new(), topology: &topology };
    report.master_of(topology.me).map(|master| report.address(master))
}

/// Runs a subcommand.
pub(super) async fn run(call: &Call<'_>) -> Value {
    if call.session.face == Face::Plain {
        return Value::err("This instance has cluster support disabled");
    }
    let Some((subcommand, arguments)) = call.arguments.split_first() else {
        return Value::err("syntax error");
    };
    let topology = match call.shared.routes.current(call.node) {
        Ok(topology) => topology,
        Err(error) => return errors::answer(&error),
    };
    let report = ClusterReport { cluster: call.node.cluster_id().unwrap_or_default(), topology: &topology };
    let word = subcommand.to_ascii_lowercase();
    match (word.as_slice(), arguments) {
        (b"slots", []) => report.slots(),
        (b"shards", []) => report.shards(),
        (b"nodes", []) => Value::Verbatim(report.nodes()),
        (b"info", []) => Value::Verbatim(report.info()),
        (b"myid", []) => Value::Bulk(report.id(topology.me).into()),
        (b"keyslot", [key]) => Value::Int(slot_of(key).into()),
        (b"countkeysinslot", [slot]) => count_keys(call, slot).await,
        (b"getkeysinslot", [slot, count]) => keys(call, slot, count).await,
        (b"replicas" | b"slaves", [node]) => report.replicas_of(node),
        (b"help", []) => help("CLUSTER", HELP),
        (
            b"slots" | b"shards" | b"nodes" | b"info" | b"myid" | b"keyslot" | b"countkeysinslot"
            | b"getkeysinslot" | b"replicas" | b"slaves" | b"help",
            _,
        ) => wrong_number("cluster", subcommand),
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
            Value::err(format_args!("CLUSTER {subcommand} is not supported: `quorate` changes the cluster"))
        }
        _ => no_subcommand("CLUSTER", subcommand),
    }
}

fn slot(word: &Bytes) -> Result<Slot, Value> {
    let slot = number(word).and_then(|slot| Slot::try_from(slot).ok()).filter(|slot| *slot < SLOTS);
    slot.ok_or_else(|| Value::err("Invalid slot"))
}

async fn count_keys(call: &Call<'_>, word: &Bytes) -> Value {
    let slot = match slot(word) {
        Ok(slot) => slot,
        Err(value) => return value,
    };
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    match call.node.count(Scope::Slot(slot), deadline).await {
        Ok(held) => {
            let keys = held.get(&call.context.namespace).map_or(0, |held| held.keys);
            Value::Int(i64::try_from(keys).unwrap_or(i64::MAX))
        }
        Err(error) => errors::answer(&error),
    }
}

async fn keys(call: &Call<'_>, word: &Bytes, count: &Bytes) -> Value {
    let count = number(count).and_then(|count| usize::try_from(count).ok());
    let (slot, limit) = match (slot(word), count) {
        (Ok(_), Some(0)) => return Value::Array(Vec::new()),
        (Ok(slot), Some(count)) => (slot, count.min(SCAN_KEYS_MAX)),
        (Err(value), _) => return value,
        (_, None) => return Value::err("Invalid number of keys"),
    };
    let (namespace, scope) = (call.context.namespace, Scope::Slot(slot));
    let consistency = Consistency::Linearizable;
    let scan = Scan { namespace, scope, cursor: 0, limit, values: false, consistency };
    match call.node.scan(scan, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await {
        Ok(page) => {
            let key = |(key, _): (quorate_base::key::Key, _)| Bytes::copy_from_slice(key.user_key());
            Value::Array(page.found.into_iter().map(key).map(Value::Bulk).collect())
        }
        Err(error) => errors::answer(&error),
    }
}
