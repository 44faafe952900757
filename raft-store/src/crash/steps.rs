//! Execution of a crash test's steps, as openraft or the node would perform them.
//!
//! Each step also updates the replica's model, which lists the states that a crash may leave. A change is
//! added to the model (`submit`, `snapshots.push`) before it can reach the disk, and the older states are
//! dropped once it is durable. The *history* is the fixed sequence of entries that the group commits, and
//! `agreed_end` is the index at which the log stops matching it.

use std::io;

use openraft::storage::{
    IOFlushed, RaftLogReader as _, RaftLogStorage as _, RaftSnapshotBuilder as _, RaftStateMachine as _,
};
use openraft::type_config::TypeConfigExt as _;
use openraft::vote::RaftLeaderId as _;

use super::durable_state::LogContents;
use super::history::ENTRIES;
use super::node::Stores;
use super::plan::Step;
use super::replica::Replica;
use crate::{GroupStateMachine, LeaderId, LogId, RaftEntry, TypeConfig, Vote, recovery};

impl Replica {
    pub(super) async fn run_step(&mut self, step: Step, stores: &Stores) -> io::Result<()> {
        match step {
            Step::Append(count) => self.append(count, stores).await,
            Step::Diverge(count) => self.diverge(count).await,
            Step::Vote => self.vote(stores).await,
            Step::Apply(count) => self.apply(count).await,
            Step::Freeze => {
                self.pending_snapshot = Some((self.machine.get_snapshot_builder().await, self.applied()));
                Ok(())
            }
            Step::Build => self.build().await,
            Step::Purge(keep) => self.purge_behind(keep).await,
            Step::Install(ahead) => self.install(ahead, stores).await,
            Step::Retire => self.retire(stores).await,
            Step::Flush => {
                stores.writer.flush();
                Ok(())
            }
            Step::Idle => {
                stores.writer.flush();
                stores.writer.idle();
                Ok(())
            }
            Step::Sweep => Ok(stores.snapshots.sweep()?),
        }
    }

    pub(super) async fn append(&mut self, count: u64, stores: &Stores) -> io::Result<()> {
        let from = self.model.agreed_end();
        if from < self.model.log.visible().end() {
            self.truncate(from, stores).await?;
        }
        let entries = self.model.history.entries(from..ENTRIES.min(from + count));
        self.append_all(entries).await
    }

    async fn diverge(&mut self, count: u64) -> io::Result<()> {
        let from = self.model.agreed_end();
        let end = self.model.log.visible().end();
        let entries =
            (end..(end + count).min(ENTRIES)).map(|index| self.model.history.diverging(from, index));
        self.append_all(entries.collect()).await
    }

    async fn append_all(&mut self, entries: Vec<RaftEntry>) -> io::Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        let (sender, receiver) = TypeConfig::oneshot();
        let added = entries.clone();
        self.log.append(entries, IOFlushed::signal(sender)).await?;
        let number = self
            .model
            .log
            .submit(|contents| contents.entries.extend(added.into_iter().map(|e| (e.log_id.index, e))));
        self.model.log.expect_report(number, receiver);
        Ok(())
    }

    /// Removes entries from `from` on.
    async fn truncate(&mut self, from: u64, stores: &Stores) -> io::Result<()> {
        let last = from.checked_sub(1).map(|last| self.model.history.id(last));
        let number = self.model.log.submit(|contents| drop(contents.entries.split_off(&from)));
        stores.writer.drive(self.log.truncate_after(last)).await?;
        self.model.log.durable(number);
        Ok(())
    }

    async fn vote(&mut self, stores: &Stores) -> io::Result<()> {
        let term = self.model.log.visible().vote.map_or(0, |vote| vote.leader_id.term) + 1;

        // The node and the flag only vary the stored bytes.
        let vote = Vote { leader_id: LeaderId::new(term, 1 + term % 3), committed: term.is_multiple_of(2) };
        let number = self.model.log.submit(|contents| contents.vote = Some(vote));
        stores.writer.drive(self.log.save_vote(&vote)).await?;
        self.model.log.durable(number);
        Ok(())
    }

    /// Like a follower, applies committed entries whether or not they are durable locally. The history checks
    /// the state.
    pub(super) async fn apply(&mut self, count: u64) -> io::Result<()> {
        let from = self.next_to_apply();
        let end = self.model.agreed_end().min(from + count);
        if from >= end {
            return Ok(());
        }
        let entries = self.log.try_get_log_entries(from..end).await?;
        assert_eq!(entries, self.model.history.entries(from..end));
        self.log.save_committed(Some(self.model.history.id(end - 1))).await?;
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        self.machine.apply(futures_util::stream::iter(entries)).await
    }

    async fn build(&mut self) -> io::Result<()> {
        let Some((mut builder, last)) = self.pending_snapshot.take() else { return Ok(()) };
        // The built snapshot does not replace a newer one that was installed meanwhile.
        let current = last.max(self.model.snapshots[0]);
        self.model.snapshots.push(current);
        assert_eq!(builder.build_snapshot().await?.meta.last_log_id, last);
        self.model.snapshots = vec![current];
        Ok(())
    }

    async fn purge_behind(&mut self, keep: u64) -> io::Result<()> {
        let Some(last) = self.model.snapshots[0] else { return Ok(()) };
        let upto = last.index.saturating_sub(keep);
        self.purge(self.model.history.id(upto)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if self.model.log.visible().purged >= Some(upto) {
            return Ok(());
        }
        self.log.purge(upto).await?;
        self.model.log.submit(|contents| contents.purge(upto));
        Ok(())
    }

    /// Installs a snapshot as openraft does: truncates the conflicting entries, installs, and purges the
    /// log.
    async fn install(&mut self, ahead: u64, stores: &Stores) -> io::Result<()> {
        let index = (self.next_to_apply() + ahead).min(ENTRIES) - 1;
        if index < self.next_to_apply() {
            return Ok(());
        }
        let sent = self.model.history.snapshot(index).await;
        let mut writer = stores.snapshots.begin(self.model.history.group)?;
        for chunk in 0..sent.snapshot.chunks() {
            writer.put_raw(&sent.snapshot.read_raw(chunk)?)?;
        }
        let received = writer.finish(sent.snapshot.metadata().clone())?;
        let local = self.model.log.visible().entries.get(&index).map(|entry| entry.log_id);
        if local.is_some_and(|local| local != self.model.history.id(index)) {
            self.truncate(self.next_to_apply(), stores).await?;
        }
        let last = sent.meta.last_log_id;
        self.model.snapshots.push(last);
        self.machine.install_snapshot(&sent.meta, received).await?;
        self.model.snapshots = vec![last];
        self.purge(self.model.history.id(index)).await
    }

    /// Deletes the replica's data, as a node does after it was removed from the group.
    async fn retire(&mut self, stores: &Stores) -> io::Result<()> {
        let number = self
            .model
            .log
            .submit(|contents| *contents = LogContents { vote: contents.vote, ..LogContents::default() });
        self.model.snapshots.push(None);
        let group = self.model.history.group;
        stores.writer.drive(recovery::clear(&stores.log, &stores.snapshots, group)).await?;
        self.model.log.durable(number);
        self.model.snapshots = vec![None];
        self.pending_snapshot = None;
        self.machine = GroupStateMachine::new(
            self.model.history.group,
            stores.snapshots.clone(),
            self.model.history.clone(),
        );
        Ok(())
    }
}
