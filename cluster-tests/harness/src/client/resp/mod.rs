//! A Redis protocol client that classifies every operation's outcome, as [`super::Client`] does over HTTP.
//!
//! A failed connect is `fail` (certainly not applied), as is any error reply except `UNKNOWN` and the
//! not-a-number error of an increment, which is a definite result. A broken connection, a timeout and
//! `UNKNOWN` are `unknown` (possibly applied). A read without a reply is `fail`, since it has no effect. On
//! the cluster port, which speaks Redis Cluster, the client follows `MOVED`, which means that nothing was
//! executed. This protocol carries no versions and no group times.

mod lists;
mod queues;

use std::collections::HashMap;
use std::net::SocketAddr;

use quorate_checker::hash_field::{self, FieldReply};
use quorate_checker::history::{Consistency, Expect, Expires, Input, Outcome, Output, Seen};
use quorate_test_resp::{Connection, Value, push_command};
use tokio::time::{Instant, timeout_at};

pub use self::lists::{ListOperation, TxnMethod};
use super::{OPERATION_TIMEOUT, OperationResult};

/// Maximum number of redirections per operation. A few are enough, because leaders rarely move.
const REDIRECTS_MAX: usize = 5;

/// A Redis protocol client with one connection per node.
#[derive(Debug, Default)]
pub struct RespClient {
    connections: HashMap<SocketAddr, Connection>,
    opened: HashMap<SocketAddr, u64>,
}

/// Why there is no reply.
#[derive(Debug, Clone, PartialEq, Eq)]
enum SendError {
    NotSent(String),
    NoReply(String),
}

impl RespClient {
    /// Adapts an operation to this protocol, in which every read is linearizable.
    pub fn adapt_input(input: Input) -> Input {
        match input {
            Input::Get(_) => Input::Get(Consistency::Linearizable),
            other => other,
        }
    }

    /// Executes one operation at one node, following redirections but without retries.
    pub async fn execute(&mut self, node: SocketAddr, key: &str, input: &Input) -> OperationResult {
        let is_field = hash_field::split(key).is_some();
        let args = if is_field { hash_field::command(key, input) } else { command_args(key, input) };
        let Some(args) = args else {
            return classify(input, Err(SendError::NotSent("no such command".into())));
        };
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        let mut node = node;
        for _ in 0..REDIRECTS_MAX {
            let reply = self.send(node, &args, deadline).await;
            match moved(&reply) {
                Some(target) => node = target,
                None if is_field => return classify_with(field_output, input, reply),
                None => return classify(input, reply),
            }
        }
        classify(input, Err(SendError::NotSent("too many redirections".into())))
    }

    /// The number of attempts to connect to a node so far, which identifies the current connection.
    pub fn connections(&self, node: SocketAddr) -> u64 {
        self.opened.get(&node).copied().unwrap_or(0)
    }

    /// Sends one command. The connection is dropped if it fails.
    async fn send(&mut self, to: SocketAddr, args: &[String], deadline: Instant) -> Result<Value, SendError> {
        let mut connection = self.take_connection(to, deadline).await?;
        let result = timeout_at(deadline, connection.request(args)).await;
        let result = result.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        let reply = result.map_err(|error| SendError::NoReply(error.to_string()))?;
        self.connections.insert(to, connection);
        Ok(reply)
    }

    /// Sends commands in one write, and returns a result for each. The connection is dropped if it fails.
    async fn send_pipeline(
        &mut self,
        to: SocketAddr,
        commands: &[Vec<String>],
    ) -> Vec<Result<Value, SendError>> {
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        let mut connection = match self.take_connection(to, deadline).await {
            Ok(connection) => connection,
            Err(error) => return vec![Err(error); commands.len()],
        };

        let mut request = Vec::new();
        for args in commands {
            push_command(args, &mut request);
        }

        let mut replies = Vec::new();
        let exchange = async {
            connection.send(&request).await?;
            for _ in commands {
                replies.push(Ok(connection.read_reply().await?));
            }
            Ok::<(), std::io::Error>(())
        };
        let result = timeout_at(deadline, exchange).await;

        match result.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())) {
            Ok(()) => {
                self.connections.insert(to, connection);
            }
            Err(error) => replies.resize(commands.len(), Err(SendError::NoReply(error.to_string()))),
        }
        replies
    }

    /// Takes the open connection to a node, or opens one.
    async fn take_connection(&mut self, to: SocketAddr, deadline: Instant) -> Result<Connection, SendError> {
        if let Some(connection) = self.connections.remove(&to) {
            return Ok(connection);
        }
        let connected = timeout_at(deadline, Connection::connect(to)).await;
        let connected = connected.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        *self.opened.entry(to).or_default() += 1;
        connected.map_err(|error| SendError::NotSent(error.to_string()))
    }
}

