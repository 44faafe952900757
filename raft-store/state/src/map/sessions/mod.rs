//! Sessions: the replies that a group keeps for each sender, so that a leader change cannot lose them.
//!
//! A *proposal* is one attempt of a node's process (the *sender*) to execute some commands, and has a
//! sequence number. The sender's session keeps the replies to each proposal until a later proposal
//! acknowledges them. This is section 6.3 of the Raft dissertation, with the acknowledgements of RIFL (Lee
//! et al., SOSP 2015).
//!
//! A sender never repeats a proposal. If it gets no reply, it queries the outcome with
//! [`Recover`](crate::command::Recover). If the group has not seen the proposal by then, it *fences* it: it
//! records that the proposal must be refused if it still arrives. The sender can then safely send the
//! commands again as a new proposal.
//!
//! The query goes to the group that the proposal was sent to, so sessions stay here when slots migrate.
//!
//! Times are in group time. `mutant!` marks a deliberate bug that tests must detect; normal builds do not
//! contain it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_option, put_value, put_varint};
use quorate_primitives::limits::{
    DETACHED_BYTES_MAX, SESSION_BYTES_MAX, SESSION_REPLY_BYTES_MIN, SESSION_TTL_MS, SESSIONS_PER_NODE_MAX,
};
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;

use crate::command::{ProposalId, ProposalTag, Rejection, Reply, Sender, TaggedProposal, put_reply_list};

/// The sessions of one group.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sessions {
    all: BTreeMap<Sender, Session>,
    /// No session expires before this group time. It only saves `expire` from visiting the sessions for
    /// every log entry, and is not replicated.
    next_expiry_ms: GroupTime,
}

#[derive(Debug, Clone, Default)]
struct Session {
    /// Proposals with lower sequence numbers are acknowledged or expired. They are never applied from now on.
    forgotten_below: u64,
    /// The group time of the sender's last proposal, ms.
    active_ms: GroupTime,
    /// The outcome of each proposal that is not acknowledged yet, by sequence number.
    records: BTreeMap<u64, Record>,
    /// The sum of the records' `bytes`.
    bytes: usize,
}

#[derive(Debug, Clone)]
struct Record {
    outcome: Outcome,
    /// What the record counts towards [`SESSION_BYTES_MAX`]. Each reply counts with at least
    /// `SESSION_REPLY_BYTES_MIN`.
    bytes: usize,
}

#[derive(Debug, Clone)]
enum Outcome {
    /// The proposal is in the log entry that is being applied.
    Applying,
    /// The proposal was applied. Contains its encoded [`Replies`](crate::command::Replies).
    Applied(Bytes),
    /// The group has reported to the sender that the proposal was not applied, so it must be refused if it
    /// still arrives.
    Fenced,
}

impl Session {
    fn insert(&mut self, sequence: u64, record: Record) {
        self.bytes += record.bytes;
        self.records.insert(sequence, record);
    }

    fn forget_below(&mut self, sequence: u64) {
        self.forgotten_below = self.forgotten_below.max(sequence);
        while let Some(first) = self.records.first_entry().filter(|first| *first.key() < sequence) {
            self.bytes -= first.remove().bytes;
        }
    }

    /// Applies a proposal's acknowledgements, and returns whether the proposal may be applied.
    fn accepts(&mut self, tag: &ProposalTag) -> bool {
        self.forget_below(tag.acknowledged_below);
        for &acknowledged in &tag.acknowledged {
            self.acknowledge(acknowledged);
        }
        !self.refuses(tag.id.sequence)
    }

    fn refuses(&self, sequence: u64) -> bool {
        let is_settled = sequence < self.forgotten_below || self.records.contains_key(&sequence);
        is_settled || self.bytes >= SESSION_BYTES_MAX
    }

    /// Drops the record of an acknowledged proposal, unless the proposal is fenced. A fenced proposal may
    /// still arrive, so its record stays until `forgotten_below` has passed it and refuses it instead.
    fn acknowledge(&mut self, sequence: u64) {
        if let Some(record) = self.records.get(&sequence)
            && !matches!(record.outcome, Outcome::Fenced)
        {
            self.bytes -= record.bytes;
            self.records.remove(&sequence);
        }
    }
}

impl Sessions {
    /// Applies a proposal's acknowledgements, and returns whether its commands may be applied. If so, the
    /// caller must [`store`](Self::store) their replies.
    pub(super) fn admit(
        &mut self,
        TaggedProposal { tag, commands, .. }: &TaggedProposal,
        now_ms: GroupTime,
    ) -> bool {
        let ProposalId { sender, sequence } = tag.id;
        let session = self.touch(sender, now_ms);
        if !session.accepts(tag) {
            return false;
        }
        let bytes = commands.len() * SESSION_REPLY_BYTES_MIN;
        session.insert(sequence, Record { outcome: Outcome::Applying, bytes });
        true
    }

    /// Stores the replies of an admitted proposal. `buffer` is scratch space.
    pub(super) fn store(
        &mut self,
        id: ProposalId,
        time_ms: GroupTime,
        replies: &[Reply],
        buffer: &mut Vec<u8>,
    ) {
        // A later proposal in the same entry may have acknowledged this one, after its sender gave up.
        let Some(session) = self.all.get_mut(&id.sender) else { return };
        let Some(record) = session.records.get_mut(&id.sequence) else { return };
        buffer.clear();
        put_reply_list(buffer, time_ms, replies);
        let more = buffer.len().saturating_sub(record.bytes);
        // Large replies, such as that of a `GETDEL`, are not copied a second time.
        let encoded = if buffer.len() < DETACHED_BYTES_MAX { buffer.clone() } else { std::mem::take(buffer) };
        record.outcome = Outcome::Applied(encoded.into_boxed_slice().into());
        record.bytes += more;
        session.bytes += more;
    }

