//! Translates list transactions into calls of the node's API, and classifies each result as a success, a
//! certain failure or unknown. A list is a string of comma-separated numbers. The history records each
//! append or read of a list as a `MicroOp`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use quorate_api::error::{Error, Result};
use quorate_checker::history::{Consistency, Input, Outcome, Output};
use quorate_checker::transactions::MicroOp;
use quorate_cluster::ClusterNode;
use quorate_node::{Delegation, Latches, ReadOk, RequestContext, WriteOk};
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use quorate_state::command::{
    Append, BitOp, BitOperator, Branch, Command, Condition, Content, Get, Reply, Txn,
};
use quorate_state::map::Entry;
use tokio::time::{Instant, sleep};

use super::large_values::LargeAction;
use super::pipeline;
use super::pipeline::PipelineCommand;
use crate::client::api_paths::{ApiPath, execute_via};
use crate::client::near_cache::NodeNearCache;
use crate::client::request::{key, outcome_of, read};

/// A list as a client read it, with a condition that holds until the list changes.
#[derive(Debug, Clone)]
pub(super) struct SeenList {
    key: String,
    list: Vec<u64>,
    unchanged: Condition,
}

/// What to do with a list: append an element, or read it.
pub(super) type ListOperation = (String, Option<u64>);

/// A transaction, or a pipeline of them, that a client sends to a node.
#[derive(Debug, Clone)]
pub(super) enum TxnCall {
    /// A consistent multi-key read.
    ConsistentRead(Vec<String>, Consistency),
    /// Executes operations as one transaction if the watched lists are unchanged.
    Commit(Vec<SeenList>, Vec<ListOperation>),
    /// Like `Commit`, but first latches the watched lists, which makes other writes to them wait. If the
    /// flag is set, it then reads them again, as a script does after a conflict.
    Latched(Vec<SeenList>, Vec<ListOperation>, bool),
    /// An if-then-else without writes, as `/v1/txn` sends it. It reads the first of the named lists if the
    /// compared ones are unchanged, and otherwise the second.
    ReadBranch(Vec<SeenList>, Vec<String>, Vec<String>),
    /// Like `Commit` without watched lists, but reads each list from a copy that a multi-key command makes.
    Copied(Vec<ListOperation>),
    /// Commits operations on behalf of a sender, as for a forwarded script. The sender stops waiting after
    /// this time, and queries the group for the outcome.
    Delegated(Vec<ListOperation>, Duration),
    /// Executes one operation through the single-key API, using the Redis protocol's fast path if the flag is
    /// set.
    Single(ListOperation, bool),
    /// Executes commands in order. Each is a transaction of its own.
    Pipeline(Vec<PipelineCommand>),
    /// Executes one operation on a list of large elements.
    Large(String, LargeAction),
}

/// The classified result of a transaction.
#[derive(Debug)]
pub(super) struct TxnResponse {
    pub(super) outcome: Outcome,
    pub(super) operations: Vec<MicroOp>,
    /// The lists that it read, if it only read.
    pub(super) seen: Vec<SeenList>,
    /// A human-readable error, if the transaction did not succeed.
    pub(super) error: String,
}

impl TxnResponse {
    /// The result for a transaction that did not succeed. It lists only the appends, since reads have no
    /// effect.
    pub(super) fn unsuccessful(operations: &[ListOperation], outcome: Outcome, error: String) -> Self {
        let append =
            |(key, element): &ListOperation| Some(MicroOp::Append { key: key.clone(), element: (*element)? });
        let operations = operations.iter().filter_map(append).collect();
        Self { outcome, operations, seen: Vec::new(), error }
    }
}

