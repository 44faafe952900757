//! One transaction as the node's API takes it, and what its answer says.

use std::time::Duration;

use bytes::Bytes;
use quorate_common::error::{Error, Result};
use quorate_node::{Node, ReadOk, WriteOk};
use quorate_state::command::{Append, Command, Condition, Content, Get, Reply, Txn};
use quorate_base::limits::VALUE_BYTES_CEILING;
use quorate_state::map::Entry;
use tokio::time::Instant;

use quorate_checker::transactions::MicroOp;
use quorate_checker::history::{Consistency, Input, Outcome, Output};
use crate::request::{key, outcome_of, read};
use crate::client::AskedWay;
use crate::near_cache::NearOfNode;
use crate::fast_path::ask_either;

/// A list as a client saw it, and a condition that holds until somebody changes it.
#[derive(Debug, Clone)]
pub(super) struct SeenList {
    key: String,
    list: Vec<u64>,
    unchanged: Condition,
}

/// What to do with a list: append an element, or read it.
pub(super) type ListOperation = (String, Option<u64>);

/// What a client asks of a node.
#[derive(Debug, Clone)]
pub(super) enum Question {
    /// Reads lists as they are at one moment.
    Together(Vec<String>, Consistency),
    /// Carries out operations as one transaction, if these lists are still as they were seen.
    Commit(Vec<SeenList>, Vec<ListOperation>),
    /// Carries out one operation by the calls for single keys. Maybe tersely, as the Redis protocol does.
    Alone(ListOperation, bool),
}

/// What is known of a transaction once its answer is here.
#[derive(Debug)]
pub(super) struct TxnAnswer {
    pub(super) outcome: Outcome,
    pub(super) operations: Vec<MicroOp>,
    /// The lists that it read, if it only read.
    pub(super) seen: Vec<SeenList>,
    /// Why it did not succeed, for people.
    pub(super) error: String,
}

impl Question {
    /// Returns what is known of it without an answer. Then reads have no effect to place.
    pub(super) fn unanswered(&self, outcome: Outcome, error: String) -> TxnAnswer {
        let operations = match self {
            Self::Together(..) => &[],
            Self::Commit(_, operations) => &operations[..],
            Self::Alone(operation, _) => std::slice::from_ref(operation),
        };
        let append =
            |(key, element): &ListOperation| Some(MicroOp::Append { key: key.clone(), element: (*element)? });
        let operations = operations.iter().filter_map(append).collect();
        TxnAnswer { outcome, operations, seen: Vec::new(), error }
    }

    /// Lets a node carry it out.
    pub(super) async fn ask(self, node: &Node, timeout: Duration) -> TxnAnswer {
        let deadline = Instant::now() + timeout;
        let answer = match &self {
            Self::Together(keys, consistency) => read_together(node, keys, *consistency, deadline).await,
            Self::Commit(watched, operations) => commit(node, watched, operations, deadline).await,
            Self::Alone(operation, tersely) => alone(node, operation, *tersely, timeout).await,
        };
        answer.unwrap_or_else(|(outcome, error)| self.unanswered(outcome, error))
    }
}

/// The answer, or how and why there is none.
type TxnResult = std::result::Result<TxnAnswer, (Outcome, String)>;

fn done(operations: Vec<MicroOp>) -> TxnAnswer {
    TxnAnswer { outcome: Outcome::Ok, operations, seen: Vec::new(), error: String::new() }
}

fn failed(error: &Error) -> (Outcome, String) {
    (outcome_of(error), error.to_string())
}

fn unexpected() -> (Outcome, String) {
    (Outcome::Fail, "an answer to another question".to_owned())
}

