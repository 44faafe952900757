//! Writes whose keys are in several groups. Each happens whole or not at all, at one moment.
//!
//! This node coordinates a two-phase commit, which `raft-store/src/map/held.rs` explains. First it asks all groups
//! but the last side by side, and no group waits for keys that another transaction holds. If there are such
//! keys, it gives back what it holds, and asks the groups one after the other in ascending order. Then a group
//! may wait, because everybody who waits holds keys of smaller groups only.
//!
//! Guarantees: a transaction that is `not_applied` never happens. If this node stops half-way, the groups end
//! the transaction themselves (`ended.rs`).

pub(crate) mod resolver;
pub(crate) mod consistent_read;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_state::command::{Branch, Command, Condition, Decide, Encode, MovePart, Prepare, Rejection, Replies, Reply, Txn, TxnId};
use quorate_base::key::Key;
use quorate_base::limits::REPLY_BYTES_MAX;
use quorate_state::map::{Trial, ValuePart};
use quorate_base::{GroupId, mutant};
use tokio::time::{Instant, sleep_until};

use crate::routing::Requests;
use resolver::EndedTxn;
use crate::routing::router::{is_again, millis_until, moving};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_group::{Batch, GroupQuery};
use quorate_common::limits::ROUTE_PAUSE;
use quorate_common::namespace::Replication;
use crate::rpc::GroupRead;
use quorate_common::config::consistency::Consistency;
use crate::{Read, ReadOk, WriteOk};
use quorate_util::random;

/// The part of a transaction that is about one group's keys.
#[derive(Debug, Clone, Default)]
struct GroupShare {
    watched: Vec<(Key, Condition)>,
    commands: Vec<Command>,
    /// The places of the commands in the whole transaction.
    places: Vec<usize>,
}

impl GroupShare {
    fn txn(&self) -> Txn {
        Txn { watched: self.watched.clone(), commands: self.commands.clone() }
    }
}

/// The end of one attempt to carry out a transaction.
enum Tried {
    /// The transaction was carried out, or failed for good.
    Ended(Result<WriteOk>),
    /// Another transaction held a key, or this one was given up. Nothing was changed.
    Again,
    /// A group did not own a slot. Nothing was changed.
    Moving(GroupId),
}

/// The answers of groups to their shares, with the time of each group.
type GroupAnswers = Vec<(GroupId, Replies)>;

/// A group time that a group has reached, ms.
type ReachedTime = Option<(GroupId, u64)>;

impl Requests {
    /// Carries out a write whose keys are in several groups.
    pub(crate) async fn write_across(&self, command: &Command, deadline: Instant) -> Result<WriteOk> {
        loop {
            let done = match command {
                Command::Txn(txn) if txn.commands.iter().all(|held| self.is_in_one_group(held)) => {
                    self.commit(txn, deadline).await
                }
                Command::MovePart(moved) => self.move_part(moved, deadline).await,
                other => self.commit_tried(other, deadline).await,
            };
            // Slots may have moved, so that another of these ways is the right one.
            if !done.as_ref().is_err_and(|error| is_again(error, deadline)) {
                return done;
            }
            self.await_table().await;
        }
    }

    /// Moves a part of a collection to another group. That group decides, once the first one has prepared and said what the part is.
    async fn move_part(&self, moved: &MovePart, deadline: Instant) -> Result<WriteOk> {
        let mut reached = None;
        loop {
            let (from, to) = (self.group_of(moved.from.slot())?, self.group_of(moved.to.slot())?);
            if from == to {
                // A slot has moved.
                return self.write_one(Command::MovePart(moved.clone()), deadline).await;
            }
            let take =
                GroupShare { commands: vec![moved.taking()], places: vec![0], ..GroupShare::default() };
            let give = |answers: &GroupAnswers| {
                let (group, taken) = &answers[0];
                let reply = taken.replies.first().cloned().unwrap_or(Reply::Done);
                let Some((condition, give)) = moved.giving(&reply) else {
                    return Err(WriteOk { group: *group, time_ms: taken.time_ms, reply });
                };
                Ok(GroupShare { watched: vec![condition], commands: vec![give], places: vec![1] })
            };
            let shares = BTreeMap::from([(from, take)]);
            match self.attempt(shares, (to, give), from < to, &mut reached, deadline).await {
                Tried::Ended(Ok(WriteOk { group, time_ms, reply: Reply::Many(mut replies) })) => {
                    return Ok(WriteOk { group, time_ms, reply: replies.swap_remove(0) });
                }
                Tried::Ended(result) => return result,
                Tried::Again if Instant::now() >= deadline => return Err(held_too_long()),
                // The other group may have to wait for somebody who waits for this one.
                Tried::Again => tokio::time::sleep(ROUTE_PAUSE).await,
                Tried::Moving(group) => self.await_move(group, deadline).await?,
            }
        }
    }

