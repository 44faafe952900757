//! Delegated commits, which make forwarded scripts and cross-group writes exactly-once
//! (`docs/design/retries.md#exactly-once-writes`).
//!
//! The client's node begins a *proposal* in a group, which gives the request a unique id there. It forwards
//! the request with the proposal's *tag*, which contains that id. The receiving node commits the writes,
//! and atomically stores the replies under the id. If no response arrives, the client's node queries the
//! group. The group either returns the replies or *fences* the id, so that the request can never commit.

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_primitives::GroupId;
use quorate_state::command::{ProposalTag, Replies, Reply};
use tokio::time::Instant;

use super::Coordinator;
use crate::writes::Writer;
use crate::writes::proposal::PendingProposal;

/// A proposal of this node that another node may commit. The group keeps its result until this is dropped.
pub struct DelegatedProposal<'a> {
    writer: &'a Writer,
    group: GroupId,
    pending: PendingProposal<'a>,
}

/// The results that a commit stores for other nodes.
#[derive(Debug)]
pub struct Delegation {
    /// The group in which those nodes began their proposals.
    pub group: GroupId,
    /// The tag of each proposal, and the result that [`DelegatedProposal::recover`] returns.
    pub results: Vec<(ProposalTag, Bytes)>,
}

impl DelegatedProposal<'_> {
    /// Returns the tag for the other node's [`Delegation`].
    pub fn tag(&self) -> ProposalTag {
        self.pending.tag()
    }

    /// Returns the result that the other node committed, or `None` if it has not committed and now never
    /// will.
    ///
    /// # Errors
    /// With an unknown outcome, if the group does not respond before the deadline.
    pub async fn recover(&self, deadline: Instant) -> Result<Option<Bytes>> {
        let recovered = self.writer.recover(self.group, self.pending.id(), deadline).await?;
        let Some(Replies { mut replies, .. }) = recovered else { return Ok(None) };
        match replies.pop() {
            Some(Reply::Recovered(result)) => Ok(Some(result)),
            _ => Err(Error::unknown(
                ErrorKind::Internal,
                "internal error: a delegated commit stored no result",
            )),
        }
    }
}

impl Coordinator {
    /// Begins a proposal in a group, for another node to commit.
    pub(crate) fn delegate(&self, group: GroupId) -> DelegatedProposal<'_> {
        DelegatedProposal { writer: &self.writer, group, pending: self.writer.proposals.begin(group) }
    }
}