/// The command for an operation, or `None` if there is none: this protocol cannot compare versions or values,
/// and the reply to `PERSIST` does not distinguish an absent key from one without an expiry time.
fn command_args(key: &str, input: &Input) -> Option<Vec<String>> {
    let set = |value: &str, ttl_ms: &Option<u64>, condition: Option<&str>| {
        let mut args = vec!["SET", key, value];
        let ttl = ttl_ms.map(|ttl| ttl.to_string());
        args.extend(ttl.iter().flat_map(|ttl| ["PX", ttl.as_str()]));
        args.extend(condition);
        args.into_iter().map(str::to_owned).collect()
    };
    let owned = |args: &[&str]| args.iter().map(|arg| (*arg).to_owned()).collect();
    Some(match input {
        Input::Get(_) => owned(&["GET", key]),
        Input::Set { value, ttl_ms } => set(value, ttl_ms, None),
        Input::Cas { expect: Expect::Absent, value, ttl_ms } => set(value, ttl_ms, Some("NX")),
        Input::Cas { expect: Expect::Present, value, ttl_ms } => set(value, ttl_ms, Some("XX")),
        Input::Delete => owned(&["DEL", key]),
        Input::Incr { by } => owned(&["INCRBY", key, &by.to_string()]),
        Input::Append { value } => owned(&["APPEND", key, value]),
        Input::Touch { ttl_ms } => owned(&["PEXPIRE", key, &ttl_ms.to_string()]),
        Input::Cas { .. } | Input::Persist => return None,
    })
}

/// The target of a `MOVED` reply.
fn moved(reply: &Result<Value, SendError>) -> Option<SocketAddr> {
    let Ok(Value::Error(text)) = reply else { return None };
    text.strip_prefix("MOVED ")?.split(' ').nth(1)?.parse().ok()
}

fn classify(input: &Input, reply: Result<Value, SendError>) -> OperationResult {
    classify_with(output, input, reply)
}

fn classify_with(
    output: fn(&Input, &Value) -> Option<Output>,
    input: &Input,
    reply: Result<Value, SendError>,
) -> OperationResult {
    let is_read = matches!(input, Input::Get(_));
    let certain = |unknown: bool| if unknown && !is_read { Outcome::Unknown } else { Outcome::Fail };
    let (outcome, output, error) = match reply {
        Err(SendError::NotSent(why)) => (Outcome::Fail, None, format!("not sent: {why}")),
        Err(SendError::NoReply(why)) => (certain(true), None, format!("sent, no reply: {why}")),
        Ok(reply) => match (output(input, &reply), reply) {
            (Some(output), _) => (Outcome::Ok, Some(output), String::new()),
            (None, Value::Error(text)) => (certain(text.starts_with("UNKNOWN ")), None, text),
            (None, other) => (certain(true), None, format!("unexpected reply: {other:?}")),
        },
    };
    OperationResult {
        outcome,
        output,
        time_ms: None,
        age_ms: None,
        expires: Expires::Unreported,
        group: None,
        error,
    }
}

/// Like [`output`], for an operation on a hash field.
fn field_output(input: &Input, reply: &Value) -> Option<Output> {
    let reply = match reply {
        Value::Null => FieldReply::Null,
        Value::Bulk(_) => FieldReply::Text(reply.bulk_text()?.to_owned()),
        Value::Integer(number) => FieldReply::Integer(*number),
        Value::Array(replies) if replies.len() == 1 => return field_output(input, &replies[0]),
        _ => return None,
    };
    hash_field::output(input, reply)
}

