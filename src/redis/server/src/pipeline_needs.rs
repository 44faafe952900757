//! Determines which groups a pipeline needs, without executing it. During an outage,
//! `connection/outage_check.rs` uses this to refuse a whole pipeline that would otherwise be applied only
//! in part.
//!
//! Only the arguments are examined, so the undeclared keys of scripts and the patterns of `SORT` are
//! missed. The slot table may also be old. Such a mistake only affects whether the pipeline is refused in
//! advance: each command still reports its true outcome.

use std::collections::BTreeSet;

use quorate_commands::command_info;
use quorate_commands::plan::{Context, KeyspaceOp, Plan, WaitPlan};
use quorate_commands::planners::args::is_keyword;
use quorate_commands::planners::spec::Property;
use quorate_commands::protocol::parse::Frame;
use quorate_config::Consistency;
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_primitives::slot::{Slot, slot_of};
use quorate_state::command::Command;

use crate::classify::is_slow_to_plan;
use crate::command_table::{self, CommandEntry, CommandKind, ServerCommand};
use crate::databases::parse_select;
use crate::session::{ListenerKind, Session};

/// The groups that some commands need.
#[derive(Debug, Default)]
pub(crate) struct Needs {
    /// The groups that must have a quorum.
    quorums: BTreeSet<GroupId>,
    /// The groups of reads at `local` consistency, which may be stale, so that any replica suffices.
    replicas: BTreeSet<GroupId>,
    has_writes: bool,
    /// The number of commands that use data. A transaction counts once.
    commands: usize,
}

impl Needs {
    /// Returns the kind of read that `group` must be able to serve for the pipeline to be executed. Returns
    /// `None` if the pipeline does not use the group, or cannot be applied in part because it has no write
    /// or only one command.
    pub(crate) fn required_of(&self, group: GroupId) -> Option<Consistency> {
        if !self.has_writes || self.commands < 2 {
            None
        } else if self.quorums.contains(&group) {
            Some(Consistency::Linearizable)
        } else {
            self.replicas.contains(&group).then_some(Consistency::Local)
        }
    }
}

/// Returns whether a command reads keys, or has an effect beyond its connection that a retry would repeat.
pub(crate) fn uses_data(entry: &CommandEntry, frame: &Frame) -> bool {
    matches!(entry.kind, CommandKind::Data(_) | CommandKind::Server(ServerCommand::Eval(_)))
        || writes(entry, frame)
}

fn writes(entry: &CommandEntry, frame: &Frame) -> bool {
    entry.writes
        || entry.spec.has(Property::WritesAnyKey)
        || entry.spec.call_has(&frame[1..], Property::WritesMetaGroup)
        || matches!(entry.kind, CommandKind::Server(ServerCommand::Publish | ServerCommand::Spublish))
}

/// Collects the needs of a connection's next commands. It simulates the commands that change the
/// connection's state, such as `SELECT` and `MULTI`, because they affect the needs of later ones.
pub(crate) struct NeedsCollector<'a> {
    metadata: &'a ClusterMetadata,
    context: Context,
    listener_kind: ListenerKind,
    reads_locally: bool,
    needs: &'a mut Needs,
    /// The needs of the open transaction, which count only at its `EXEC`.
    queued: Option<Needs>,
    /// The groups of the keys that were under `WATCH` before these commands. `EXEC` needs them.
    watched: BTreeSet<GroupId>,
}

impl<'a> NeedsCollector<'a> {
    /// Starts from the session's current state. If a transaction is open, the caller must add its queued
    /// commands before it adds the `EXEC`.
    pub(crate) fn new(
        metadata: &'a ClusterMetadata,
        session: &Session,
        context: Context,
        needs: &'a mut Needs,
    ) -> Self {
        Self {
            metadata,
            context,
            listener_kind: session.listener_kind,
            reads_locally: session.read_consistency() == Consistency::Local,
            needs,
            queued: session.queue.as_ref().map(|_| Needs::default()),
            watched: session.watched.keys().filter_map(|key| metadata.group_of(key.slot())).collect(),
        }
    }

    pub(crate) fn add(&mut self, frame: &Frame) {
        let Some(entry) = command_table::find(&frame[0]) else { return };
        let arguments = &frame[1..];
        if !entry.spec.resolve(arguments).is_some_and(|called| called.accepts_arity(frame.len())) {
            return;
        }
        if uses_data(entry, frame) {
            self.current().commands += 1;
        }
        match entry.kind {
            CommandKind::Data(_) if is_slow_to_plan(entry.spec, arguments) => self.add_named_keys(frame),
            CommandKind::Data(command) => match command.plan(&self.context, arguments) {
                // A command that can write may only read, depending on its arguments.
                Ok(plan @ (Plan::Read { .. } | Plan::Immediate(_))) => return self.add_plan(&plan, frame),
                Ok(plan) => self.add_plan(&plan, frame),
                Err(_) => return,
            },
            // The meta group stores the cluster's metadata, such as users and loaded scripts.
            CommandKind::Server(_) if entry.spec.call_has(arguments, Property::WritesMetaGroup) => {
                self.current().quorums.insert(META_GROUP);
            }
            CommandKind::Server(command) => self.add_server_command(command, frame),
        }
        self.current().has_writes |= writes(entry, frame);
    }

