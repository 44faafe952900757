//! Writes that a client may send again until it gets an answer. They are carried out once.
//!
//! The answer is kept beside the key, in the same log entry as the change ([`quorate_state::command::Once`]). So it does not matter which
//! node gets the request the second time, and whether the first one is still under way.

use quorate_state::command::{Branch, Command, Encode, Once, Rejection, Reply, Txn};
use quorate_base::key::Key;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use crate::{Node, WriteOk};
use quorate_common::error::{Error, ErrorKind, Result};

/// The name of a request that may come again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestName {
    /// Who sends it.
    pub caller: String,
    /// What the caller calls it.
    pub name: Vec<u8>,
}

impl Node {
    /// Carries out a write, unless that was done before under the same name. Then the answer is the first one.
    ///
    /// # Errors
    /// Also if another write had the same name, or if the keys are in several groups.
    pub async fn write_once(
        &self,
        command: Command,
        request: &RequestName,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let first = command.key().cloned().ok_or_else(|| refused("the request names no key"))?;
        if self.are_apart(&command.keys().cloned().collect::<Vec<_>>()) {
            return Err(refused("the keys of a request that may be repeated need a common {hash tag}"));
        }
        let digest = digest_of(&command);
        let is_branch = matches!(command, Command::Branch(_));
        let is_txn = matches!(command, Command::Txn(_));
        let branch = match command {
            Command::Branch(branch) => branch,
            Command::Txn(Txn { watched: compared, commands: then }) => {
                Branch { compared, then, otherwise: Vec::new() }
            }
            single => Branch { compared: Vec::new(), then: vec![single], otherwise: Vec::new() },
        };
        let once = Once { answer: answer_key(&first, request), request: digest, branch };
        let done = self.write(Command::Once(once), deadline).await?;
        let reply = match done.reply {
            Reply::Rejected(Rejection::TooMany) => {
                let detail = "too many answers to requests that may be repeated are kept; try again later";
                return Err(Error::not_applied(ErrorKind::QueueFull, detail).group(done.group));
            }
            Reply::Rejected(Rejection::Reused) => {
                let detail = "another request had this name";
                return Err(Error::not_applied(ErrorKind::InvalidValue, detail).group(done.group));
            }
            Reply::Branched { succeeded: false, .. } if is_txn => {
                Reply::Rejected(Rejection::VersionMismatch { current: None })
            }
            Reply::Branched { replies, .. } if is_txn => Reply::Many(replies),
            Reply::Branched { mut replies, .. } if !is_branch && !replies.is_empty() => {
                replies.swap_remove(0)
            }
            reply => reply,
        };
        Ok(WriteOk { reply, ..done })
    }
}

fn answer_key(first: &Key, RequestName { caller, name }: &RequestName) -> Key {
    let name = Sha256::new().chain_update([caller.len() as u8]).chain_update(caller).chain_update(name);
    first.answer(&name.finalize())
}

fn digest_of(command: &Command) -> u128 {
    let mut encoded = Vec::new();
    Encode::put(command, &mut encoded);
    let digest = Sha256::digest(&encoded);
    u128::from_le_bytes(std::array::from_fn(|at| digest[at]))
}

fn refused(detail: &str) -> Error {
    Error::not_applied(ErrorKind::BadRequest, detail)
}