    async fn write_one(&self, command: Command, deadline: Instant) -> Result<WriteOk> {
        let written = Box::pin(self.write_many(&[command], Replication::Sync, deadline)).await.pop();
        written.unwrap_or_else(|| Err(Error::not_applied(ErrorKind::Internal, "no reply")))
    }

    fn is_in_one_group(&self, command: &Command) -> bool {
        matches!(self.group_of_keys(command.keys().map(Key::slot)), Ok(Some(_)))
    }

    /// Carries out a transaction. If all its keys are in one group, that takes one log entry.
    pub(crate) async fn commit(&self, txn: &Txn, deadline: Instant) -> Result<WriteOk> {
        let (mut in_order, mut reached) = (false, None);
        loop {
            let mut shares = self.shares(txn)?;
            let last = shares.pop_last().filter(|_| !shares.is_empty());
            let Some((decider, last)) = last else {
                return self.write_one(Command::Txn(txn.clone()), deadline).await;
            };
            let last = (decider, |_: &GroupAnswers| Ok(last));
            match self.attempt(shares, last, in_order, &mut reached, deadline).await {
                Tried::Ended(result) => return result,
                Tried::Again if Instant::now() >= deadline => return Err(held_too_long()),
                Tried::Again => in_order = true,
                Tried::Moving(group) => self.await_move(group, deadline).await?,
            }
        }
    }

    /// Divides a transaction among the groups that own its keys.
    fn shares(&self, txn: &Txn) -> Result<BTreeMap<GroupId, GroupShare>> {
        let from = |namespace| self.compress_from(namespace);
        let mut shares: BTreeMap<GroupId, GroupShare> = BTreeMap::new();
        for (key, condition) in &txn.watched {
            shares.entry(self.group_of(key.slot())?).or_default().watched.push((key.clone(), *condition));
        }
        for (place, command) in txn.commands.iter().enumerate() {
            let group = self.group_of_keys(command.keys().map(Key::slot))?.ok_or_else(|| {
                Error::not_applied(ErrorKind::Moving, "slots of the keys have just moved; try again")
            })?;
            let share = shares.entry(group).or_default();
            share.commands.push(command.compressed(&from).unwrap_or_else(|| command.clone()));
            share.places.push(place);
        }
        Ok(shares)
    }

    /// Lets groups prepare their shares, and then the last one decide. `last` makes its share of the others' answers, or ends the
    /// transaction with an answer.
    async fn attempt(
        &self,
        shares: BTreeMap<GroupId, GroupShare>,
        (decider, last): (GroupId, impl FnOnce(&GroupAnswers) -> Result<GroupShare, WriteOk>),
        in_order: bool,
        reached: &mut ReachedTime,
        deadline: Instant,
    ) -> Tried {
        let pause = *self.txns_pause.lock();
        if let Some(until) = pause {
            sleep_until(until).await;
        }
        let begun_ms = match self.time_of(decider, *reached, deadline).await {
            Ok(begun_ms) => begun_ms,
            Err(error) => return Tried::Ended(Err(error)),
        };
        let id = TxnId(random::bits128());
        let ended = |commits| {
            let groups = shares.keys().copied().collect();
            self.end(EndedTxn { id, commits, groups, decider: commits.then_some(decider) });
        };
        let mut answers = match self.prepare(id, decider, &shares, in_order, deadline).await {
            Ok(answers) => answers,
            Err(tried) => {
                ended(false);
                return tried;
            }
        };
        // Each group has charged only its own share of the reply.
        let replies = answers.iter().flat_map(|(_, share)| &share.replies);
        if replies.map(Reply::data_bytes).sum::<usize>() > REPLY_BYTES_MAX {
            ended(false);
            let reply = Reply::Rejected(Rejection::OverBudget);
            return Tried::Ended(Ok(WriteOk { group: decider, time_ms: begun_ms, reply }));
        }
        let last = match last(&answers) {
            Ok(last) => last,
            Err(answer) => {
                ended(false);
                return Tried::Ended(Ok(answer));
            }
        };
        let participants = shares.keys().copied().collect();
        let decide = Command::Decide(Decide { id, begun_ms, participants, in_order, txn: last.txn() });
        match self.ask_group(decider, decide, deadline).await {
            Ok(replies) => {
                ended(true);
                answers.push((decider, replies));
                Tried::Ended(Ok(joined(answers, shares.into_values().chain([last]))))
            }
            // It may have been carried out. The groups find out and end it.
            Err((Tried::Ended(Err(error)), _)) if error.outcome == Some(Outcome::Unknown) => {
                mutant!(DecideTwice => return Tried::Again);
                Tried::Ended(Err(error))
            }
            Err((tried, time_ms)) => {
                ended(false);
                *reached = time_ms.map(|time_ms| (decider, time_ms)).or(*reached);
                tried
            }
        }
    }

