//! Idempotent writes: a client may retry a request with the same idempotency key, and it is executed only
//! once.
//!
//! The reply is stored next to the key, in the same log entry as the change ([`quorate_state::command::Idempotent`]).
//! So a retry may go to any node, even while the first attempt is still in flight.

use bytes::Bytes;
use quorate_base::codec::put_bytes;
use quorate_base::key::{IDEMPOTENCY_RECORDS, Key};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_state::command::{Branch, Command, Idempotent, Rejection, Reply, Txn};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use crate::{Node, WriteOk};

/// Identifies a request across retries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The caller's identity, which scopes the idempotency key.
    pub caller: String,
    /// The idempotency key chosen by the caller.
    pub name: Vec<u8>,
    /// The arguments as the client sent them, if a retry may yield another command: with a new seed, timestamp or TTL.
    /// They then identify the request instead of the command.
    pub arguments: Option<Vec<Bytes>>,
}

impl Node {
    /// Executes a write, or returns the stored reply if it was already executed with this idempotency key.
    ///
    /// # Errors
    /// Besides ordinary write errors, fails if the idempotency key was used for a different write or the keys
    /// span several groups.
    pub async fn write_idempotent(
        &self,
        command: Command,
        request: &IdempotencyKey,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let first = command.key().cloned().ok_or_else(|| {
            refused(
                "an idempotent request must operate on at \
            least one key",
            )
        })?;
        if self.spans_groups(&command.keys().cloned().collect::<Vec<_>>()) {
            return Err(refused("the keys of an idempotent request must share a {hash tag}"));
        }
        let digest = digest_of(&command, request.arguments.as_deref());
        let is_branch = matches!(command, Command::Branch(_));
        let is_txn = matches!(command, Command::Txn(_));
        let branch = match command {
            Command::Branch(branch) => branch,
            Command::Txn(Txn { watched: compared, commands: then, .. }) => {
                Branch { compared, then, otherwise: Vec::new() }
            }
            single => Branch { compared: Vec::new(), then: vec![single], otherwise: Vec::new() },
        };
        let once = Idempotent { reply_key: reply_key(&first, request), request_digest: digest, branch };
        let result = self.write(Command::Idempotent(once), deadline).await?;
        let reply = match result.reply {
            Reply::Rejected(Rejection::TooMany) => {
                let detail =
                    "too many idempotency keys of this token are stored; they expire after 10 minutes";
                return Err(Error::not_applied(ErrorKind::QueueFull, detail).group(result.group));
            }
            Reply::Rejected(Rejection::IdempotencyKeyReused) => {
                let detail = "this idempotency key was already used for a different request";
                return Err(Error::not_applied(ErrorKind::InvalidValue, detail).group(result.group));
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
        Ok(WriteOk { reply, ..result })
    }
}

fn reply_key(first: &Key, IdempotencyKey { caller, name, .. }: &IdempotencyKey) -> Key {
    let hasher = Sha256::new().chain_update([caller.len() as u8]).chain_update(caller);
    let hash = hasher.clone().finalize();
    // Tokens whose hashes collide have one share in common. Owner 0 stands for a cluster without tokens.
    let owner = if caller.is_empty() {
        0
    } else {
        1 + u16::from_le_bytes([hash[0], hash[1]]) % (IDEMPOTENCY_RECORDS - 1)
    };
    let name = hasher.chain_update(first.namespace().to_be_bytes()).chain_update(name);
    first.idempotency_record(owner, &name.finalize())
}

fn digest_of(command: &Command, arguments: Option<&[Bytes]>) -> u128 {
    let mut encoded = Vec::new();
    match arguments {
        Some(arguments) => arguments.iter().for_each(|argument| put_bytes(&mut encoded, argument)),
        None => command.put(&mut encoded),
    }
    let digest = Sha256::digest(&encoded);
    u128::from_le_bytes(std::array::from_fn(|at| digest[at]))
}

fn refused(detail: &str) -> Error {
    Error::not_applied(ErrorKind::BadRequest, detail)
}
