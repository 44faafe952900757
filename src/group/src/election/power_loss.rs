//! Recovers a replica whose machine lost power while it acknowledged entries before their sync (`semi-sync`).
//!
//! Raft relies on a voter to refuse candidates that lack what it has acknowledged. This replica cannot tell any more.
//! So it takes entries as usual, but neither votes nor stands until it has recovered (Liskov and Cowling, "Viewstamped
//! Replication Revisited", section 4.3). It asks all voters, again and again:
//!
//! | What they answer | What follows |
//! |---|---|
//! | A leader has committed a synced entry since the question | All entries before it are on a majority of disks. The replica has recovered |
//! | All voters answer, and too few of them may vote | It votes for the longest of their logs. What anybody still has is kept |
//! | A majority is recovering, and others are silent for [`RECOVERY_WAIT_MAX`] | It votes for the longest log among those that answer |
//!
//! Votes are always synced, so terms need no recovery. Only a majority that is recovering can have lost committed
//! entries. Its votes say so, and the leader that they elect skips versions before anything else. A replica that was away
//! may have applied such entries. It finds that out from the new leader's log ([`contradicts`]), and begins anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::raft::AppendEntriesRequest;
use quorate_base::codec::{DecodeError, Decoder, put_option};
use raft_store::types::{LogId, TypeConfig};
use raft_store::messages;
use quorate_wal::SharedLog;
use quorate_base::{NodeId, mutant};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Election;
use crate::election::leadership::Leadership;
use crate::read::is_majority;
use crate::{Batch, Group, metrics_of};
use crate::replication::wire;
use quorate_common::limits::{RECOVERY_ANSWER_TIMEOUT, RECOVERY_ASK_INTERVAL, RECOVERY_WAIT_MAX};
use quorate_net::transport::{AnswerSender, Lane};

/// The part that a replica takes in elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Voting {
    /// It has forgotten nothing that matters.
    AsUsual,
    /// It takes no part.
    Abstains,
    /// It votes only for a log that reaches `longest`, and stands only if its own does.
    ForLongest { longest: Option<LogId>, is_own: bool, majority_forgot: bool },
}

impl Voting {
    fn may_stand(&self) -> bool {
        matches!(self, Self::AsUsual | Self::ForLongest { is_own: true, .. })
    }
}

/// What a replica knows of power losses in its group.
#[derive(Debug)]
pub struct Recovery {
    voting: watch::Sender<Voting>,
    /// The last term in which this replica got a vote of a majority that may have lost entries.
    loss_term: AtomicU64,
    /// How often this replica has begun to lead after such a loss.
    losses: AtomicU64,
    /// Whether this replica has committed entries that its group has lost.
    has_diverged: AtomicBool,
}

impl Recovery {
    pub(crate) fn new(may_have_forgotten: bool) -> Self {
        let abstains = may_have_forgotten && !mutant!(VoteAfterPowerLoss);
        Self {
            voting: watch::Sender::new(if abstains { Voting::Abstains } else { Voting::AsUsual }),
            loss_term: AtomicU64::new(0),
            losses: AtomicU64::new(0),
            has_diverged: AtomicBool::new(false),
        }
    }

    /// Returns whether the replica is recovering.
    pub fn is_under_way(&self) -> bool {
        *self.voting.borrow() != Voting::AsUsual
    }

    /// Returns whether the replica may vote for a log that ends at `last`.
    pub(crate) fn may_vote_for(&self, last: Option<LogId>) -> bool {
        match *self.voting.borrow() {
            Voting::AsUsual => true,
            Voting::Abstains => false,
            Voting::ForLongest { longest, .. } => last >= longest,
        }
    }

    pub(crate) fn may_stand(&self) -> bool {
        self.voting.borrow().may_stand()
    }

    /// Waits until the replica may stand for election.
    pub(crate) async fn await_candidacy(&self) {
        // The sender is part of `self`, so this cannot fail.
        let _ = self.voting.subscribe().wait_for(Voting::may_stand).await;
    }

    /// Returns whether a leader that this replica elects may lack committed entries.
    pub(crate) fn majority_forgot(&self) -> bool {
        matches!(*self.voting.borrow(), Voting::ForLongest { majority_forgot: true, .. })
    }

    /// Notes that a voter has said so with its vote in `term`.
    pub(crate) fn note_loss(&self, term: u64) {
        self.loss_term.fetch_max(term, Ordering::AcqRel);
    }

    /// Returns whether this replica's leadership in `term` may lack committed entries.
    pub(crate) fn leads_after_loss(&self, term: u64) -> bool {
        self.loss_term.load(Ordering::Acquire) == term || self.majority_forgot()
    }

