//! Connection and server commands: their dispatch and shared helpers.

pub(crate) mod acl;
mod cache_commands;
mod client_command;
mod cluster;
mod command;
mod config;
pub(crate) mod connection;
mod info;
mod latency;
mod misc_commands;
pub(crate) mod pubsub;
pub(crate) mod sentinel;
mod slowlog;
mod tracking;
mod upkeep;
pub(crate) mod wait;

use bytes::Bytes;
use quorate_cluster::ClusterNode;
use quorate_commands::errors::{self, UNAVAILABLE};
use quorate_commands::plan::Context;
use quorate_commands::planners::spec::{Property, Spec};
use quorate_commands::protocol::Value;

use crate::reply::unknown_subcommand;
use crate::scripting::{commands, functions};
use crate::session::Session;
use crate::{RespShared, command_table, transaction};

pub(crate) use crate::command_table::{EvalVariant, ScriptSource, ServerCommand};
pub(crate) use cluster::topology::{host_and_port, redis_node_id};
pub(crate) use misc_commands::time;

/// One invocation of a connection or server command.
pub(crate) struct Call<'a> {
    pub(crate) shared: &'a RespShared,
    pub(crate) node: &'a ClusterNode,
    pub(crate) context: Context,
    pub(crate) session: &'a mut Session,
    /// The arguments after the name of the command.
    pub(crate) arguments: &'a [Bytes],
}

/// Returns the error for a command that is not allowed between `MULTI` and `EXEC`.
pub(crate) fn transaction_rejection(spec: &'static Spec, arguments: &[Bytes]) -> Option<Value> {
    spec.call_has(arguments, Property::NoMulti).then(errors::not_in_transaction)
}

/// Executes a server command. Returns `None` if it has no reply.
pub(crate) async fn run(server: ServerCommand, call: &mut Call<'_>) -> Option<Value> {
    Some(match server {
        ServerCommand::Acl => flatten(acl::run(call).await),
        ServerCommand::Asking => Value::OK,
        ServerCommand::Auth => connection::auth(call),
        ServerCommand::Bgsave => upkeep::bgsave(call),
        ServerCommand::CacheInvalidate => cache_commands::invalidate(call).await,
        ServerCommand::Client => return client_command::run(call).await,
        ServerCommand::Cluster => flatten(cluster::run(call).await),
        ServerCommand::Command => command::run(call),
        ServerCommand::Config => config::run(call).await,
        ServerCommand::Debug => misc_commands::debug(call).await,
        ServerCommand::Discard => transaction::discard(call),
        ServerCommand::Echo => connection::echo(call.arguments),
        ServerCommand::Eval(variant) => {
            let sent = [(variant, call.arguments)];
            commands::eval_batch(call, &sent).await.pop().unwrap_or(Value::Null)
        }
        ServerCommand::Exec => transaction::exec(call).await,
        ServerCommand::Function => flatten(functions::run(call).await),
        ServerCommand::Hello => flatten(connection::hello(call)),
        ServerCommand::Info => info::run(call).await,
        ServerCommand::Lastsave => upkeep::lastsave(call),
        ServerCommand::Latency => latency::run(call),
        ServerCommand::Module => upkeep::module(call),
        ServerCommand::Monitor => pubsub::monitor(call),
        ServerCommand::Multi => transaction::multi(call),
        ServerCommand::Ping if call.session.is_resp2_subscriber() => connection::pong(call.arguments),
        ServerCommand::Ping if connection::is_unavailable(call) => Value::Error(UNAVAILABLE.to_owned()),
        ServerCommand::Ping => connection::ping(call.arguments),
        ServerCommand::Publish => pubsub::publish(call, false).await,
        ServerCommand::Pubsub => pubsub::pubsub(call).await,
        ServerCommand::Quit => connection::quit(call),
        ServerCommand::Readonly => connection::readonly(call, true),
        ServerCommand::Readwrite => connection::readonly(call, false),
        ServerCommand::Reset => connection::reset(call),
        ServerCommand::Role => info::role(call),
        ServerCommand::Save => upkeep::save(call).await,
        ServerCommand::Script => commands::script(call).await,
        ServerCommand::Select => flatten(connection::select(call)),
        ServerCommand::Sentinel => sentinel::run(call).await,
        ServerCommand::Shutdown => return upkeep::shutdown(call).await.err(),
        ServerCommand::Slowlog => slowlog::run(call),
        ServerCommand::Spublish => pubsub::publish(call, true).await,
        ServerCommand::Subscribe(kind) => pubsub::subscribe(call, kind).await,
        ServerCommand::Time => misc_commands::time(call.context.wall_ms),
        ServerCommand::Unsubscribe(kind) => pubsub::unsubscribe(call, kind).await,
        ServerCommand::Unwatch => connection::unwatch(call),
        // Outside a transaction `WAIT` may block, so the executor calls `wait::attempt` instead.
        ServerCommand::Wait => wait::in_transaction(call).await,
        ServerCommand::WaitAof => wait::wait_aof(call).await,
        ServerCommand::Watch => flatten(transaction::watch(call).await),
    })
}

/// Returns the reply of a command, whether it succeeded or failed.
fn flatten(result: Result<Value, Value>) -> Value {
    result.unwrap_or_else(|error| error)
}

fn number(arg: &Bytes) -> Option<i64> {
    std::str::from_utf8(arg).ok()?.parse().ok()
}

/// Returns the error for a call that matches no form of a subcommand: the arity error if the command table
/// has the subcommand.
pub(crate) fn subcommand_error(command: &str, subcommand: &[u8]) -> Value {
    match command_table::find(command.as_bytes()).and_then(|entry| entry.spec.subcommand(subcommand)) {
        Some(spec) => Value::err(format_args!("wrong number of arguments for '{}' command", spec.name)),
        None => unknown_subcommand(command, subcommand),
    }
}

pub(crate) fn help(command: &'static str, lines: &[&'static str]) -> Value {
    let head = Value::Bulk(Bytes::from(format!("{command} <subcommand> [<arg> ...]. Subcommands are:")));
    Value::Array([head].into_iter().chain(lines.iter().map(|line| Value::Simple(line))).collect())
}
