//! Forwards an unconditional cross-group write to the node that runs the commit rounds, exactly once
//! (`docs/design/transactions.md`). A *commit round* (in this file, a *round*) is one transaction that
//! commits the waiting writes of many clients. A request's commands for one group are its *share* in that
//! group.
//!
//! The request has a proposal id in each of its groups, under which that group stores its replies at the
//! commit. If no response arrives, the client's node queries the groups. Either all of them return the
//! replies, or one group *fences* the id, which means that it will refuse the request. The request can then
//! be sent again safely.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_api::error::{Error, ErrorKind};
use quorate_group::wire;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value, put_varint};
use quorate_primitives::outcome::Outcome;
use quorate_primitives::{GroupId, NodeId, mutant, task};
use quorate_state::command::{
    DelegatedResult, ProposalTag, Replies, decode_commands, encode_commands, put_replies, replies,
};
use quorate_transport::peer::{CallError, Responder};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Coordinator;
use super::delegation::DelegatedProposal;
use super::shares::{AttemptResult, Failure, GroupShare, Shares, total_bytes};
use crate::RequestContext;
use crate::deadline::{deadline_in, left, millis_until};
use crate::limits::{ROUND_FORWARDS_MAX, ROUTE_PAUSE};
use crate::metadata::META_GROUP;
use crate::routing::{record_forwarded, unknown, wait_deadline};
use crate::rpc;

impl Coordinator {
    /// Returns the node whose rounds all requests should join: the leader of the meta group, because it
    /// reaches a majority. Without one, it is the first node that has not failed.
    pub fn round_node(&self) -> NodeId {
        let router = &self.router;
        let is_usable = |node: &NodeId| *node == router.id || !router.has_failed(*node);
        let leader = router.storage.replicas.get(META_GROUP).and_then(|meta| meta.status().leader());
        let first = || router.metadata()?.nodes.keys().copied().find(is_usable);
        leader.filter(is_usable).or_else(first).unwrap_or(router.id)
    }

    /// Commits a request in a commit round. `failures` counts its earlier attempts that were fenced or
    /// found no leader. After several, the request joins this node's own rounds, because the other node may
    /// be unable to reach its groups.
    pub(super) async fn submit(
        &self,
        shares: &Arc<Shares>,
        failures: u32,
        context: RequestContext<'_>,
    ) -> AttemptResult {
        if failures > 0 {
            // Pause before a retry, so that this node and the node that runs the rounds can learn of the
            // same failure or recovery.
            sleep_until(wait_deadline(context.deadline).min(Instant::now() + 2 * ROUTE_PAUSE)).await;
        }

        // All nodes fill one queue. A request is charged its size times the number of nodes, so that each
        // node can take only an equal part of it.
        let nodes = self.router.metadata.with(|metadata| metadata.nodes.len()).unwrap_or(1);
        let charge = (total_bytes(shares) * nodes).min(self.queue_bytes_max);
        let Ok(_charged) = timeout_at(context.deadline, self.queue_budget.acquire_many(charge as u32)).await
        else {
            let detail = format!(
                "this node's cross-group writes filled its {} bytes of their queue until the deadline; try again",
                self.queue_bytes_max / nodes
            );
            return Err(Error::not_applied(ErrorKind::Timeout, detail).into());
        };

        // The node that runs the rounds cannot check the client of a forwarded request.
        for &group in shares.keys() {
            self.router.confirm_for(group, context).await?;
        }

        let node = self.round_node();
        if node == self.router.id || failures >= ROUND_FORWARDS_MAX {
            self.queue.join(shares.clone(), context).await
        } else {
            self.forward(node, shares, context.deadline).await
        }
    }

    async fn forward(&self, node: NodeId, shares: &Shares, deadline: Instant) -> AttemptResult {
        let proposals: Vec<DelegatedProposal> = shares.keys().map(|&group| self.delegate(group)).collect();
        let body = wire::encode(|out| put_request(out, shares, &proposals, deadline));
        let started_at = Instant::now();
        let response = tokio::select! {
            biased;
            response = self.router.call_unless_failed(node, rpc::JOIN_ROUND, body, left(deadline)) => response,
            () = self.await_replacement(node) => Err(CallError::Lost("another node runs the rounds".into())),
        };
        record_forwarded(started_at);

        // A request that never arrived is as safe to send again as a fenced one. The empty arms are the
        // unknown outcomes, which `recover` settles.
        match response.map(|response| wire::decode(response, read_response)) {
            Ok(Ok(Err(Failure::Error(error)))) if error.outcome == Some(Outcome::Unknown) => {}
            Ok(Ok(result)) => return result,
            Err(CallError::NotSent(_) | CallError::Refused(_)) => return Err(Failure::Fenced),
            Ok(Err(_)) | Err(CallError::Lost(_)) => {}
        }
        mutant!(ForwardTwice => return Err(Failure::Fenced));
        recover(shares, &proposals, deadline).await
    }

