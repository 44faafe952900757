//! Prechecks for commit rounds. A *commit round* is one transaction that commits the cross-group writes of
//! many clients, so one request that a group refuses makes all of them abort. In a *precheck*, each leader
//! reports which requests it would refuse or delay, without writing a log entry. The coordinator leaves
//! those out.
//!
//! The report may be outdated by the time the commit round prepares. It then aborts and is retried, so
//! correctness does not depend on the report.

use std::time::Duration;

use bytes::Bytes;
use quorate_group::{Batch, Group, wire};
use quorate_primitives::GroupId;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_state::command::{Command, Prepare, TxnId, decode_commands, encode_commands};

use super::Coordinator;
use super::shares::{Failure, GroupShare};
use crate::deadline::left;
use crate::routing::{Attempt, attempt_of};
use crate::rpc;
use crate::rpc::{Declined, Forwarded};
use crate::writes::admission::check_namespace_quotas;

impl Coordinator {
    /// Returns for each share (one request's commands in this group) why the group would not prepare it on
    /// its own now, if there is a reason. A key counts as a reason once one transaction has locked it, or
    /// latched it (claimed it in the leader's memory), for longer than `blocked_after`.
    pub(super) async fn precheck(
        &self,
        group: GroupId,
        shares: Vec<&GroupShare>,
        blocked_after: Duration,
    ) -> Vec<Option<Failure>> {
        let mut prepares = Vec::with_capacity(shares.len());
        for share in shares {
            // These prepares are only examined and never proposed, so their transaction id does not matter.
            prepares.push(share.with_results(Command::Prepare(Prepare::lock(TxnId(0), share.txn()))));
        }
        let prepares = &prepares;
        let deadline = self.probe_deadline();
        let attempt = |node| async move {
            if node == self.router.id {
                return attempt_of(self.precheck_local(group, prepares, blocked_after));
            }
            let body = encode_request(group, prepares, blocked_after);
            let response = self.router.call_leader(&[group], node, rpc::PRECHECK, body, left(deadline)).await;
            match response.map(|response| wire::decode(response, Decoder::value)) {
                Ok(Ok(response)) => attempt_of(response),
                Ok(Err(error)) => Attempt::Unavailable(error.to_string()),
                Err(error) => Attempt::Unavailable(error.to_string()),
            }
        };
        let found = self.router.until_done(group, deadline, attempt).await;
        found.unwrap_or_else(|error| vec![Some(Failure::Leaderless(group, error)); prepares.len()])
    }

    pub(crate) fn serve_precheck(&self, body: Bytes) -> Result<Bytes, DecodeError> {
        let ((group, count, blocked_after), encoded) =
            wire::decode(body, |input| Ok((input.value()?, input.bytes()?)))?;
        let found = self.precheck_local(group, &decode_commands(encoded, count)?, blocked_after);
        Ok(wire::encode(|out| put_value(out, &found)))
    }

    fn precheck_local(
        &self,
        group: GroupId,
        prepares: &[Command],
        blocked_after: Duration,
    ) -> Forwarded<Vec<Option<Failure>>> {
        let replica = self.router.storage.replicas.get(group).ok_or(Declined::NotLeader(None))?;
        prepares.iter().map(|prepare| self.obstacle_to(prepare, &replica, blocked_after)).collect()
    }

    /// Returns why this leader would refuse or delay a prepare, or `None` if it would accept it.
    fn obstacle_to(
        &self,
        prepare: &Command,
        replica: &Group,
        blocked_after: Duration,
    ) -> Forwarded<Option<Failure>> {
        let batch = Batch::new(&[prepare]);
        let admitted = self.writer.admission.admit_write(replica, &batch);
        let admitted = admitted.and_then(|()| self.router.check_write_locks(replica, &batch));
        match admitted.and_then(|()| check_namespace_quotas(replica, &batch)) {
            Err(Declined::Error(error)) => return Ok(Some(Failure::Error(error))),
            other => other?,
        }
        if replica.latches().is_blocked_for(prepare, self.router.with_round_trips(blocked_after)) {
            return Ok(Some(Failure::Conflict(replica.id())));
        }
        let map = replica.map().read();
        let (_, owned) = map.owned();
        if !prepare.keys().all(|key| owned.contains(key.slot())) {
            return Ok(Some(Failure::Moving(replica.id())));
        }

        // A request that another node has forwarded is *fenced* if that node has already learned that it
        // was not applied.
        let Command::Delegated(delegated) = prepare else { return Ok(None) };
        Ok(delegated.results.iter().any(|(tag, _)| map.refuses_proposal(tag.id)).then_some(Failure::Fenced))
    }
}

pub(super) fn encode_request(group: GroupId, prepares: &[Command], blocked_after: Duration) -> Bytes {
    wire::encode(|out| {
        put_value(out, &(group, prepares.len(), blocked_after));
        put_bytes(out, &encode_commands(prepares));
    })
}
