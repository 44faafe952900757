//! The fast path for `SET key value` without options. These dominate cache writes, so their bytes are encoded
//! directly from the request into the log.
//!
//! Replies are identical to those of [`Executor::advance`], which handles every command that the fast path
//! declines.

use bytes::BytesMut;
use quorate_common::error::Result;
use quorate_common::namespace::ReplicationMode;
use quorate_net::auth::Verb;
use quorate_node::WriteOk;
use quorate_redis::commands::set;
use quorate_redis::errors;
use quorate_redis::protocol::parse::Frame;
use quorate_state::command::{Encode, Reply, SimpleSet};
use quorate_state::map::KeyRef;

use super::{Executor, Step, joins_run};
use crate::command_table::CommandEntry;
use crate::reply::{hit_reply_limit, write_reply};
use crate::session::ListenerKind;
use crate::tracking::session::version_of;
use crate::{acl, command_table, redirect};

const SET: &[u8] = b"set";

impl Executor<'_> {
    /// Executes the leading option-less `SET`s and returns their number. Executes none if they are followed
    /// by other writes that would share their run.
    pub(super) async fn execute_simple_sets(&mut self, frames: &[Frame], out: &mut BytesMut) -> usize {
        let Some(entry) = command_table::find(SET)
            .filter(|_| self.session.queue.is_none() && !self.session.is_resp2_subscriber())
        else {
            return 0;
        };
        let sets: Vec<SimpleSet<'_>> =
            frames.iter().map_while(|frame| self.simple_set(entry, frame)).collect();
        if sets.is_empty() || joins_run(frames.get(sets.len()), true) {
            return 0;
        }
        acl::count_allowed(self.node.authenticator(), &self.caller, sets.len());
        self.operation = entry.spec.name;
        self.session.client.record_command(Some(entry.row));
        let written = self.write(&sets, true).await;
        let elapsed = self.started_at.elapsed();
        if let Some(tracking) = &mut self.session.tracking {
            for (set, written) in sets.iter().zip(&written) {
                let version = written.as_ref().ok().and_then(|written| version_of(&written.reply));
                version.inspect(|version| tracking.record_version(set.key.user_key(), *version));
            }
        }
        for written in written {
            let reply = written.map_or_else(|error| errors::to_reply(&error), |ok| set::set_reply(ok.reply));
            self.shared.metrics.record_call(Some(entry.row), &reply, elapsed);
            self.session.write_reply(&reply, out);
        }
        sets.len()
    }

    /// Submits writes. `ok_only` means that their replies are just `OK`. An asynchronous acknowledgement
    /// carries no version, so it is used only then, and only if the client neither tracks keys nor uses
    /// `WAIT`.
    pub(super) async fn write<W: Encode + Sync>(
        &mut self,
        writes: &[W],
        ok_only: bool,
    ) -> Vec<Result<WriteOk>> {
        let allows_async_ack = ok_only && self.session.tracking.is_none() && !self.session.uses_wait;
        let weakest = if allows_async_ack { ReplicationMode::Async } else { ReplicationMode::SemiSync };
        let written = self.node.write_replicated(writes, weakest, self.deadline()).await;
        self.session.has_async_write |=
            allows_async_ack && written.iter().flatten().any(|ok| ok.reply == Reply::Done);
        written
    }

    /// Saves the replies of those remaining `steps` that were already executed, so that they are not executed
    /// again when the pipeline resumes. Each step is paired with its index in the batch.
    pub(super) fn save_executed_replies(
        &mut self,
        steps: impl Iterator<Item = (usize, (Option<usize>, Step))>,
        mut written: std::vec::IntoIter<Result<WriteOk>>,
    ) {
        for (index, (row, step)) in steps {
            let Step::Write(count, builder) = step else { continue };
            let results: Vec<_> = written.by_ref().take(count).collect();
            if !results.iter().all(hit_reply_limit) {
                let reply = write_reply(&self.context, results.into_iter(), builder);
                self.shared.metrics.record_call(row, &reply, self.started_at.elapsed());
                self.session.executed_ahead.insert(self.session.commands + index as u64, reply);
            }
        }
    }

    /// Returns the key and value of an option-less `SET`, or `None` for another command or a `SET` that must
    /// be rejected.
    fn simple_set<'f>(&self, entry: &CommandEntry, frame: &'f Frame) -> Option<SimpleSet<'f>> {
        let [name, key, value] = frame.as_slice() else { return None };
        if !name.eq_ignore_ascii_case(SET) || value.len() > self.context.value_bytes_max {
            return None;
        }
        let key = KeyRef::new(self.context.namespace, key).ok()?;
        let is_served_here = self.session.listener_kind != ListenerKind::Cluster
            || redirect::check(self.shared, self.node, self.session, entry.spec, frame).is_ok();
        (is_served_here && acl::is_key_allowed(&self.caller, Verb::Write, key))
            .then_some(SimpleSet { key, value })
    }
}
