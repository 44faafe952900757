//! A queue of numbers in a list: producers push at one end, consumers wait at the other.

use std::net::SocketAddr;

use tokio::time::Instant;

use super::wire::Reply;
use super::{Lost, Resp};
use crate::client::OPERATION_TIMEOUT;
use quorate_checker::history::Outcome;

/// How long a consumer waits for a number, in seconds.
const PATIENCE: &str = "0.5";

impl Resp {
    /// Pushes a number, once. Returns what is certain.
    pub async fn push(&mut self, node: SocketAddr, queue: &str, number: u64) -> Outcome {
        self.give("LPUSH", node, queue, number).await
    }

    /// Adds a number to a set, once.
    pub async fn add(&mut self, node: SocketAddr, set: &str, number: u64) -> Outcome {
        self.give("SADD", node, set, number).await
    }

    /// Returns the numbers in a set.
    ///
    /// # Errors
    /// If there is no such answer.
    pub async fn members(&mut self, node: SocketAddr, set: &str) -> Result<Vec<u64>, Outcome> {
        let words = ["SMEMBERS", set].map(str::to_owned);
        match self.send(node, &words, Instant::now() + OPERATION_TIMEOUT).await {
            Ok(Reply::Array(parts)) => {
                let number =
                    |part: &Reply| if let Reply::Bulk(number) = part { number.parse().ok() } else { None };
                parts.iter().map(|part| number(part).ok_or(Outcome::Unknown)).collect()
            }
            refused => Err(of_refusal(&refused)),
        }
    }

    async fn give(&mut self, command: &str, node: SocketAddr, key: &str, number: u64) -> Outcome {
        let words = [command, key, &number.to_string()].map(str::to_owned);
        match self.send(node, &words, Instant::now() + OPERATION_TIMEOUT).await {
            Ok(Reply::Int(_)) => Outcome::Ok,
            refused => of_refusal(&refused),
        }
    }

    /// Takes a number, once, or returns `None` if the queue stays empty.
    ///
    /// # Errors
    /// If there is no such answer: `Unknown` if a number may have been taken all the same.
    pub async fn take(&mut self, node: SocketAddr, queue: &str) -> Result<Option<u64>, Outcome> {
        let words = ["BRPOP", queue, PATIENCE].map(str::to_owned);
        match self.send(node, &words, Instant::now() + OPERATION_TIMEOUT).await {
            Ok(Reply::Null) => Ok(None),
            Ok(Reply::Array(parts)) => match &parts[..] {
                [_, Reply::Bulk(number)] => number.parse().map(Some).map_err(|_| Outcome::Unknown),
                _ => Err(Outcome::Unknown),
            },
            refused => Err(of_refusal(&refused)),
        }
    }
}

fn of_refusal(refused: &Result<Reply, Lost>) -> Outcome {
    match refused {
        Err(Lost::NotSent(_)) => Outcome::Fail,
        Ok(Reply::Error(text)) if !text.starts_with("UNKNOWN ") => Outcome::Fail,
        _ => Outcome::Unknown,
    }
}
