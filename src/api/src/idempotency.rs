//! Idempotent writes: a client may retry a request with the same idempotency key, and it is executed only
//! once. Both protocols convert their requests and replies here.
//!
//! The reply is stored next to the key, in the same log entry as the change ([`Idempotent`]). So a retry may
//! go to any node, even while the first attempt is still in flight.

use bytes::Bytes;
use quorate_primitives::codec::put_bytes;
use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key};
use quorate_state::command::{Branch, Command, Idempotent, Rejection, Reply, Txn};
use sha2::{Digest, Sha256};

use crate::error::{Error, ErrorKind, Result};

/// Identifies a request across retries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The id of the caller's user, which scopes the idempotency key. That of `default` is 0.
    pub caller: u64,
    /// The idempotency key chosen by the caller.
    pub name: Vec<u8>,
    /// The arguments as the client sent them, if a retry may yield another command: with a new seed,
    /// timestamp or TTL. They then identify the request instead of the command.
    pub arguments: Option<Vec<Bytes>>,
}

impl IdempotencyKey {
    /// Returns the command that executes `command` at most once, and a function that converts its reply to
    /// that of `command`. The function fails if the idempotency key was used for a different write, or cannot
    /// be stored.
    ///
    /// # Errors
    /// If the command has no key.
    pub fn wrap(&self, command: Command) -> Result<(Command, impl FnOnce(Reply) -> Result<Reply> + use<>)> {
        let no_key = "an idempotent request must operate on at least one key";
        let first = command.key().ok_or_else(|| Error::not_applied(ErrorKind::BadRequest, no_key))?;
        let reply_key = self.reply_key(first);
        let request_digest = self.digest_of(&command);
        let is_branch = matches!(command, Command::Branch(_));
        let is_txn = matches!(command, Command::Txn(_));
        let branch = match command {
            Command::Branch(branch) => branch,
            Command::Txn(Txn { watched: compared, commands: then, .. }) => {
                Branch { compared, then, otherwise: Vec::new() }
            }
            single => Branch { compared: Vec::new(), then: vec![single], otherwise: Vec::new() },
        };
        let unwrap = move |reply| match reply {
            Reply::Rejected(Rejection::TooMany) => {
                let detail =
                    "too many idempotency keys of this token are stored; they expire after 10 minutes";
                Err(Error::not_applied(ErrorKind::QueueFull, detail))
            }
            Reply::Rejected(Rejection::IdempotencyKeyReused) => {
                let detail = "this idempotency key was already used for a different request";
                Err(Error::not_applied(ErrorKind::InvalidValue, detail))
            }
            Reply::Branched { succeeded: false, .. } if is_txn => {
                Ok(Reply::Rejected(Rejection::VersionMismatch { current: None }))
            }
            Reply::Branched { replies, .. } if is_txn => Ok(Reply::Many(replies)),
            Reply::Branched { mut replies, .. } if !is_branch && !replies.is_empty() => {
                Ok(replies.swap_remove(0))
            }
            reply => Ok(reply),
        };
        Ok((Command::Idempotent(Idempotent { reply_key, request_digest, branch }), unwrap))
    }

    fn reply_key(&self, first: &Key) -> Key {
        // Tokens whose numbers collide have one share in common. Owner 0 stands for a cluster without tokens.
        let owner = match self.caller {
            0 => 0,
            caller => 1 + (caller % u64::from(IDEMPOTENCY_RECORDS - 1)) as u16,
        };
        let name = Sha256::new()
            .chain_update(self.caller.to_be_bytes())
            .chain_update(first.namespace().to_be_bytes())
            .chain_update(&self.name);
        first.idempotency_record(owner, &name.finalize())
    }

    fn digest_of(&self, command: &Command) -> u128 {
        let mut encoded = Vec::new();
        match &self.arguments {
            Some(arguments) => {
                for argument in arguments.iter() {
                    put_bytes(&mut encoded, argument);
                }
            }
            None => command.put(&mut encoded),
        }
        let digest = Sha256::digest(&encoded);
        u128::from_le_bytes(std::array::from_fn(|at| digest[at]))
    }
}