async fn read_together(
    node: &Node,
    keys: &[String],
    consistency: Consistency,
    deadline: Instant,
) -> TxnResult {
    let reads = keys.iter().map(|key| read(key, &Input::Get(consistency))).collect();
    let found = node.read_together(reads, deadline).await.into_iter().collect::<Result<Vec<ReadOk>>>();
    let found = found.map_err(|error| (Outcome::Fail, error.to_string()))?;
    let seen = |(key, found): (&String, ReadOk)| SeenList {
        key: key.clone(),
        list: elements(found.entry.as_ref()),
        unchanged: found.unchanged(),
    };
    let seen: Vec<SeenList> = keys.iter().zip(found).map(seen).collect();
    Ok(TxnAnswer { seen: seen.clone(), ..done(seen.into_iter().map(SeenList::read).collect()) })
}

impl SeenList {
    fn read(self) -> MicroOp {
        MicroOp::Read { key: self.key, list: self.list }
    }
}

async fn commit(
    node: &Node,
    watched: &[SeenList],
    operations: &[ListOperation],
    deadline: Instant,
) -> TxnResult {
    let txn = Txn {
        watched: watched.iter().map(|seen| (key(&seen.key), seen.unchanged)).collect(),
        commands: operations.iter().map(command).collect(),
    };
    let written = node.write(Command::Txn(txn), deadline).await.map_err(|error| failed(&error))?;
    let replies = match written {
        WriteOk { reply: Reply::Many(replies), .. } => replies,
        WriteOk { reply: Reply::Rejected(rejection), .. } => {
            return Err((Outcome::Fail, rejection.to_string()));
        }
        _ => return Err(unexpected()),
    };
    // The lists were still as they had been seen, so the transaction read them as well.
    let read = watched.iter().cloned().map(SeenList::read).map(Some);
    let carried_out = operations.iter().zip(&replies).map(|(operation, reply)| carried_out(operation, reply));
    let all = read.chain(carried_out).collect::<Option<Vec<MicroOp>>>();
    all.filter(|_| replies.len() == operations.len()).map(done).ok_or_else(unexpected)
}

fn command((name, element): &ListOperation) -> Command {
    let key = key(name);
    let Some(element) = element else { return Command::Get(Get::whole(key)) };
    Command::Append(Append {
        key,
        suffix: Bytes::from(text(*element)),
        content: Content::Text,
        len_max: VALUE_BYTES_CEILING as u64,
        condition: Condition::None,
    })
}

fn carried_out((key, element): &ListOperation, reply: &Reply) -> Option<MicroOp> {
    let key = key.clone();
    match (element, reply) {
        (Some(element), Reply::Written(_)) => Some(MicroOp::Append { key, element: *element }),
        (None, Reply::Found(entry)) => Some(MicroOp::Read { key, list: elements(entry.as_deref()) }),
        _ => None,
    }
}

async fn alone(node: &Node, (key, element): &ListOperation, tersely: bool, timeout: Duration) -> TxnResult {
    let input = match element {
        Some(element) => Input::Append { value: text(*element) },
        None => Input::Get(Consistency::Lease),
    };
    let way = (if tersely { AskedWay::Tersely } else { AskedWay::Fully }, NearOfNode::default());
    let judged = ask_either(node, vec![(key.clone(), input)], timeout, way).await.pop();
    let judged = judged.ok_or_else(unexpected)?;
    if judged.outcome != Outcome::Ok {
        return Err((judged.outcome, judged.error));
    }
    let key = key.clone();
    Ok(done(vec![match (element, judged.output) {
        (Some(element), Some(Output::Written { .. })) => MicroOp::Append { key, element: *element },
        (None, Some(Output::Read(seen))) => {
            MicroOp::Read { key, list: parsed(seen.as_ref().map_or("", |seen| &seen.value)) }
        }
        _ => return Err(unexpected()),
    }]))
}

/// Returns an element as it is kept in a list.
fn text(element: u64) -> String {
    format!("{element},")
}

fn elements(entry: Option<&Entry>) -> Vec<u64> {
    entry.map_or_else(Vec::new, |entry| parsed(&String::from_utf8_lossy(&entry.value)))
}

/// Returns the elements of a list. What is no element becomes one that nobody appended.
fn parsed(list: &str) -> Vec<u64> {
    list.split_terminator(',').map(|element| element.parse().unwrap_or(u64::MAX)).collect()
}