impl TxnCall {
    /// The results for a call that did not succeed, one for each of its transactions.
    pub(super) fn without_response(&self, outcome: Outcome, error: &str) -> Vec<TxnResponse> {
        let transactions: Vec<&[ListOperation]> = match self {
            Self::Large(list, action) => {
                return vec![TxnResponse::unsuccessful(&[action.operation(list)], outcome, error.to_owned())];
            }
            Self::ConsistentRead(..) | Self::ReadBranch(..) => vec![&[][..]],
            Self::Commit(_, operations)
            | Self::Latched(_, operations, _)
            | Self::Copied(operations)
            | Self::Delegated(operations, _) => {
                vec![operations.as_slice()]
            }
            Self::Single(operation, _) => vec![std::slice::from_ref(operation)],
            Self::Pipeline(commands) => commands.iter().map(Vec::as_slice).collect(),
        };
        transactions
            .into_iter()
            .map(|operations| TxnResponse::unsuccessful(operations, outcome, error.to_owned()))
            .collect()
    }

    /// Executes the call at a node, and returns one result for each of its transactions.
    pub(super) async fn execute(self, node: &ClusterNode, timeout: Duration) -> Vec<TxnResponse> {
        let deadline = Instant::now() + timeout;
        let response = match &self {
            Self::ConsistentRead(keys, consistency) => {
                consistent_read(node, keys, *consistency, deadline).await
            }
            Self::Commit(watched, operations) => commit(node, watched, operations, None, deadline).await,
            Self::Latched(watched, operations, rereads) => {
                latched(node, watched, operations, *rereads, deadline).await
            }
            Self::ReadBranch(compared, then, otherwise) => {
                read_branch(node, compared, then, otherwise, deadline).await
            }
            Self::Copied(operations) => copied(node, operations, deadline).await,
            Self::Delegated(operations, delay) => delegated(node, operations, *delay, deadline).await,
            Self::Single(operation, is_resp) => single(node, operation, *is_resp, timeout).await,
            Self::Large(list, action) => action.execute(node, list, deadline).await,
            Self::Pipeline(commands) => return pipeline::execute(node, commands, deadline).await,
        };
        match response {
            Ok(response) => vec![response],
            Err((outcome, error)) => self.without_response(outcome, &error),
        }
    }
}

/// A successful response, or the outcome and error of a failure.
pub(super) type TxnResult = std::result::Result<TxnResponse, (Outcome, String)>;

pub(super) fn done(operations: Vec<MicroOp>) -> TxnResponse {
    TxnResponse { outcome: Outcome::Ok, operations, seen: Vec::new(), error: String::new() }
}

pub(super) fn failed(error: &Error) -> (Outcome, String) {
    (outcome_of(error), error.to_string())
}

fn unexpected() -> (Outcome, String) {
    (Outcome::Fail, "unexpected reply type".to_owned())
}

async fn consistent_read(
    node: &ClusterNode,
    keys: &[String],
    consistency: Consistency,
    deadline: Instant,
) -> TxnResult {
    let reads: Vec<_> = keys.iter().map(|key| read(key, &Input::Get(consistency))).collect();
    let found = node
        .read_consistent(&reads, RequestContext::internal(deadline))
        .await
        .into_iter()
        .collect::<Result<Vec<ReadOk>>>();
    let found = found.map_err(|error| (Outcome::Fail, error.to_string()))?;
    let seen = |(key, found): (&String, ReadOk)| SeenList {
        key: key.clone(),
        list: elements(found.entry.as_ref()),
        unchanged: found.unchanged(),
    };
    let seen: Vec<SeenList> = keys.iter().zip(found).map(seen).collect();
    Ok(TxnResponse { seen: seen.clone(), ..done(seen.into_iter().map(SeenList::read).collect()) })
}

impl SeenList {
    fn read(self) -> MicroOp {
        MicroOp::Read { key: self.key, list: self.list }
    }
}