/// The operation's output, if the reply is a definite result.
fn output(input: &Input, reply: &Value) -> Option<Output> {
    let written = |value| Some(Output::Written { version: None, created: None, value });
    match (input, reply) {
        (Input::Get(_), Value::Null) => Some(Output::Read(None)),
        (Input::Get(_), Value::Bulk(_)) => {
            Some(Output::Read(Some(Seen { value: reply.bulk_text()?.to_owned(), version: None })))
        }
        (Input::Set { .. } | Input::Cas { .. }, Value::Simple(ok)) if ok == "OK" => written(None),
        (Input::Cas { .. }, Value::Null) => Some(Output::Mismatch { current: None }),
        (Input::Delete, Value::Integer(count)) => {
            Some(Output::Deleted { deleted: *count == 1, version: None })
        }
        (Input::Incr { .. }, Value::Integer(sum)) => written(Some(sum.to_string())),
        (Input::Incr { .. }, Value::Error(text)) if text.starts_with("ERR value is not an integer") => {
            Some(Output::NotANumber)
        }
        (Input::Append { .. }, Value::Integer(_)) | (Input::Touch { .. }, Value::Integer(1)) => written(None),
        (Input::Touch { .. }, Value::Integer(0)) => Some(Output::Missing),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set() -> Input {
        Input::Set { value: "v".into(), ttl_ms: None }
    }

    fn error(text: &str) -> Result<Value, SendError> {
        Ok(Value::Error(text.to_owned()))
    }

    #[test]
    fn write_outcome_is_unknown_only_after_unknown_error_or_lost_reply() {
        let of = |input: &Input, reply| classify(input, reply).outcome;
        let get = Input::Get(Consistency::Linearizable);
        assert_eq!(of(&set(), error("UNKNOWN The write may have happened")), Outcome::Unknown);
        assert_eq!(of(&set(), error("CLUSTERDOWN Hash slot not served")), Outcome::Fail);
        assert_eq!(of(&set(), error("UNKNOWNCOMMAND x")), Outcome::Fail);
        assert_eq!(of(&set(), Err(SendError::NoReply("closed".into()))), Outcome::Unknown);
        assert_eq!(of(&set(), Err(SendError::NotSent("refused".into()))), Outcome::Fail);
        assert_eq!(of(&set(), Ok(Value::Integer(1))), Outcome::Unknown, "a reply of the wrong type");
        assert_eq!(of(&get, Err(SendError::NoReply("closed".into()))), Outcome::Fail);
        assert_eq!(of(&set(), Ok(Value::Simple("OK".into()))), Outcome::Ok);
    }

    #[test]
    fn failed_conditions_and_misses_are_definite_results() {
        let absent = Input::Cas { expect: Expect::Absent, value: "v".into(), ttl_ms: Some(5) };
        let output = |input: &Input, reply| classify(input, Ok(reply)).output;
        assert_eq!(command_args("k", &absent).unwrap().join(" "), "SET k v PX 5 NX");
        assert_eq!(output(&absent, Value::Null), Some(Output::Mismatch { current: None }));
        let deleted = Some(Output::Deleted { deleted: false, version: None });
        assert_eq!(output(&Input::Delete, Value::Integer(0)), deleted);
        let sum = Some(Output::Written { version: None, created: None, value: Some("-3".into()) });
        assert_eq!(output(&Input::Incr { by: 1 }, Value::Integer(-3)), sum);
        let version = Input::Cas { expect: Expect::Version(3), value: "v".into(), ttl_ms: None };
        assert_eq!(command_args("k", &version), None);
    }

    #[test]
    fn moved_reply_gives_the_target_address() {
        let target: SocketAddr = "127.0.0.1:7371".parse().unwrap();
        assert_eq!(moved(&error("MOVED 5474 127.0.0.1:7371")), Some(target));
        assert_eq!(moved(&error("ERR MOVED 5474 127.0.0.1:7371")), None);
    }
}
