//! Refuses the database numbers of deleted namespaces, because no backup would restore keys that were
//! written to them. (A *namespace* is a keyspace that Redis clients select as a database.) A *planner*,
//! which translates a Redis command into operations on keys, has no cluster state and knows only the range
//! of valid numbers. The numbers that are missing from that range are therefore checked here.

use bytes::Bytes;
use quorate_cluster::ClusterNode;
use quorate_commands::plan::{Context, Plan};
use quorate_commands::planners::args::small_integer;
use quorate_commands::protocol::Value;
use quorate_primitives::key::NamespaceId;
use quorate_state::command::Command;

use crate::command_table::{CommandKind, ServerCommand};

/// Checks a number that a command names, with the same error as for a number that was never assigned.
pub(crate) fn check_exists(node: &ClusterNode, database: NamespaceId) -> Result<(), Value> {
    if node.namespaces().exists(database) { Ok(()) } else { Err(Value::err("DB index is out of range")) }
}

/// Refuses a command that uses keys if the selected database was deleted. Others, such as `SELECT`, still
/// work.
pub(crate) fn check_selected(
    node: &ClusterNode,
    kind: CommandKind,
    selected: NamespaceId,
) -> Result<(), Value> {
    let uses_keys = matches!(
        kind,
        CommandKind::Data(_)
            | CommandKind::Server(
                ServerCommand::Eval(_) | ServerCommand::Watch | ServerCommand::CacheInvalidate
            )
    );
    if !uses_keys || node.namespaces().exists(selected) {
        return Ok(());
    }
    Err(Value::err(format_args!("database {selected} was deleted; SELECT another database")))
}

/// Checks the destination database of `MOVE` and `COPY`.
#[inline]
pub(crate) fn check_plan(node: &ClusterNode, context: &Context, plan: &Plan) -> Result<(), Value> {
    if let Plan::Write { commands, .. } = plan {
        let mut first = commands.first();

        // `CACHE.ONCE` wraps the actual command.
        if let Some(once @ Command::Guarded(_)) = first {
            first = once.nested().next();
        }
        let destination = match first {
            Some(Command::Rename(rename)) => rename.to.namespace(),
            Some(Command::Copy(copy)) => copy.to.namespace(),
            _ => context.namespace,
        };
        if destination != context.namespace {
            check_exists(node, destination)?;
        }
    }
    Ok(())
}

/// Returns the database that the arguments of `SELECT` name.
pub(crate) fn parse_select(context: &Context, arguments: &[Bytes]) -> Result<NamespaceId, Value> {
    let number = small_integer(arguments.first().map_or(&[][..], |number| number))?;
    match NamespaceId::try_from(number) {
        Ok(namespace) if namespace < context.databases => Ok(namespace),
        // The cluster port offers only database 0.
        _ if context.databases == 1 => Err(Value::err("SELECT is not allowed in cluster mode")),
        _ => Err(Value::err("DB index is out of range")),
    }
}