    /// Does the same as [`Self::admit`] for a delegated proposal, which another node commits on the
    /// sender's behalf. No record is created yet, so the commit may be attempted again if it is rejected.
    pub(crate) fn accepts(&mut self, tag: &ProposalTag, now_ms: GroupTime) -> bool {
        self.touch(tag.id.sender, now_ms).accepts(tag)
    }

    pub(crate) fn refuses(&self, id: ProposalId) -> bool {
        self.all.get(&id.sender).is_some_and(|session| session.refuses(id.sequence))
    }

    /// Stores the result of a delegated proposal that was accepted and has committed.
    pub(crate) fn store_delegated(&mut self, id: ProposalId, now_ms: GroupTime, result: Bytes) {
        let mut encoded = Vec::new();
        put_reply_list(&mut encoded, now_ms, &[Reply::Recovered(result)]);
        let bytes = encoded.len().max(SESSION_REPLY_BYTES_MIN);
        let record = Record { outcome: Outcome::Applied(encoded.into_boxed_slice().into()), bytes };
        self.touch(id.sender, now_ms).insert(id.sequence, record);
    }

    /// Applies [`Recover`](crate::command::Recover). `Decided(false)` means that the proposal was not
    /// applied and never will be, `Locked` that the sender must query again, and `Missing` that the outcome
    /// is no longer known.
    pub(crate) fn recover(&mut self, id: ProposalId, now_ms: GroupTime) -> Result<Reply, Rejection> {
        let session = self.touch(id.sender, now_ms);
        if id.sequence < session.forgotten_below {
            return Err(Rejection::Missing);
        }
        match session.records.get(&id.sequence).map(|record| &record.outcome) {
            Some(Outcome::Applied(_)) if mutant!(RetryAppliedTwice) => Ok(Reply::Decided(false)),
            Some(Outcome::Applied(replies)) => Ok(Reply::Recovered(replies.clone())),
            Some(Outcome::Applying) => Err(Rejection::Locked),
            Some(Outcome::Fenced) => Ok(Reply::Decided(false)),
            None => {
                session
                    .insert(id.sequence, Record { outcome: Outcome::Fenced, bytes: SESSION_REPLY_BYTES_MIN });
                Ok(Reply::Decided(false))
            }
        }
    }

    /// Drops the records of senders that have been silent for [`SESSION_TTL_MS`]. The emptied session stays,
    /// so that an expired proposal is not mistaken for one that never arrived.
    pub(super) fn expire(&mut self, now_ms: GroupTime) {
        if now_ms < self.next_expiry_ms {
            return;
        }
        self.next_expiry_ms = now_ms.plus_ms(SESSION_TTL_MS);
        for session in self.all.values_mut() {
            let Some((&last, _)) = session.records.last_key_value() else { continue };
            let expiry_ms = session.active_ms.plus_ms(SESSION_TTL_MS);
            if expiry_ms <= now_ms {
                session.forget_below(last.saturating_add(1));
            } else {
                self.next_expiry_ms = self.next_expiry_ms.min(expiry_ms);
            }
        }
    }

    /// Returns a sender's session, which is created if necessary, and postpones its expiry.
    fn touch(&mut self, sender: Sender, now_ms: GroupTime) -> &mut Session {
        if !self.all.contains_key(&sender) {
            // Every restart of a node begins a new session, so the oldest ones must be dropped. Only one
            // incarnation of a node is alive, but several are kept, because the last messages of earlier
            // ones may still arrive.
            let of_node = self.all.iter().filter(|(other, _)| other.node == sender.node);
            if of_node.clone().count() >= SESSIONS_PER_NODE_MAX
                && let Some((&oldest, _)) = of_node.min_by_key(|(_, session)| session.active_ms)
            {
                self.all.remove(&oldest);
            }
        }
        let session = self.all.entry(sender).or_default();
        session.active_ms = now_ms;
        session
    }

    /// Returns the size of all records, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.all.values().map(|session| session.bytes as u64).sum()
    }

    /// Returns the encoded sessions, or nothing if there are none.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (sender, session) in &self.all {
            put_value(&mut out, &(sender, session.forgotten_below, session.active_ms));
            put_varint(&mut out, session.records.len() as u64);
            for (sequence, record) in &session.records {
                put_value(&mut out, &(sequence, record.bytes as u32));
                let replies = match &record.outcome {
                    Outcome::Applied(replies) => Some(&replies[..]),
                    // Snapshots are taken between log entries, when no proposal is being applied.
                    Outcome::Applying | Outcome::Fenced => None,
                };
                put_option(&mut out, replies, put_bytes);
            }
        }
        out
    }

    /// Reads what [`Self::encode`] wrote.
    pub(crate) fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(encoded);
        let mut sessions = Self::default();
        mutant!(SnapshotOmitsResults => return Ok(sessions));
        while input.remaining() > 0 {
            let (sender, forgotten_below, active_ms) = input.value()?;
            let mut session = Session { forgotten_below, active_ms, ..Session::default() };
            for _ in 0..input.count()? {
                let (sequence, bytes): (u64, u32) = input.value()?;
                let replies = input.option(Decoder::bytes)?;
                let outcome = replies
                    .map_or(Outcome::Fenced, |replies| Outcome::Applied(Bytes::copy_from_slice(&replies)));
                session.insert(sequence, Record { outcome, bytes: bytes as usize });
            }
            sessions.all.insert(sender, session);
        }
        Ok(sessions)
    }
}

#[cfg(test)]
mod tests;
