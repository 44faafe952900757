//! Translates the operations of simulated clients into calls of the node's API, and classifies the results
//! for the history, which the linearizability check reads: an operation succeeded (`Ok`), certainly had no
//! effect (`Fail`), or may have had one (`Unknown`). An operation is an `Input` with the name of a key or
//! of a hash field.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::Error;
use quorate_checker::hash_field;
use quorate_checker::history::{Consistency, Expect, Input, Outcome, Output, Seen};
use quorate_cluster::ClusterNode;
use quorate_config::read_consistency::Consistency as Fresh;
use quorate_node::{Read, ReadOk, RequestContext, WriteOk};
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use quorate_primitives::outcome::Outcome as ErrorOutcome;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{
    Append, Command, Condition, Content, Delete, Expiry, Incr, Persist, Rejection, Reply, Set, Touch,
};
use quorate_state::map::{Revision, ValuePart};
use tokio::time::Instant;

use crate::client::hash_fields;
use crate::client::result::{OperationResult, is_read};

/// Executes operations at one node as one batch. They must be all reads or all writes.
pub(crate) async fn execute(
    node: ClusterNode,
    operations: Vec<(String, Input)>,
    timeout: Duration,
) -> Vec<OperationResult> {
    let deadline = Instant::now() + timeout;
    if operations.iter().all(|(_, input)| is_read(input)) {
        let reads = operations.iter().map(|(key, input)| read(key, input)).collect();
        let results = node.read_many(reads, RequestContext::internal(deadline)).await;
        return operations
            .iter()
            .zip(results)
            .map(|((name, _), result)| classify_read(name, result))
            .collect();
    }
    let commands: Vec<Command> = operations.iter().map(|(key, input)| command(key, input)).collect();
    let results = node.write_many(&commands, RequestContext::internal(deadline)).await;
    let mut classified = Vec::with_capacity(operations.len());
    for ((name, input), result) in operations.iter().zip(results) {
        classified.push(match (hash_fields::plan_write(name, input), result) {
            (Some((_, builder)), Ok(written)) => hash_fields::write_result(input, builder, written),
            (_, result) => classify_write(input, result),
        });
    }
    classified
}

/// Returns the key of this name or, for a hash field, the key of its hash.
pub(crate) fn key(name: &str) -> Key {
    let name = hash_field::split(name).map_or(name, |(hash, _)| hash);
    Key::new(DEFAULT_NAMESPACE, name.as_bytes()).expect("keys of a simulation are short")
}

pub(crate) fn read(name: &str, input: &Input) -> Read {
    let consistency = match input {
        Input::Get(Consistency::Lease) => Fresh::Lease,
        Input::Get(Consistency::Local) => Fresh::Local,
        _ => Fresh::Linearizable,
    };
    let part = hash_fields::plan_read(name).map_or(ValuePart::Full, |(part, _)| part);
    Read { key: key(name), consistency, max_staleness: None, part }
}

pub(crate) fn command(name: &str, input: &Input) -> Command {
    if let Some((command, _)) = hash_fields::plan_write(name, input) {
        return command;
    }

    let key = key(name);
    let set = |key, value: &str, expiry, condition| {
        let value = Bytes::copy_from_slice(value.as_bytes());
        Command::Set(Set { key, value, content: Content::Text, expiry, condition })
    };

    match input {
        Input::Get(_) => unreachable!("a batch never mixes reads and writes"),
        Input::Set { value, ttl_ms } => set(key, value, expiry(*ttl_ms), Condition::None),
        Input::Delete => Command::Delete(Delete { key, condition: Condition::None }),
        Input::Cas { expect, value, ttl_ms } => set(key, value, expiry(*ttl_ms), condition(expect)),
        Input::Touch { ttl_ms } => Command::Touch(Touch { key, ttl_ms: *ttl_ms, condition: Condition::None }),
        Input::Persist => Command::Persist(Persist { key, condition: Condition::None }),
        Input::Incr { by } => {
            Command::Incr(Incr { key, by: *by, init: Some(0), ttl_ms: None, condition: Condition::None })
        }
        Input::Append { value } => {
            let suffix = Bytes::copy_from_slice(value.as_bytes());
            let content = Content::Text;
            let len_max = VALUE_BYTES_CEILING as u64;
            Command::Append(Append { key, suffix, content, len_max, condition: Condition::None })
        }
    }
}

