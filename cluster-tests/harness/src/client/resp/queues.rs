//! Queue and set operations over the Redis protocol. Producers push numbers onto a list, and consumers block
//! on its other end.

use std::net::SocketAddr;

use quorate_checker::history::Outcome;
use quorate_test_resp::Value;
use tokio::time::Instant;

use super::{RespClient, SendError};
use crate::client::OPERATION_TIMEOUT;

/// How long a consumer waits for a number, in seconds.
const POP_TIMEOUT_SECONDS: &str = "0.5";

impl RespClient {
    /// Pushes a number, without retries, and returns the outcome.
    pub async fn push(&mut self, node: SocketAddr, queue: &str, number: u64) -> Outcome {
        self.insert("LPUSH", node, queue, number).await
    }

    /// Adds a number to a set, without retries.
    pub async fn add(&mut self, node: SocketAddr, set: &str, number: u64) -> Outcome {
        self.insert("SADD", node, set, number).await
    }

    /// Returns the numbers in a set.
    ///
    /// # Errors
    /// If there is no valid reply.
    pub async fn members(&mut self, node: SocketAddr, set: &str) -> Result<Vec<u64>, Outcome> {
        let args = ["SMEMBERS", set].map(str::to_owned);
        match self.send(node, &args, Instant::now() + OPERATION_TIMEOUT).await {
            Ok(Value::Array(elements)) => {
                let number = |element: &Value| element.bulk_text()?.parse().ok();
                elements.iter().map(|element| number(element).ok_or(Outcome::Unknown)).collect()
            }
            result => Err(failure_outcome(&result)),
        }
    }

    async fn insert(&mut self, command: &str, node: SocketAddr, key: &str, number: u64) -> Outcome {
        let args = [command, key, &number.to_string()].map(str::to_owned);
        match self.send(node, &args, Instant::now() + OPERATION_TIMEOUT).await {
            Ok(Value::Integer(_)) => Outcome::Ok,
            result => failure_outcome(&result),
        }
    }

    /// Pops a number, without retries. Returns `None` if the queue stays empty.
    ///
    /// # Errors
    /// If there is no valid reply. The outcome is `Unknown` if a number may have been popped anyway.
    pub async fn pop(&mut self, node: SocketAddr, queue: &str) -> Result<Option<u64>, Outcome> {
        let args = ["BRPOP", queue, POP_TIMEOUT_SECONDS].map(str::to_owned);
        match self.send(node, &args, Instant::now() + OPERATION_TIMEOUT).await {
            Ok(Value::Null) => Ok(None),
            Ok(Value::Array(elements)) => match &elements[..] {
                [_, element] => {
                    element.bulk_text().and_then(|text| text.parse().ok()).map(Some).ok_or(Outcome::Unknown)
                }
                _ => Err(Outcome::Unknown),
            },
            result => Err(failure_outcome(&result)),
        }
    }
}

/// The outcome of a command without a valid reply. It certainly had no effect if it was not sent, or got
/// any error but `UNKNOWN`, by which a node says that it may have been applied.
fn failure_outcome(result: &Result<Value, SendError>) -> Outcome {
    match result {
        Err(SendError::NotSent(_)) => Outcome::Fail,
        Ok(Value::Error(text)) if !text.starts_with("UNKNOWN ") => Outcome::Fail,
        _ => Outcome::Unknown,
    }
}
