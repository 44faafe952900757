//! The Redis Sentinel protocol: `SENTINEL` and the `+switch-master` event.
//!
//! Quorate needs no Sentinels, but imitates them so that Sentinel clients can fail over. Every node acts as
//! a Sentinel, and reports one node as the *master* to which clients should connect. That is not a Raft
//! role: every node accepts writes.
//!
//! Replies have the shapes of Redis Sentinel's. Fields that do not apply are omitted. The first five fields
//! keep their positions, because some clients index the RESP2 array.

use bytes::Bytes;
use quorate_cluster::{SentinelNode, SentinelView};
use quorate_commands::planners::args::syntax_error;
use quorate_commands::protocol::Value;

use super::{Call, help, host_and_port, redis_node_id, subcommand_error};
use crate::RespShared;
use crate::pubsub::SWITCH_MASTER;
use crate::reply::quoted;
use crate::session::ListenerKind;
use quorate_node::routing::Ending;

const HELP: &[&str] = &[
    "CKQUORUM <master-name>",
    "    Check that enough nodes are up to replace the master.",
    "GET-MASTER-ADDR-BY-NAME <master-name>",
    "    Return the host and port of the master.",
    "MASTER <master-name>",
    "    Show the state of the master.",
    "MASTERS",
    "    Show a list with the state of the master.",
    "MYID",
    "    Return the id of this node.",
    "REPLICAS <master-name>",
    "    Show the state of the nodes that clients can use as replicas.",
    "SENTINELS <master-name>",
    "    Show the state of the other nodes.",
];

/// Sends `+switch-master` to this node's subscribers. Every node observes the change itself.
pub(crate) fn publish_switch(shared: &RespShared, old_address: &str, new_address: &str) {
    let (old_host, old_port) = host_and_port(old_address);
    let (new_host, new_port) = host_and_port(new_address);
    let text = format!("{} {old_host} {old_port} {new_host} {new_port}", shared.config.sentinel_master_name);
    shared.broker.publish(false, &Bytes::from_static(SWITCH_MASTER.as_bytes()), &Bytes::from(text));
}

/// Ends the standalone connections, except those that use this node as a Sentinel and wait for its events.
pub(crate) fn disconnect_clients(shared: &RespShared) {
    let listeners = shared.broker.subscriber_ids(&Bytes::from_static(SWITCH_MASTER.as_bytes()));
    for client in shared.standalone.all().iter().filter(|client| !listeners.contains(&client.id)) {
        client.presence.record(Ending::Left);
    }
}

pub(super) async fn run(call: &Call<'_>) -> Value {
    if call.session.listener_kind == ListenerKind::Cluster {
        return Value::err("SENTINEL is not available on the cluster port: use the standalone port");
    }

    let Some((subcommand, arguments)) = call.arguments.split_first() else { return syntax_error() };

    // `settled_view` differs from `view` in that it first waits briefly if the master may be about to
    // change.
    let sentinel = call.node.sentinel();
    let cluster = call.node.storage().cluster_id().unwrap_or_default();
    let master_name = call.shared.config.sentinel_master_name.as_str();
    let is_known = |name: &[u8]| name == master_name.as_bytes();
    let describe = |view: SentinelView| describe_master(&cluster, master_name, &view);

    let lower_case = subcommand.to_ascii_lowercase();
    match (lower_case.as_slice(), arguments) {
        (b"get-master-addr-by-name", [name]) if !is_known(name) => Value::NullArray,
        (b"ckquorum" | b"master" | b"replicas" | b"slaves" | b"sentinels", [name]) if !is_known(name) => {
            no_such_master()
        }
        (b"get-master-addr-by-name", [_]) => match sentinel.settled_view().await {
            Some(view) if !view.master.is_down => {
                let (host, port) = host_and_port(&view.master.address);
                Value::Array(vec![bulk(host), bulk(port)])
            }
            // This reply cannot mark the master as down, so it is null instead. Clients then query
            // the next Sentinel and keep retrying.
            _ => Value::NullArray,
        },
        (b"master", [_]) => sentinel.settled_view().await.map_or_else(no_such_master, describe),
        (b"masters", []) => Value::Array(sentinel.settled_view().await.into_iter().map(describe).collect()),
        (b"ckquorum", [_]) => sentinel.view().map_or_else(no_such_master, |view| check_quorum(&view)),
        (b"slaves", [_]) if may_be_predis(call) => Value::Array(Vec::new()),
        (b"replicas" | b"slaves", [_]) => {
            let Some(view) = sentinel.settled_view().await else { return Value::Array(Vec::new()) };
            Value::Array(
                view.replicas.iter().map(|node| describe_replica(&cluster, node, &view.master)).collect(),
            )
        }
        (b"sentinels", [_]) => {
            let others = sentinel.view().map(|view| view.others).unwrap_or_default();
            Value::Array(others.iter().map(|node| describe_sentinel(&cluster, node)).collect())
        }
        (b"myid", []) => bulk(redis_node_id(&cluster, call.node.id())),
        (b"help", []) => help("SENTINEL", HELP),

        (
            b"config"
            | b"debug"
            | b"failover"
            | b"flushconfig"
            | b"info-cache"
            | b"is-master-down-by-addr"
            | b"monitor"
            | b"pending-scripts"
            | b"remove"
            | b"reset"
            | b"set"
            | b"simulate-failure",
            _,
        ) => Value::err(format_args!(
            "SENTINEL {} is not supported: the cluster chooses the master automatically. Use the `quorate` CLI to \
             inspect or change the cluster",
            quoted(subcommand)
        )),
        _ => subcommand_error("SENTINEL", subcommand),
    }
}

