//! List-append transactions over the Redis protocol. A list is stored as a string of comma-terminated
//! numbers.

use std::net::SocketAddr;

use quorate_checker::history::Outcome;
use quorate_test_resp::Value;
use tokio::time::Instant;

use super::{RespClient, SendError};
use crate::client::OPERATION_TIMEOUT;

/// Appends to each key, or reads it if its argument is empty.
const SCRIPT: &str = "local lists = {} for at, key in ipairs(KEYS) do \
                      if ARGV[at] == '' then lists[at] = redis.call('GET', key) or '' \
                      else redis.call('APPEND', key, ARGV[at]) lists[at] = '' end end return lists";

/// Like [`SCRIPT`], but declares only the first key and finds the others in `ARGV`, after the elements. The
/// node learns of these keys only while the script runs, so it must acquire the script's latches (its
/// in-memory claims on the keys) again.
const DISCOVERING_SCRIPT: &str = "local lists, count = {}, #ARGV / 2 for at = 1, count do \
                                  local key = ARGV[count + at] \
                                  if ARGV[at] == '' then lists[at] = redis.call('GET', key) or '' \
                                  else redis.call('APPEND', key, ARGV[at]) lists[at] = '' end end return lists";

/// A list's key and the element to append, or `None` to read the list.
pub type ListOperation = (String, Option<u64>);

/// The commands used to execute operations atomically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TxnMethod {
    /// `EVAL`.
    Script,
    /// `EVAL` with undeclared keys.
    DiscoveringScript,
    /// `MULTI`, the commands, `EXEC`.
    Multi,
    /// `MGET`, if all operations read.
    Read,
    /// `GET` or `APPEND`, if there is one operation.
    Single,
    /// `SET` or `MSET`, if all operations append to lists that nothing else ever writes.
    Set,
}

impl RespClient {
    /// Executes operations atomically, without retries. Returns the outcome and one list per operation, which
    /// is empty for appends.
    pub async fn transact(
        &mut self,
        node: SocketAddr,
        operations: &[ListOperation],
        method: TxnMethod,
    ) -> (Outcome, Vec<Vec<u64>>) {
        classify(operations, method, self.send_all(node, &commands(operations, method)).await)
    }

    /// Sends transactions as one pipeline, and returns the result of each as [`Self::transact`] does.
    pub async fn pipeline(
        &mut self,
        node: SocketAddr,
        transactions: &[(Vec<ListOperation>, TxnMethod)],
    ) -> Vec<(Outcome, Vec<Vec<u64>>)> {
        let mut all = Vec::new();
        // The reply to a transaction's last command is its result.
        let mut last_commands = Vec::new();
        for (operations, method) in transactions {
            all.extend(commands(operations, *method));
            last_commands.push(all.len() - 1);
        }
        let replies = self.send_pipeline(node, &all).await;
        transactions
            .iter()
            .zip(last_commands)
            .map(|((operations, method), last)| classify(operations, *method, replies[last].clone()))
            .collect()
    }

    /// Sends commands over one connection and returns the reply to the last one, which is the only one with
    /// an effect.
    async fn send_all(&mut self, node: SocketAddr, commands: &[Vec<String>]) -> Result<Value, SendError> {
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        let Some((last, before)) = commands.split_last() else {
            return Err(SendError::NotSent("nothing".into()));
        };
        for command in before {
            self.send(node, command, deadline).await.map_err(|lost| match lost {
                SendError::NotSent(why) | SendError::NoReply(why) => SendError::NotSent(why),
            })?;
        }
        self.send(node, last, deadline).await
    }
}

/// Returns a transaction's outcome and lists. Every error reply except `UNKNOWN` means that nothing was
/// applied.
fn classify(
    operations: &[ListOperation],
    method: TxnMethod,
    reply: Result<Value, SendError>,
) -> (Outcome, Vec<Vec<u64>>) {
    let changes = operations.iter().any(|(_, element)| element.is_some());

    // The outcome without a usable reply. A transaction that only reads has no effect, so it has failed.
    let lost = if changes { Outcome::Unknown } else { Outcome::Fail };
    match reply {
        Err(SendError::NotSent(_)) => (Outcome::Fail, Vec::new()),
        Ok(Value::Error(text)) if !text.starts_with("UNKNOWN ") => (Outcome::Fail, Vec::new()),
        Ok(Value::Array(replies)) if replies.len() == operations.len() => lists(&replies, lost),
        Ok(Value::Simple(_)) if method == TxnMethod::Set => (Outcome::Ok, vec![Vec::new(); operations.len()]),
        Ok(reply) if method == TxnMethod::Single => lists(&[reply], lost),
        _ => (lost, Vec::new()),
    }
}