    /// Returns once the response of `node` is overdue, and `node` no longer runs the commit rounds. It may
    /// have been cut off from all nodes but this one. A node that is only busy is not abandoned, because
    /// that would fence the request, and so abort the round with all its other requests.
    async fn await_replacement(&self, node: NodeId) {
        loop {
            sleep(self.round_overdue()).await;
            if self.round_node() != node {
                return;
            }
        }
    }

    pub(crate) fn serve_forwarded(
        self: &Arc<Self>,
        body: Bytes,
        responder: Responder,
    ) -> Result<(), DecodeError> {
        let (shares, deadline) = wire::decode(body, read_request)?;
        let this = self.clone();
        task::spawn(async move {
            let result = this.queue.join(Arc::new(shares), RequestContext::internal(deadline)).await;
            responder.send(wire::encode(|out| put_response(out, &result)));
        });
        Ok(())
    }
}

/// Queries the groups of a request for its outcome. The request cannot commit without all of them, so if
/// one group fences it, it was not applied.
async fn recover(shares: &Shares, proposals: &[DelegatedProposal<'_>], deadline: Instant) -> AttemptResult {
    let mut queries = FuturesUnordered::new();
    for (&group, proposal) in shares.keys().zip(proposals) {
        queries.push(async move { (group, proposal.recover(deadline).await) });
    }
    let mut recovered = BTreeMap::new();
    let mut failure = None;
    while let Some((group, stored)) = queries.next().await {
        match stored {
            Ok(None) => return Err(Failure::Fenced),
            Ok(Some(stored)) => {
                let malformed =
                    |error| unknown(group, deadline, format!("its stored reply is malformed: {error}"));
                let own = wire::decode(stored, replies).and_then(Replies::decompressed).map_err(malformed)?;
                recovered.insert(group, own);
            }
            Err(error) => failure = Some(Failure::Error(error)),
        }
    }
    failure.map_or(Ok(recovered), Err)
}

fn put_request(out: &mut Vec<u8>, shares: &Shares, proposals: &[DelegatedProposal], deadline: Instant) {
    put_varint(out, millis_until(deadline));
    for ((group, share), proposal) in shares.iter().zip(proposals) {
        put_value(out, &(group, proposal.tag(), share.commands.len()));
        put_bytes(out, &encode_commands(share.commands.iter()));
    }
}

pub(super) fn read_request(input: &mut Decoder) -> Result<(Shares, Instant), DecodeError> {
    let deadline = deadline_in(input.varint()?);
    let mut shares = Shares::new();
    while shares.is_empty() || input.remaining() > 0 {
        let (group, tag, count): (GroupId, ProposalTag, usize) = input.value()?;
        let commands = decode_commands(input.bytes()?, count)?;
        // Validate the commands here. The groups that this node leads do not check a batch that it has
        // encoded, and a log entry that cannot be decoded stops a replica.
        if !commands.iter().all(|command| command.can_be_nested()) {
            return Err(DecodeError::Invalid("command in a transaction"));
        }
        let results = vec![(tag, DelegatedResult::Replies(0..count))];
        shares.insert(group, GroupShare { commands, results, ..GroupShare::default() });
    }
    Ok((shares, deadline))
}

pub(super) fn put_response(out: &mut Vec<u8>, result: &AttemptResult) {
    put_value(out, &result.as_ref().err());
    for (group, replies) in result.iter().flatten() {
        put_value(out, group);
        put_replies(out, replies);
    }
}

pub(super) fn read_response(input: &mut Decoder) -> Result<AttemptResult, DecodeError> {
    if let Some(failure) = input.value()? {
        return Ok(Err(failure));
    }
    let mut all = BTreeMap::new();
    while input.remaining() > 0 {
        all.insert(input.value()?, replies(input)?);
    }
    Ok(Ok(all))
}