/// Returns whether the client may be Predis, most of whose versions do not name their library. Predis sends
/// its reads to any node that `SENTINEL SLAVES` lists, and fails them if that node reports the role
/// `master`, as every node does. It therefore gets an empty list, with which it uses the master.
fn may_be_predis(call: &Call<'_>) -> bool {
    let [library, _] = &*call.session.client.library.lock();
    library.is_empty() || library.starts_with(b"predis")
}

/// Returns whether an `INFO` may be the one with which ioredis checks a new connection. The reply then
/// omits the role. ioredis rejects a node whose role is not the one that it has requested from a Sentinel,
/// but accepts a node that reports none, and every node can serve both roles.
pub(super) fn is_role_check(call: &Call<'_>) -> bool {
    call.arguments.is_empty() && call.session.client.library.lock()[0].starts_with(b"ioredis")
}

/// Returns the lines of `INFO sentinel`.
pub(super) fn info(call: &Call<'_>) -> Vec<String> {
    if call.session.listener_kind == ListenerKind::Cluster {
        return Vec::new();
    }
    let Some(view) = call.node.sentinel().view() else { return vec!["sentinel_masters:0".to_owned()] };
    let (host, port) = host_and_port(&view.master.address);
    let master = format!(
        "master0:name={},status={},address={host}:{port},slaves={},sentinels={}",
        call.shared.config.sentinel_master_name,
        if view.master.is_down { "sdown" } else { "ok" },
        view.replicas.len(),
        view.others.len() + 1,
    );
    vec!["sentinel_masters:1".to_owned(), master]
}

fn check_quorum(&SentinelView { usable, quorum, .. }: &SentinelView) -> Value {
    if usable >= quorum {
        Value::Status(format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        ))
    } else {
        Value::Error(format!(
            "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the majority of {quorum} and \
             authorize a failover"
        ))
    }
}

fn no_such_master() -> Value {
    Value::err("No such master with that name")
}

fn describe_master(cluster: &str, name: &str, view: &SentinelView) -> Value {
    let flags = if view.master.is_down { "s_down,master,disconnected" } else { "master" };
    let mut fields = common_fields(cluster, name, &view.master, flags);
    fields.extend([
        (Value::text("role-reported"), Value::text("master")),
        (Value::text("config-epoch"), bulk(view.epoch)),
        (Value::text("num-slaves"), bulk(view.replicas.len())),
        (Value::text("num-other-sentinels"), bulk(view.others.len())),
        (Value::text("quorum"), bulk(view.quorum)),
    ]);
    Value::Map(fields)
}

fn describe_replica(cluster: &str, node: &SentinelNode, master: &SentinelNode) -> Value {
    let flags = if node.is_down { "s_down,slave,disconnected" } else { "slave" };
    let (host, port) = host_and_port(&master.address);
    let mut fields = common_fields(cluster, &node.address, node, flags);
    fields.extend([
        (Value::text("master-link-status"), Value::text(if node.is_down { "err" } else { "ok" })),
        (Value::text("master-host"), bulk(host)),
        (Value::text("master-port"), bulk(port)),
    ]);
    Value::Map(fields)
}

fn describe_sentinel(cluster: &str, node: &SentinelNode) -> Value {
    let flags = if node.is_down { "s_down,sentinel,disconnected" } else { "sentinel" };
    Value::Map(common_fields(cluster, &redis_node_id(cluster, node.id), node, flags))
}

fn common_fields(cluster: &str, name: &str, node: &SentinelNode, flags: &'static str) -> Vec<(Value, Value)> {
    let (host, port) = host_and_port(&node.address);
    vec![
        (Value::text("name"), bulk(name)),
        (Value::text("ip"), bulk(host)),
        (Value::text("port"), bulk(port)),
        (Value::text("runid"), bulk(redis_node_id(cluster, node.id))),
        (Value::text("flags"), Value::text(flags)),
    ]
}

/// Redis Sentinel sends every value as a bulk string, including numbers.
fn bulk(value: impl ToString) -> Value {
    Value::Bulk(Bytes::from(value.to_string()))
}
