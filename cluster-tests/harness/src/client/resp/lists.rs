//! Transactions over lists of numbers. A list is a string: each element with a comma behind it.

use std::net::SocketAddr;

use tokio::time::Instant;

use super::wire::Reply;
use super::{Lost, Resp};
use crate::client::OPERATION_TIMEOUT;
use quorate_checker::history::Outcome;

/// Appends to lists or reads them, as its arguments say.
const SCRIPT: &str = "local lists = {} for at, key in ipairs(KEYS) do \
                      if ARGV[at] == '' then lists[at] = redis.call('GET', key) or '' \
                      else redis.call('APPEND', key, ARGV[at]) lists[at] = '' end end return lists";

/// A list, and the element to append to it; without one it is read.
pub type ListOperation = (String, Option<u64>);

/// By which commands operations happen together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Together {
    /// `EVAL`.
    Script,
    /// `MULTI`, the commands, `EXEC`.
    Multi,
    /// `MGET`, if all operations read.
    Read,
    /// `GET` or `APPEND`, if there is one operation.
    Single,
}

impl Resp {
    /// Carries out operations together, once. Returns what is certain, and the list for each operation; that is
    /// empty if nothing was read.
    pub async fn transact(
        &mut self,
        node: SocketAddr,
        operations: &[ListOperation],
        how: Together,
    ) -> (Outcome, Vec<Vec<u64>>) {
        let changes = operations.iter().any(|(_, element)| element.is_some());
        let lost = if changes { Outcome::Unknown } else { Outcome::Fail };
        match self.ask_all(node, &commands(operations, how)).await {
            Err(Lost::NotSent(_)) => (Outcome::Fail, Vec::new()),
            Ok(Reply::Error(text)) if !text.starts_with("UNKNOWN ") => (Outcome::Fail, Vec::new()),
            Ok(Reply::Array(replies)) if replies.len() == operations.len() => lists(&replies, lost),
            Ok(reply) if how == Together::Single => lists(&[reply], lost),
            _ => (lost, Vec::new()),
        }
    }

    /// Sends commands over one connection, and returns the answer to the last one. Only that one has an effect.
    async fn ask_all(&mut self, node: SocketAddr, commands: &[Vec<String>]) -> Result<Reply, Lost> {
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        let Some((last, before)) = commands.split_last() else { return Err(Lost::NotSent("nothing".into())) };
        for command in before {
            self.send(node, command, deadline).await.map_err(|lost| match lost {
                Lost::NotSent(why) | Lost::NoAnswer(why) => Lost::NotSent(why),
            })?;
        }
        self.send(node, last, deadline).await
    }
}

fn lists(replies: &[Reply], lost: Outcome) -> (Outcome, Vec<Vec<u64>>) {
    let list = |reply: &Reply| match reply {
        Reply::Null | Reply::Int(_) => Some(Vec::new()),
        Reply::Bulk(text) => text.split_terminator(',').map(|element| element.parse().ok()).collect(),
        _ => None,
    };
    let all: Option<Vec<_>> = replies.iter().map(list).collect();
    all.map_or((lost, Vec::new()), |lists| (Outcome::Ok, lists))
}

fn commands(operations: &[ListOperation], how: Together) -> Vec<Vec<String>> {
    let text = |element: &Option<u64>| element.map_or(String::new(), |element| format!("{element},"));
    let keys = || operations.iter().map(|(key, _)| key.clone());
    let single = |(key, element): &ListOperation| match element {
        Some(_) => vec!["APPEND".to_owned(), key.clone(), text(element)],
        None => vec!["GET".to_owned(), key.clone()],
    };
    let word = |word: &str| vec![word.to_owned()];
    match how {
        Together::Script => {
            let head = ["EVAL".to_owned(), SCRIPT.to_owned(), operations.len().to_string()];
            let arguments = operations.iter().map(|(_, element)| text(element));
            vec![head.into_iter().chain(keys()).chain(arguments).collect()]
        }
        Together::Multi => {
            [word("MULTI")].into_iter().chain(operations.iter().map(single)).chain([word("EXEC")]).collect()
        }
        Together::Read => vec![word("MGET").into_iter().chain(keys()).collect()],
        Together::Single => operations.iter().map(single).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_without_a_whole_answer_is_open() {
        let bulk = |text: &str| Reply::Bulk(text.to_owned());
        let read = lists(&[bulk("1,20,"), Reply::Null, Reply::Int(3)], Outcome::Unknown);
        assert_eq!(read, (Outcome::Ok, vec![vec![1, 20], vec![], vec![]]));
        for wrong in [bulk("1,x,"), Reply::Error("ERR".into())] {
            assert_eq!(lists(&[wrong], Outcome::Unknown), (Outcome::Unknown, vec![]));
        }
    }

    #[test]
    fn each_form_has_its_commands() {
        let operations = [("a".to_owned(), None), ("b".to_owned(), Some(7))];
        let told = |how| {
            let all = commands(&operations, how);
            all.iter().map(|words| words.join(" ")).collect::<Vec<_>>().join("; ")
        };
        assert_eq!(told(Together::Multi), "MULTI; GET a; APPEND b 7,; EXEC");
        assert_eq!(told(Together::Read), "MGET a b");
        assert!(told(Together::Script).ends_with(" 2 a b  7,"));
    }
}