    pub(crate) fn count_loss(&self) {
        self.losses.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how often this replica has begun to lead after a majority lost power.
    pub fn losses(&self) -> u64 {
        self.losses.load(Ordering::Relaxed)
    }

    /// Returns whether the replica has to begin anew, since it has committed entries that its group has lost.
    pub fn has_diverged(&self) -> bool {
        self.has_diverged.load(Ordering::Acquire)
    }

    /// Compares what the replica has committed with entries of a later leader. Returns whether it has diverged.
    pub(crate) fn diverges(
        &self,
        committed: Option<LogId>,
        entries: impl IntoIterator<Item = LogId>,
    ) -> bool {
        let found = committed.is_some_and(|own| entries.into_iter().any(|entry| contradicts(entry, own)));
        self.has_diverged.fetch_or(found, Ordering::AcqRel) || found
    }
}

/// Returns whether a log with `entry` cannot hold `committed`: leaders never get older along a log. The first entry of
/// each leader is synced, so lost entries are always replaced by those of a later one.
fn contradicts(entry: LogId, committed: LogId) -> bool {
    entry.index <= committed.index && entry.leader_id > committed.leader_id
}

impl Leadership {
    /// Returns whether an append must not reach openraft, which takes it for granted that committed entries stay.
    pub(crate) async fn diverges_from(&self, append: &AppendEntriesRequest<TypeConfig>) -> bool {
        let (vote, applied) = (append.vote, self.progress.last());
        if applied.is_some_and(|applied| applied.leader_id >= vote.leader_id) {
            return self.recovery.has_diverged();
        }
        if self.current().is_ok() {
            // A leader steps down first, so that it commits nothing behind the comparison.
            let only_vote =
                AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            let _ = self.raft.append_entries(only_vote).await;
        }
        let state =
            self.raft.with_raft_state(|state| (state.vote_ref().leader_id, state.local_committed().copied()));
        // openraft refuses a deposed leader by itself, and a replica that is stopping answers nothing.
        let Some((_, committed)) = state.await.ok().filter(|(voted, _)| *voted <= vote.leader_id) else {
            return false;
        };
        let entries = append.entries.iter().map(|entry| entry.log_id);
        self.recovery
            .diverges(committed.max(applied), entries.chain(append.prev_log_id).chain(append.leader_commit))
    }
}

/// What a voter answers to a replica that is recovering.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct VoterReport {
    /// Whether it leads, and has committed a synced entry since it was asked.
    has_synced: bool,
    is_recovering: bool,
    last: Option<LogId>,
}

impl VoterReport {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend([u8::from(self.has_synced), u8::from(self.is_recovering)]);
        put_option(out, self.last.as_ref(), messages::put_log_id);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self {
            has_synced: input.bool()?,
            is_recovering: input.bool()?,
            last: input.option(messages::log_id)?,
        })
    }
}

impl Group {
    /// Returns what this replica knows of power losses.
    pub fn recovery(&self) -> &Recovery {
        &self.leadership.recovery
    }

    /// Answers a replica that is recovering.
    pub(crate) fn help_to_recover(&self, answer: AnswerSender) {
        self.leadership.rest.disturb(&self.raft);
        let (batcher, election, leads) = (self.batcher.clone(), self.inbound.election.clone(), self.leads());
        tokio::spawn(async move {
            let tick = timeout(RECOVERY_ANSWER_TIMEOUT / 2, batcher.propose(Batch::tick()));
            let has_synced = leads && matches!(tick.await, Ok(Ok(_)));
            let Ok(last) = election.last_log().await else { return };
            let report = VoterReport { has_synced, is_recovering: election.recovery.is_under_way(), last };
            answer.send(wire::encode(|out| report.put(out)));
        });
    }
}

impl Election {
    /// Asks the voters until this replica has recovered.
    pub(crate) async fn recover(self, log: SharedLog) {
        let (group, mut majority_since) = (self.group, None);
        tracing::warn!(
            group,
            "semi-sync writes may be missing here: this replica votes again once it has recovered"
        );
        loop {
            let metrics = metrics_of(&self.raft);
            let members = metrics.membership_config.membership();
            let reports =
                self.ask_for_reports(members.voter_ids().chain(metrics.current_leader).collect()).await;
            if reports.values().any(|report| report.has_synced) {
                break;
            }
            let voters = members.get_joint_config();
            majority_since =
                has_majority_forgotten(voters, &reports).then(|| majority_since.unwrap_or_else(Instant::now));
            let has_waited = majority_since.is_some_and(|since| since.elapsed() >= RECOVERY_WAIT_MAX);
            if let Some(voting) =
                judge(self.node, voters, &reports, has_waited).filter(|_| !self.recovery.may_stand())
            {
                self.recovery.voting.send_replace(voting);
            }
            sleep(RECOVERY_ASK_INTERVAL).await;
        }
        // A log that fails stops its node.
        if log.recovered(group).await.is_ok() {
            self.recovery.voting.send_replace(Voting::AsUsual);
            tracing::info!(group, "this replica has recovered");
        }
    }