async fn latched(
    node: &ClusterNode,
    watched: &[SeenList],
    operations: &[ListOperation],
    rereads: bool,
    deadline: Instant,
) -> TxnResult {
    let names: Vec<String> = watched.iter().map(|seen| seen.key.clone()).collect();
    let keys: Vec<_> = names.iter().map(|name| key(name)).collect();
    let latches = node.latch(&keys, deadline).await.map_err(|error| (Outcome::Fail, error.to_string()))?;
    let mut watched = watched.to_vec();
    if rereads {
        watched = consistent_read(node, &names, Consistency::Linearizable, deadline).await?.seen;
    }
    commit(node, &watched, operations, Some(latches), deadline).await
}

async fn commit(
    node: &ClusterNode,
    watched: &[SeenList],
    operations: &[ListOperation],
    latches: Option<Latches>,
    deadline: Instant,
) -> TxnResult {
    let txn = Txn::new(
        watched.iter().map(|seen| (key(&seen.key), seen.unchanged)).collect(),
        operations.iter().map(command).collect(),
    );
    let written = node.commit(txn, latches, None, RequestContext::internal(deadline)).await;
    to_response(watched, operations, &replies_of(written)?)
}

async fn read_branch(
    node: &ClusterNode,
    compared: &[SeenList],
    then: &[String],
    otherwise: &[String],
    deadline: Instant,
) -> TxnResult {
    // HTTP cannot compare with an earlier absence. Lists are never deleted, so the present one implies it.
    let comparison = |seen: &SeenList| match seen.unchanged {
        Condition::AbsentSince(_) => (key(&seen.key), Condition::Absent),
        unchanged => (key(&seen.key), unchanged),
    };
    let (then, otherwise) = (reads_of(then), reads_of(otherwise));
    let branch = Branch {
        compared: compared.iter().map(comparison).collect(),
        then: then.iter().map(command).collect(),
        otherwise: otherwise.iter().map(command).collect(),
    };

    match node
        .write(Command::Branch(branch), RequestContext::internal(deadline))
        .await
        .map_err(|error| failed(&error))?
        .reply
    {
        Reply::Branched { succeeded: true, replies } => to_response(compared, &then, &replies),
        Reply::Branched { replies, .. } => to_response(&[], &otherwise, &replies),
        Reply::Rejected(rejection) => Err((Outcome::Fail, rejection.to_string())),
        _ => Err(unexpected()),
    }
}

pub(super) fn reads_of(lists: &[String]) -> Vec<ListOperation> {
    lists.iter().map(|list| (list.clone(), None)).collect()
}

/// Commits the operations, and concurrently acts as their sender, which queries the outcome after `delay`.
/// Only the sender's view is recorded. A query that finds no commit *fences* it: it can no longer happen.
async fn delegated(
    node: &ClusterNode,
    operations: &[ListOperation],
    delay: Duration,
    deadline: Instant,
) -> TxnResult {
    let group = node.group_of(&key(&operations[0].0)).map_err(|error| (Outcome::Fail, error.to_string()))?;
    let proposal = node.delegate(group);
    let delegation = Delegation { group, results: vec![(proposal.tag(), Bytes::new())] };
    let txn = Txn::new(Vec::new(), operations.iter().map(command).collect());
    let recover = async {
        sleep(delay).await;
        proposal.recover(deadline).await
    };
    match join(node.commit(txn, None, Some(delegation), RequestContext::internal(deadline)), recover).await.1
    {
        // The sender has no replies, so it knows only its appends.
        Ok(Some(_)) => Ok(TxnResponse::unsuccessful(operations, Outcome::Ok, String::new())),
        Ok(None) => Err((Outcome::Fail, "fenced".to_owned())),
        Err(error) => Err(failed(&error)),
    }
}