fn lists(replies: &[Value], lost: Outcome) -> (Outcome, Vec<Vec<u64>>) {
    let list = |reply: &Value| match reply {
        Value::Null | Value::Integer(_) => Some(Vec::new()),
        Value::Bulk(_) => {
            reply.bulk_text()?.split_terminator(',').map(|element| element.parse().ok()).collect()
        }
        _ => None,
    };
    let all: Option<Vec<_>> = replies.iter().map(list).collect();
    all.map_or((lost, Vec::new()), |lists| (Outcome::Ok, lists))
}

fn commands(operations: &[ListOperation], method: TxnMethod) -> Vec<Vec<String>> {
    let text = |element: &Option<u64>| element.map_or(String::new(), |element| format!("{element},"));
    let keys = || operations.iter().map(|(key, _)| key.clone());
    let single = |(key, element): &ListOperation| match element {
        Some(_) => vec!["APPEND".to_owned(), key.clone(), text(element)],
        None => vec!["GET".to_owned(), key.clone()],
    };
    let bare = |bare: &str| vec![bare.to_owned()];

    match method {
        TxnMethod::Script => {
            let head = ["EVAL".to_owned(), SCRIPT.to_owned(), operations.len().to_string()];
            let arguments = operations.iter().map(|(_, element)| text(element));
            vec![head.into_iter().chain(keys()).chain(arguments).collect()]
        }
        TxnMethod::DiscoveringScript => {
            let head = ["EVAL", DISCOVERING_SCRIPT, "1"].map(str::to_owned);
            let arguments = operations.iter().map(|(_, element)| text(element));
            vec![head.into_iter().chain(keys().take(1)).chain(arguments).chain(keys()).collect()]
        }
        TxnMethod::Multi => {
            [bare("MULTI")].into_iter().chain(operations.iter().map(single)).chain([bare("EXEC")]).collect()
        }
        TxnMethod::Read => vec![bare("MGET").into_iter().chain(keys()).collect()],
        TxnMethod::Single => operations.iter().map(single).collect(),
        TxnMethod::Set => {
            let name = if operations.len() == 1 { "SET" } else { "MSET" };
            let pairs = operations.iter().flat_map(|(key, element)| [key.clone(), text(element)]);
            vec![bare(name).into_iter().chain(pairs).collect()]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_reply_makes_the_outcome_unknown() {
        let bulk = |text: &str| Value::Bulk(text.into());
        let read = lists(&[bulk("1,20,"), Value::Null, Value::Integer(3)], Outcome::Unknown);
        assert_eq!(read, (Outcome::Ok, vec![vec![1, 20], vec![], vec![]]));
        for wrong in [bulk("1,x,"), Value::Error("ERR".into())] {
            assert_eq!(lists(&[wrong], Outcome::Unknown), (Outcome::Unknown, vec![]));
        }
    }

    #[test]
    fn several_new_lists_are_written_with_mset() {
        let operations = [("a".to_owned(), Some(6)), ("b".to_owned(), Some(7))];
        assert_eq!(commands(&operations, TxnMethod::Set), [["MSET", "a", "6,", "b", "7,"]]);
        assert_eq!(commands(&operations[..1], TxnMethod::Set), [["SET", "a", "6,"]]);
        let outcome = |reply| classify(&operations, TxnMethod::Set, reply).0;
        assert_eq!(outcome(Ok(Value::Simple("OK".into()))), Outcome::Ok);
        assert_eq!(outcome(Err(SendError::NoReply("closed".into()))), Outcome::Unknown);
    }

    #[test]
    fn each_method_builds_its_commands() {
        let operations = [("a".to_owned(), None), ("b".to_owned(), Some(7))];
        let render = |method| {
            let all = commands(&operations, method);
            all.iter().map(|args| args.join(" ")).collect::<Vec<_>>().join("; ")
        };
        assert_eq!(render(TxnMethod::Multi), "MULTI; GET a; APPEND b 7,; EXEC");
        assert_eq!(render(TxnMethod::Read), "MGET a b");

        // The script gets two keys and one argument for each. The argument for the read is empty.
        assert!(render(TxnMethod::Script).ends_with(" 2 a b  7,"));
    }
}
