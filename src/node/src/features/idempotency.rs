//! Executes idempotent writes, which [`quorate_api::idempotency`] describes.

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::idempotency::IdempotencyKey;
use quorate_state::command::Command;
use tokio::time::Instant;

use crate::{Node, WriteOk};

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
        let (command, unwrap) = request.wrap(command)?;
        // Across groups, the stored reply comes from a dry run, whose versions are not those that the keys
        // get.
        if self.spans_groups(command.keys()) {
            let detail = "the keys of an idempotent request must share a {hash tag}";
            return Err(Error::not_applied(ErrorKind::BadRequest, detail));
        }
        let result = self.write(command, deadline).await?;
        let reply = unwrap(result.reply).map_err(|error| error.group(result.group))?;
        Ok(WriteOk { reply, ..result })
    }
}
