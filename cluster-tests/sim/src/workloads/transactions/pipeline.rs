//! Executes a pipeline of list commands as the Redis server does on its standalone (non-cluster) port, and
//! classifies each result. A pipeline of only single reads takes the read path. In any other, the reads are
//! sent as commands among the writes.

use quorate_api::error::Result;
use quorate_checker::history::{Consistency, Input, Outcome};
use quorate_checker::transactions::MicroOp;
use quorate_cluster::ClusterNode;
use quorate_node::Order;
use quorate_node::{Read, ReadOk, RequestContext, WriteOk};
use quorate_state::command::{Command, Reply, Txn};
use tokio::time::Instant;

use super::request::{ListOperation, TxnResponse, TxnResult, command, done, elements, failed, to_response};
use crate::client::api_paths::write_pipeline;
use crate::client::request::read;

/// One command of a pipeline. With several operations, it is a transaction.
pub(super) type PipelineCommand = Vec<ListOperation>;

/// Returns one response for each command.
pub(super) async fn execute(
    node: &ClusterNode,
    commands: &[PipelineCommand],
    deadline: Instant,
) -> Vec<TxnResponse> {
    let reads: Option<Vec<Read>> = commands.iter().map(|operations| as_read(operations)).collect();
    let results: Vec<TxnResult> = match reads {
        Some(reads) => {
            let found =
                node.read_pipeline(&reads, commands.len(), RequestContext::internal(deadline)).await.results;
            commands.iter().zip(found).map(|(operations, found)| read_result(operations, found)).collect()
        }
        None => {
            let writes: Vec<Command> = commands.iter().map(|operations| as_write(operations)).collect();
            let written = write_pipeline(node, &writes, Order::Pipeline, deadline).await;
            commands
                .iter()
                .zip(written)
                .map(|(operations, result)| write_result(operations, result))
                .collect()
        }
    };
    assert_eq!(results.len(), commands.len(), "every command of a pipeline has a result");
    let response = |(operations, result): (&PipelineCommand, TxnResult)| {
        result.unwrap_or_else(|(outcome, error)| TxnResponse::unsuccessful(operations, outcome, error))
    };
    commands.iter().zip(results).map(response).collect()
}

fn as_read(operations: &[ListOperation]) -> Option<Read> {
    let [(name, None)] = operations else { return None };
    Some(read(name, &Input::Get(Consistency::Linearizable)))
}

fn as_write(operations: &[ListOperation]) -> Command {
    match operations {
        [only] => command(only),
        _ => Command::Txn(Txn::new(Vec::new(), operations.iter().map(command).collect())),
    }
}

fn read_result(operations: &[ListOperation], found: Result<ReadOk>) -> TxnResult {
    let found = found.map_err(|error| (Outcome::Fail, error.to_string()))?;
    let key = operations[0].0.clone();
    Ok(done(vec![MicroOp::Read { key, list: elements(found.entry.as_ref()) }]))
}

fn write_result(operations: &[ListOperation], written: Result<WriteOk>) -> TxnResult {
    match written.map_err(|error| failed(&error))?.reply {
        Reply::Rejected(rejection) => Err((Outcome::Fail, rejection.to_string())),
        Reply::Many(replies) => to_response(&[], operations, &replies),
        reply => to_response(&[], operations, &[reply]),
    }
}