    async fn ask_for_reports(&self, nodes: BTreeSet<NodeId>) -> BTreeMap<NodeId, VoterReport> {
        let ask = |node| async move {
            let body = wire::body(self.group, |_| ());
            let answer =
                self.transport.call(node, Lane::Control, wire::RECOVER, body, RECOVERY_ANSWER_TIMEOUT);
            Some((node, wire::decode(answer.await.ok()?, VoterReport::read).ok()?))
        };
        let (mut asked, mut reports) =
            (FuturesUnordered::from_iter(nodes.into_iter().map(ask)), BTreeMap::new());
        while let Some(answer) = asked.next().await {
            reports.extend(answer);
            if answer.is_some_and(|(_, report)| report.has_synced) {
                break;
            }
        }
        reports
    }
}

/// Returns the nodes that are recovering, or those that are not.
fn nodes_that(recover: bool, reports: &BTreeMap<NodeId, VoterReport>) -> BTreeSet<NodeId> {
    reports.iter().filter(|(_, report)| report.is_recovering == recover).map(|(node, _)| *node).collect()
}

fn has_majority_forgotten(voters: &[BTreeSet<NodeId>], reports: &BTreeMap<NodeId, VoterReport>) -> bool {
    voters.chunks(1).any(|voters| is_majority(&nodes_that(true, reports), voters))
}

/// Returns how `node` may vote by these reports, or `None` if they give it no reason to.
fn judge(
    node: NodeId,
    voters: &[BTreeSet<NodeId>],
    reports: &BTreeMap<NodeId, VoterReport>,
    has_waited: bool,
) -> Option<Voting> {
    let all_answered = voters.iter().flatten().all(|voter| reports.contains_key(voter));
    let majority_forgot = has_majority_forgotten(voters, reports);
    if is_majority(&nodes_that(false, reports), voters) || !(all_answered || majority_forgot && has_waited) {
        return None;
    }
    let longest = voters.iter().flatten().filter_map(|voter| reports.get(voter)?.last).max();
    Some(Voting::ForLongest { longest, is_own: reports.get(&node)?.last >= longest, majority_forgot })
}

#[cfg(test)]
mod tests {
    use raft_store::types::LeaderId;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    /// Judges for node 1 of `count` voters. The first ones have answered: whether they recover, and their last index.
    fn judged(count: u64, answers: &[(bool, u64)], has_waited: bool) -> Option<Voting> {
        let report = |&(is_recovering, index)| VoterReport {
            has_synced: false,
            is_recovering,
            last: Some(id(1, index)),
        };
        judge(1, &[(1..=count).collect()], &(1..).zip(answers.iter().map(report)).collect(), has_waited)
    }

    fn longest(index: u64, is_own: bool, majority_forgot: bool) -> Option<Voting> {
        Some(Voting::ForLongest { longest: Some(id(1, index)), is_own, majority_forgot })
    }

    #[test]
    fn a_minority_waits_however_long_it_takes() {
        assert_eq!(judged(3, &[(true, 5), (false, 5)], true), None, "the third may have more");
        assert_eq!(judged(3, &[(true, 5), (false, 5), (false, 9)], true), None, "the others elect");
        assert_eq!(
            judged(2, &[(true, 5), (false, 9)], false),
            longest(9, false, false),
            "the other needs this vote"
        );
    }

    #[test]
    fn a_majority_waits_a_while_for_the_longest_log() {
        assert_eq!(judged(3, &[(true, 6), (true, 5)], false), None);
        assert_eq!(judged(3, &[(true, 6), (true, 5)], true), longest(6, true, true));
        assert_eq!(judged(3, &[(true, 6), (true, 5), (false, 9)], false), longest(9, false, true));
        assert_eq!(judged(1, &[(true, 6)], false), longest(6, true, true));
    }

    #[test]
    fn only_a_later_leader_in_the_place_of_a_committed_entry_makes_a_replica_begin_anew() {
        let (recovery, committed) = (Recovery::new(false), Some(id(2, 10)));
        assert!(!recovery.diverges(committed, [id(1, 3), id(2, 10), id(3, 11)]));
        assert!(recovery.diverges(committed, [id(3, 10)]) && recovery.has_diverged());
    }
}