    /// Lets new attempts wait, so that all groups can be seen at one moment.
    pub(crate) fn pause_txns(&self, pause: Duration) {
        *self.txns_pause.lock() = Some(Instant::now() + pause);
    }

    /// Lets all groups but the last prepare: side by side, or one after the other.
    async fn prepare(
        &self,
        id: TxnId,
        decider: GroupId,
        shares: &BTreeMap<GroupId, GroupShare>,
        in_order: bool,
        deadline: Instant,
    ) -> Result<GroupAnswers, Tried> {
        // Who is asked alone, holds nothing yet that others may wait for.
        let in_order = in_order || shares.len() == 1;
        let ask = |(&group, share): (&GroupId, &GroupShare)| {
            let prepare = Command::Prepare(Prepare { id, decider, in_order, txn: share.txn() });
            async move {
                let answer = self.ask_group(group, prepare, deadline).await;
                answer.map(|replies| (group, replies)).map_err(|(tried, _)| undone(tried))
            }
        };
        if !in_order {
            return join_all(shares.iter().map(ask)).await.into_iter().collect();
        }
        let mut answers = Vec::with_capacity(shares.len() + 1);
        for share in shares {
            answers.push(ask(share).await?);
        }
        Ok(answers)
    }

    /// Lets a group apply one command of a transaction. If the command was rejected, also returns the group's
    /// time.
    async fn ask_group(
        &self,
        group: GroupId,
        command: Command,
        deadline: Instant,
    ) -> Result<Replies, (Tried, Option<u64>)> {
        let written = self.write_group(group, Batch::new(&[command]), deadline).await;
        let Replies { time_ms, mut replies } = written.map_err(|error| (Tried::Ended(Err(error)), None))?;
        let tried = match replies.pop() {
            Some(Reply::Many(replies)) => return Ok(Replies { time_ms, replies }),
            Some(Reply::Rejected(Rejection::Held | Rejection::Aborted)) => Tried::Again,
            Some(Reply::Rejected(Rejection::NotOwner)) => Tried::Moving(group),
            Some(reply @ Reply::Rejected(_)) => Tried::Ended(Ok(WriteOk { group, time_ms, reply })),
            _ => {
                let detail = "a part of a transaction was answered by something else";
                Tried::Ended(Err(Error::unknown(ErrorKind::Internal, detail).group(group)))
            }
        };
        Err((tried, Some(time_ms)))
    }

    /// Waits a moment for the slots of a group that are on their way.
    async fn await_move(&self, group: GroupId, deadline: Instant) -> Result<()> {
        if let Some(error) = moving(group, deadline) {
            return Err(error);
        }
        self.await_table().await;
        Ok(())
    }

    /// Returns a time that a group has certainly reached, or `reached` if that is later.
    async fn time_of(&self, group: GroupId, reached: ReachedTime, deadline: Instant) -> Result<u64> {
        let own = self.storage.replicas.get(group).map_or(0, |replica| replica.now_ms());
        let known = reached.filter(|(of, _)| *of == group).map_or(0, |(_, time_ms)| time_ms);
        if own.max(known) > 0 {
            return Ok(own.max(known));
        }
        let (consistency, timeout_ms) = (Consistency::Linearizable, millis_until(deadline));
        let query = GroupQuery::<Key>::Keys(Vec::new());
        let read = GroupRead { group, consistency, follower: None, timeout_ms, query };
        let answer = self.read_group(read, deadline).await;
        answer.map(|answer| answer.answer.time_ms).map_err(not_applied)
    }
}