    fn add_server_command(&mut self, command: ServerCommand, frame: &Frame) {
        match command {
            ServerCommand::Eval(_) => self.add_named_keys(frame),
            ServerCommand::CacheInvalidate => self.add_all_groups(false),

            ServerCommand::Watch if self.queued.is_none() => {
                self.needs.commands += 1;
                self.add_named_keys(frame);
            }
            ServerCommand::Unwatch if self.queued.is_none() => self.watched.clear(),
            ServerCommand::Multi if self.queued.is_none() => self.queued = Some(Needs::default()),
            ServerCommand::Exec => {
                // A transaction needs a quorum even for its `local` reads.
                let Some(queued) = self.queued.take() else { return };
                self.needs.quorums.extend(queued.quorums.union(&queued.replicas));
                self.needs.quorums.append(&mut self.watched);
                self.needs.has_writes |= queued.has_writes;
                self.needs.commands += 1;
            }
            ServerCommand::Discard | ServerCommand::Reset => {
                self.queued = None;
                self.watched.clear();
            }

            ServerCommand::Select => {
                self.context.namespace =
                    parse_select(&self.context, &frame[1..]).unwrap_or(self.context.namespace);
            }
            ServerCommand::Client => {
                if let [_, subcommand, level] = &frame[..]
                    && is_keyword(subcommand, "consistency")
                {
                    self.reads_locally = is_keyword(level, "local");
                }
            }
            _ => {}
        }
    }

    /// Adds the needs of a command's plan: its translation into reads or writes of keys.
    fn add_plan(&mut self, plan: &Plan, frame: &Frame) {
        match plan {
            Plan::Immediate(_) | Plan::Keyspace(KeyspaceOp::MemoryStats) => {}
            Plan::Read { reads, .. } => {
                self.add_slots(reads.iter().map(|(key, _)| key.slot()), self.reads_locally)
            }
            Plan::Write { commands, .. } => {
                self.current().has_writes = true;
                self.add_keys(commands.iter().flat_map(Command::keys));
            }
            Plan::Pop(pops, _) => self.add_keys(pops.iter().flat_map(|pop| pop.command.keys())),
            Plan::Wait(WaitPlan::Lock(lock, _)) => self.add_keys([&lock.key]),
            Plan::Wait(WaitPlan::Fill(fill)) => {
                self.current().has_writes = true;
                self.add_keys([&fill.key]);
            }
            Plan::Steps(_) => self.add_named_keys(frame),
            Plan::Keyspace(KeyspaceOp::Accesses(key, _)) => self.add_keys([key]),
            // On the cluster port, these commands cover only the groups that this node leads.
            Plan::Keyspace(_) if self.listener_kind == ListenerKind::Cluster => {}
            Plan::Keyspace(KeyspaceOp::Scan(_) | KeyspaceOp::Keys(_)) => {
                self.add_all_groups(self.reads_locally)
            }
            Plan::Keyspace(_) => self.add_all_groups(false),
        }
    }

    /// Adds the keys that `COMMAND GETKEYS` reports, which include destinations such as that of `SORT`.
    fn add_named_keys(&mut self, frame: &Frame) {
        let keys = command_info::for_call(frame).and_then(|info| info.keys(frame)).unwrap_or_default();
        self.add_slots(keys.into_iter().map(|(key, _)| slot_of(key)), false);
    }

    fn add_keys<'k>(&mut self, keys: impl IntoIterator<Item = &'k Key>) {
        self.add_slots(keys.into_iter().map(Key::slot), false);
    }

    fn add_all_groups(&mut self, is_local: bool) {
        let metadata = self.metadata;
        self.add_slots(metadata.slots.iter().map(|range| range.first), is_local);
    }

    fn add_slots(&mut self, slots: impl Iterator<Item = Slot>, is_local: bool) {
        let metadata = self.metadata;
        let needs = self.current();
        let groups = if is_local { &mut needs.replicas } else { &mut needs.quorums };
        groups.extend(slots.filter_map(|slot| metadata.group_of(slot)));
    }

    /// Returns the needs of the open transaction, or else those of the pipeline.
    fn current(&mut self) -> &mut Needs {
        self.queued.as_mut().unwrap_or(self.needs)
    }
}
