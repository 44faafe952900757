//! The fast path for `SET key value` without options. These dominate cache writes, so their bytes are encoded
//! directly from the request into the log.
//!
//! Replies are identical to those of [`Executor::advance`], which handles every command that the fast path
//! declines.

use bytes::BytesMut;
use quorate_commands::commands::set;
use quorate_commands::errors;
use quorate_commands::protocol::parse::Frame;
use quorate_net::auth::Verb;
use quorate_state::command::SimpleSet;
use quorate_state::map::KeyRef;

use super::Executor;
use super::run::joins_run;
use crate::command_table::CommandEntry;
use crate::reply::hit_reply_limit;
use crate::session::ListenerKind;
use crate::tracking::session::version_of;
use crate::{acl, command_table, redirect};

const SET: &[u8] = b"set";

impl Executor<'_> {
    /// Executes the leading option-less `SET`s and returns their number. Executes none if they are followed
    /// by other commands that would share their run.
    pub(super) async fn execute_simple_sets(&mut self, frames: &[Frame], out: &mut BytesMut) -> usize {
        if self.session.queue.is_some()
            || self.session.is_resp2_subscriber()
            || !self.node.namespaces().exists(self.context.namespace)
        {
            return 0;
        }
        let Some(entry) = command_table::find(SET) else { return 0 };
        let sets: Vec<SimpleSet<'_>> =
            frames.iter().map_while(|frame| self.simple_set(entry, frame)).collect();
        if sets.is_empty() || joins_run(frames.get(sets.len())) {
            return 0;
        }
        self.session.client.record_command(Some(entry.row));
        let is_ordered = sets.len() > 1 && self.session.listener_kind == ListenerKind::Standalone;
        let mut written = self.write(&sets, true, is_ordered).await;
        // The commands that did not fit into the request are left for the next run.
        let executed = written.iter().rposition(|result| !hit_reply_limit(result)).map_or(1, |last| last + 1);
        written.truncate(executed);
        acl::count_allowed(self.node.authenticator(), &self.caller, executed);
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
        executed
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
