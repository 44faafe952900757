//! The Redis Sentinel protocol: `SENTINEL` and the `+switch-master` event.
//!
//! Replies have the shapes of Redis Sentinel's. Fields that do not apply are omitted. The first five keep their
//! positions, because some clients index the RESP2 array.

use bytes::Bytes;
use quorate_cluster::{SentinelNode, SentinelView};
use quorate_commands::commands::args::syntax_error;
use quorate_commands::protocol::Value;

use super::{Call, help, host_and_port, redis_node_id, subcommand_error};
use crate::RespShared;
use crate::pubsub::SWITCH_MASTER;
use crate::reply::quoted;
use crate::session::ListenerKind;

const HELP: &[&str] = &[
    "GET-MASTER-ADDR-BY-NAME <master-name>",
    "    Return the host and port of the master.",
    "MASTER <master-name>",
    "    Show the state of the master.",
    "MASTERS",
    "    Show a list with the state of the master.",
    "MYID",
    "    Return the id of this node.",
    "REPLICAS <master-name>",
    "    Return an empty list: every node serves as a master.",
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

pub(super) async fn run(call: &Call<'_>) -> Value {
    if call.session.listener_kind == ListenerKind::Cluster {
        return Value::err("SENTINEL is not available on the cluster port: use the standalone port");
    }
    let Some((subcommand, arguments)) = call.arguments.split_first() else { return syntax_error() };
    let sentinel = call.node.sentinel();
    let cluster = call.node.storage().cluster_id().unwrap_or_default();
    let master_name = call.shared.config.sentinel_master_name.as_str();
    let is_known = |name: &[u8]| name == master_name.as_bytes();
    let describe = |view: SentinelView| describe_master(&cluster, master_name, &view);
    let lower_case = subcommand.to_ascii_lowercase();
    match (lower_case.as_slice(), arguments) {
        (b"get-master-addr-by-name", [name]) if !is_known(name) => Value::NullArray,
        (b"master" | b"replicas" | b"slaves" | b"sentinels", [name]) if !is_known(name) => no_such_master(),
        (b"get-master-addr-by-name", [_]) => match sentinel.settled_view().await {
            Some(view) if !view.master.is_down => {
                let (host, port) = host_and_port(&view.master.address);
                Value::Array(vec![bulk(host), bulk(port)])
            }
            // This reply has no flags. After a null, clients query the next Sentinel and keep retrying.
            _ => Value::NullArray,
        },
        (b"master", [_]) => sentinel.settled_view().await.map_or_else(no_such_master, describe),
        (b"masters", []) => Value::Array(sentinel.settled_view().await.into_iter().map(describe).collect()),
        (b"replicas" | b"slaves", [_]) => Value::Array(Vec::new()),
        (b"sentinels", [_]) => {
            let others = sentinel.view().map(|view| view.others).unwrap_or_default();
            Value::Array(others.iter().map(|node| describe_sentinel(&cluster, node)).collect())
        }
        (b"myid", []) => bulk(redis_node_id(&cluster, call.node.id())),
        (b"help", []) => help("SENTINEL", HELP),
        (
            b"ckquorum"
            | b"config"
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

fn no_such_master() -> Value {
    Value::err("No such master with that name")
}

fn describe_master(cluster: &str, name: &str, view: &SentinelView) -> Value {
    let flags = if view.master.is_down { "s_down,master,disconnected" } else { "master" };
    let mut fields = common_fields(cluster, name, &view.master, flags);
    fields.extend([
        (Value::text("role-reported"), Value::text("master")),
        (Value::text("config-epoch"), bulk(view.epoch)),
        (Value::text("num-slaves"), Value::text("0")),
        (Value::text("num-other-sentinels"), bulk(view.others.len())),
        (Value::text("quorum"), bulk(view.quorum)),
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