/// Commands whose keys depend on each other, such as `RENAME`.
impl Requests {
    /// Carries out a command by what its keys hold, on the condition that they still hold it. If another write
    /// comes in between, tries again.
    async fn commit_tried(&self, command: &Command, deadline: Instant) -> Result<WriteOk> {
        loop {
            let compared = match command {
                Command::Branch(branch) => branch.compared.iter().map(|(key, _)| key).collect(),
                other => other.keys().collect::<Vec<_>>(),
            };
            let (mut trial, watched) = self.trial_of(compared, deadline).await?;
            let ((succeeded, commands), tried) = match command {
                Command::Branch(branch) => (chosen(&mut trial, branch), None),
                other => {
                    let reply = trial.run(other);
                    ((true, trial.commands()), Some(reply))
                }
            };
            let is_branch = tried.is_none();
            let done = self.commit(&Txn { watched, commands }, deadline).await?;
            let reply = match done.reply {
                Reply::Rejected(Rejection::VersionMismatch { .. }) if Instant::now() < deadline => continue,
                Reply::Rejected(Rejection::VersionMismatch { .. }) => return Err(held_too_long()),
                Reply::Many(replies) if is_branch => Reply::Branched { succeeded, replies },
                Reply::Many(_) => {
                    let by_ms = done.time_ms.wrapping_sub(trial.time_ms()) as i64;
                    tried.unwrap_or(Reply::Done).shifted(by_ms)
                }
                other => other,
            };
            return Ok(WriteOk { reply, ..done });
        }
    }

    /// Reads keys to try a command on them. Also returns the conditions that hold as long as nobody changes them.
    async fn trial_of(&self, keys: Vec<&Key>, deadline: Instant) -> Result<(Trial, Vec<(Key, Condition)>)> {
        let (consistency, max_staleness, part) = (Consistency::Linearizable, None, ValuePart::Whole);
        let mut keys: Vec<Key> = keys.into_iter().cloned().collect();
        keys.sort_unstable();
        keys.dedup();
        let reads: Vec<Read> = keys
            .iter()
            .map(|key| Read { key: key.clone(), consistency, max_staleness, part: part.clone() })
            .collect();
        let found = self.read_many(&reads, deadline).await.into_iter().collect::<Result<Vec<ReadOk>>>();
        let found = found.map_err(not_applied)?;
        let lifetimes = self.doc().map(|doc| doc.lifetimes()).unwrap_or_default();
        let mut trial = Trial::new(found.first().map_or(0, |found| found.time_ms), &lifetimes);
        let mut watched = Vec::with_capacity(keys.len());
        for (key, found) in keys.into_iter().zip(found) {
            watched.push((key.clone(), found.unchanged()));
            trial.add(&key, found.entry, found.time_ms);
        }
        Ok((trial, watched))
    }
}

/// Returns whether the conditions of a branch hold, and the commands that it carries out.
fn chosen(trial: &mut Trial, branch: &Branch) -> (bool, Vec<Command>) {
    let compare = Branch { compared: branch.compared.clone(), then: Vec::new(), otherwise: Vec::new() };
    let succeeded = matches!(trial.run(&Command::Branch(compare)), Reply::Branched { succeeded: true, .. });
    (succeeded, if succeeded { branch.then.clone() } else { branch.otherwise.clone() })
}

/// Returns the end of an attempt in which nothing can have been decided: whatever a group did is undone.
fn undone(tried: Tried) -> Tried {
    match tried {
        Tried::Ended(Err(error)) => Tried::Ended(Err(not_applied(error))),
        other => other,
    }
}

fn not_applied(mut error: Error) -> Error {
    if error.outcome == Some(Outcome::Unknown) {
        error.detail = "nothing was changed, because one of the groups did not answer in time".to_owned();
    }
    Error { outcome: Some(Outcome::NotApplied), ..error }
}

/// Puts the replies of all groups in the order of the commands. Their times become those of the last group.
fn joined(answers: GroupAnswers, shares: impl Iterator<Item = GroupShare>) -> WriteOk {
    let (group, time_ms) = answers.last().map_or((0, 0), |(group, last)| (*group, last.time_ms));
    let mut all = Vec::new();
    for ((_, answer), share) in answers.into_iter().zip(shares) {
        let by_ms = time_ms.wrapping_sub(answer.time_ms) as i64;
        let replies = answer.replies.into_iter().map(|reply| reply.shifted(by_ms));
        all.extend(share.places.into_iter().zip(replies));
    }
    all.sort_by_key(|(place, _)| *place);
    WriteOk { group, time_ms, reply: Reply::Many(all.into_iter().map(|(_, reply)| reply).collect()) }
}

/// Returns the error for a write that met others until its deadline.
pub(crate) fn held_too_long() -> Error {
    let detail = "other transactions changed or held the keys until the deadline; try again";
    Error::not_applied(ErrorKind::Timeout, detail)
}