/// Commits the operations, but replaces each read with a copy (`BITOP OR` of one key) and a read of that
/// copy.
async fn copied(node: &ClusterNode, operations: &[ListOperation], deadline: Instant) -> TxnResult {
    let mut copies = Vec::new();
    let mut commands = Vec::new();
    for operation in operations {
        let (name, None) = operation else {
            commands.push(command(operation));
            continue;
        };
        // The copy has the hash tag of its list, so the state machine executes the command.
        let to = key(&format!("{name}-copy"));
        commands.push(Command::Get(Get::full(to.clone())));
        let len_max = VALUE_BYTES_CEILING as u64;
        copies.push(Command::BitOp(BitOp { operator: BitOperator::Or, to, from: vec![key(name)], len_max }));
    }
    let copy_count = copies.len();
    let txn = Txn::new(Vec::new(), [copies, commands].concat());
    let replies = replies_of(node.write(Command::Txn(txn), RequestContext::internal(deadline)).await)?;
    to_response(&[], operations, replies.get(copy_count..).ok_or_else(unexpected)?)
}

fn replies_of(written: Result<WriteOk>) -> std::result::Result<Vec<Reply>, (Outcome, String)> {
    match written.map_err(|error| failed(&error))?.reply {
        Reply::Many(replies) => Ok(replies),
        Reply::Rejected(rejection) => Err((Outcome::Fail, rejection.to_string())),
        _ => Err(unexpected()),
    }
}

pub(super) fn to_response(
    watched: &[SeenList],
    operations: &[ListOperation],
    replies: &[Reply],
) -> TxnResult {
    // The watched lists were unchanged, so they count as reads of this transaction.
    let read = watched.iter().cloned().map(SeenList::read).map(Some);
    let executed = operations.iter().zip(replies).map(|(operation, reply)| to_micro_op(operation, reply));
    let all = read.chain(executed).collect::<Option<Vec<MicroOp>>>();
    all.filter(|_| replies.len() == operations.len()).map(done).ok_or_else(unexpected)
}

pub(super) fn command((name, element): &ListOperation) -> Command {
    let key = key(name);
    let Some(element) = element else { return Command::Get(Get::full(key)) };
    Command::Append(Append {
        key,
        suffix: Bytes::from(text(*element)),
        content: Content::Text,
        len_max: VALUE_BYTES_CEILING as u64,
        condition: Condition::None,
    })
}

fn to_micro_op((key, element): &ListOperation, reply: &Reply) -> Option<MicroOp> {
    let key = key.clone();
    match (element, reply) {
        (Some(element), Reply::Written(_)) => Some(MicroOp::Append { key, element: *element }),
        (None, Reply::Found(entry)) => Some(MicroOp::Read { key, list: elements(entry.as_deref()) }),
        _ => None,
    }
}

async fn single(
    node: &ClusterNode,
    (key, element): &ListOperation,
    is_resp: bool,
    timeout: Duration,
) -> TxnResult {
    let input = match element {
        Some(element) => Input::Append { value: text(*element) },
        None => Input::Get(Consistency::Lease),
    };
    let api = (if is_resp { ApiPath::Resp } else { ApiPath::Full }, NodeNearCache::default());
    let result = execute_via(node, vec![(key.clone(), input)], timeout, api).await.pop();
    let result = result.ok_or_else(unexpected)?;
    if result.outcome != Outcome::Ok {
        return Err((result.outcome, result.error));
    }
    let key = key.clone();
    Ok(done(vec![match (element, result.output) {
        (Some(element), Some(Output::Written { .. })) => MicroOp::Append { key, element: *element },
        (None, Some(Output::Read(seen))) => {
            MicroOp::Read { key, list: parsed(seen.as_ref().map_or("", |seen| &seen.value)) }
        }
        _ => return Err(unexpected()),
    }]))
}

/// Encodes an element as it is stored in a list.
fn text(element: u64) -> String {
    format!("{element},")
}

pub(super) fn elements(entry: Option<&Entry>) -> Vec<u64> {
    entry.map_or_else(Vec::new, |entry| parsed(&String::from_utf8_lossy(&entry.value)))
}

/// Parses a list. A malformed element becomes `u64::MAX`, which the checker reports as an element that no
/// client appended.
fn parsed(list: &str) -> Vec<u64> {
    list.split_terminator(',').map(|element| element.parse().unwrap_or(u64::MAX)).collect()
}
