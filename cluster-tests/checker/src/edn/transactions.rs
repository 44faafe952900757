//! Reads and writes the transaction histories of Jepsen and Elle: `:value` is a list of `[:append key
//! element]`, `[:w key value]` and `[:r key found]`. In a bank workload, a read returns a map of balances.
//! The additional key `:continues-pipeline` marks a transaction that follows the previously invoked one in a
//! pipeline.
//!
//! The time of a call or return is its position in the history, because not every history has timestamps.

use std::collections::BTreeMap;

use anyhow::{Context, bail};

use super::read::unquoted;
use super::value::{self, Value};
use crate::history::Outcome;
use crate::transactions::bank::Balances;
use crate::transactions::{MicroOp, Transaction};

/// Reads a history of transactions over lists or registers.
///
/// # Errors
/// The text is not EDN, an entry has an unknown `:type` or malformed operations, or a completion has no
/// invocation.
pub fn parse_transactions(text: &str) -> anyhow::Result<Vec<Transaction>> {
    let mut history: Vec<Transaction> = Vec::new();
    let mut running: BTreeMap<u64, usize> = BTreeMap::new();

    for (position, map) in (0..).zip(maps(text)?) {
        let Some(client) = client(&map) else { continue };
        let outcome = match map.get("type").as_name() {
            "invoke" => {
                running.insert(client, history.len());
                Outcome::Unknown
            }
            "ok" => Outcome::Ok,
            "fail" => Outcome::Fail,
            "info" => Outcome::Unknown,
            other => bail!("unknown :type :{other}"),
        };
        let operations = operations(map.get("value"), outcome).with_context(|| map.to_string())?;

        if map.get("type").as_name() == "invoke" {
            let continues_pipeline = map.get("continues-pipeline").as_bool().unwrap_or(false);
            history.push(Transaction {
                client,
                call_ns: position,
                return_ns: position,
                outcome,
                operations,
                continues_pipeline,
            });
            continue;
        }

        let called =
            running.remove(&client).with_context(|| format!("a completion without an invocation: {map}"))?;
        history[called] = Transaction { return_ns: position, outcome, operations, ..history[called].clone() };
    }

    Ok(history)
}

/// Formats a history of transactions over lists as EDN, one map per line, in time order.
pub fn transactions_to_text(history: &[Transaction]) -> String {
    let mut lines: Vec<((u64, bool), String)> = Vec::new();
    // After an unknown outcome, a client must continue as a new process, so each transaction gets a process
    // of its own.
    for (process, transaction) in history.iter().enumerate() {
        let Transaction { call_ns, return_ns, outcome, operations, continues_pipeline, .. } = transaction;
        let operations: Vec<String> = operations.iter().map(written).collect();
        let mark = if *continues_pipeline { ", :continues-pipeline true" } else { "" };
        let line = |name, time_ns| {
            let value = operations.join(" ");
            format!(
                "{{:process {process}, :type :{name}, :f :txn, :value [{value}], :time {time_ns}{mark}}}\n"
            )
        };
        let name = match outcome {
            Outcome::Ok => "ok",
            Outcome::Fail => "fail",
            Outcome::Unknown => "info",
        };
        // A call and a return at the same time are concurrent, so the call comes first.
        lines.push(((*call_ns, false), line("invoke", *call_ns)));
        lines.push(((*return_ns, true), line(name, *return_ns)));
    }
    lines.sort_by_key(|(position, _)| *position);
    lines.into_iter().map(|(_, line)| line).collect()
}

fn written(operation: &MicroOp) -> String {
    match operation {
        MicroOp::Append { key, element } => format!("[:append {key:?} {element}]"),
        MicroOp::Read { key, list } => {
            let list: Vec<String> = list.iter().map(u64::to_string).collect();
            format!("[:r {key:?} [{}]]", list.join(" "))
        }
    }
}

/// Parses the balances returned by the reads of a bank workload.
///
/// # Errors
/// The text is not an EDN history. A read with malformed balances is skipped.
pub fn parse_balances(text: &str) -> anyhow::Result<Vec<Balances>> {
    let shown = |map: Value| match map.get("value") {
        Value::Map(accounts) if map.get("f").as_name() == "read" && map.get("type").as_name() == "ok" => {
            accounts.iter().map(balance).collect()
        }
        _ => None,
    };
    Ok(maps(text)?.into_iter().filter_map(shown).collect())
}

fn balance((account, balance): &(Value, Value)) -> Option<(String, i64)> {
    if let Value::Int(balance) = balance { Some((account.to_string(), *balance)) } else { None }
}

/// Parses the operation maps of a history. The text contains either one vector of maps, or the maps alone.
fn maps(text: &str) -> anyhow::Result<Vec<Value>> {
    let forms = value::parse(text)?.into_iter();
    let maps = forms.flat_map(|form| if let Value::List(maps) = form { maps } else { vec![form] });
    Ok(maps.collect())
}

/// Returns the process of an operation, or `None` for the nemesis, which is Jepsen's injector of faults. A
/// history without processes has one client.
fn client(map: &Value) -> Option<u64> {
    match map.get("process") {
        Value::Nil => Some(0),
        process => process.as_u64(),
    }
}

/// Returns the operations of a transaction. Reads without a result are omitted. A register is treated as a
/// list: a write becomes an append.
fn operations(value: &Value, outcome: Outcome) -> anyhow::Result<Vec<MicroOp>> {
    let Value::List(operations) = value else { bail!("the value is not a transaction") };
    let operation = |operation: &Value| {
        let Value::List(parts) = operation else { bail!("{operation} is not an operation") };
        let [name, key, argument] = &parts[..] else { bail!("{operation} does not have three elements") };
        let key = unquoted(key);
        Ok(match name.as_name() {
            "append" | "w" => Some(MicroOp::Append { key, element: element(argument)? }),
            "r" if outcome != Outcome::Ok => None,
            "r" => Some(MicroOp::Read { key, list: elements(argument)? }),
            other => bail!("unknown operation :{other}"),
        })
    };
    operations.iter().map(operation).filter_map(Result::transpose).collect()
}

fn element(value: &Value) -> anyhow::Result<u64> {
    value.as_u64().with_context(|| format!("{value} is not an element"))
}

/// Returns the elements of a list, or the only one of a register.
fn elements(value: &Value) -> anyhow::Result<Vec<u64>> {
    match value {
        Value::Nil => Ok(Vec::new()),
        Value::List(list) => list.iter().map(element).collect(),
        value => Ok(vec![element(value)?]),
    }
}