fn expiry(ttl_ms: Option<u64>) -> Expiry {
    ttl_ms.map_or(Expiry::Never, Expiry::AfterMs)
}

fn condition(expect: &Expect) -> Condition {
    match expect {
        Expect::Absent => Condition::Absent,
        Expect::Present => Condition::Present,
        Expect::Version(version) => Condition::Version(*version),
        Expect::AbsentSince(version) => Condition::AbsentSince(Revision::earliest_with(*version)),
        // Quorate only compares versions. Version 0 never exists, so the operation fails cleanly.
        Expect::Value(_) => Condition::Version(0),
    }
}

pub(crate) fn classify_read(name: &str, result: Result<ReadOk, Error>) -> OperationResult {
    let found = match result {
        Ok(found) => found,
        Err(error) => return OperationResult::failed(error.to_string()),
    };
    if let Some((_, builder)) = hash_fields::plan_read(name) {
        return hash_fields::read_result(builder, found);
    }
    let text = |value: &Bytes| String::from_utf8_lossy(value).into_owned();
    let seen = found.entry.as_ref().map(|e| Seen { value: text(&e.value), version: Some(e.version) });
    OperationResult {
        outcome: Outcome::Ok,
        output: Some(Output::Read(seen)),
        time_ms: Some(found.time_ms.as_ms()),
        error: String::new(),
        age_ms: found.staleness_ms,
        expiry_time: found.entry.and_then(|entry| entry.expiry_time).map(GroupTime::as_ms),
        is_from_near_cache: false,
    }
}

/// The outcome of a write that returned this error.
pub(crate) fn outcome_of(error: &Error) -> Outcome {
    match error.outcome {
        Some(ErrorOutcome::NotApplied) => Outcome::Fail,
        Some(ErrorOutcome::Unknown) | None => Outcome::Unknown,
    }
}

pub(crate) fn classify_write(input: &Input, result: Result<WriteOk, Error>) -> OperationResult {
    let ok = match result {
        Ok(ok) => ok,
        Err(error) => {
            return OperationResult {
                outcome: outcome_of(&error),
                ..OperationResult::failed(error.to_string())
            };
        }
    };

    // A failed comparison is a regular result of a compare-and-swap. Any other rejection means that the
    // write had no effect.
    let is_cas = matches!(input, Input::Cas { .. });
    let (output, expiry_time) = match ok.reply {
        Reply::Written(written) => {
            let value = written.value.map(|value| String::from_utf8_lossy(&value).into_owned());
            let version = Some(written.version);
            let created = Some(written.created);
            (Output::Written { version, created, value }, written.expiry_time)
        }
        Reply::Deleted { deleted, version } => (Output::Deleted { deleted, version: Some(version) }, None),
        Reply::Rejected(Rejection::VersionMismatch { current }) if is_cas => {
            (Output::Mismatch { current }, None)
        }
        Reply::Rejected(rejection) => return OperationResult::failed(rejection.to_string()),
        Reply::Done
        | Reply::Many(_)
        | Reply::Branched { .. }
        | Reply::Found(_)
        | Reply::Bit(_)
        | Reply::Length(_)
        | Reply::Imported { .. }
        | Reply::Collection(_)
        | Reply::Reassigned(_)
        | Reply::Recovered(_)
        | Reply::Stored(_)
        | Reply::Decided(_) => {
            return OperationResult::failed("unexpected reply type".to_owned());
        }
    };

    let output = Some(output);
    let time_ms = Some(ok.time_ms);
    OperationResult {
        outcome: Outcome::Ok,
        output,
        time_ms: time_ms.map(GroupTime::as_ms),
        expiry_time: expiry_time.map(GroupTime::as_ms),
        ..OperationResult::failed(String::new())
    }
}
