//! Carries out `SET`s of a key and a value without options. They are most of the writes to a cache, so their
//! bytes go straight from the request into the log.
//!
//! Guarantees: the answers are the same as those of [`Runner::advance`], which carries out every command that
//! this module leaves.

use bytes::BytesMut;
use quorate_state::command::{Encode, PlainSet, Reply};
use quorate_state::map::KeyRef;

use super::{Runner, Step, joins};
use quorate_net::auth::Verb;
use quorate_common::error::Result;
use quorate_common::namespace::Replication;
use quorate_node::WriteOk;
use quorate_redis::commands::set;
use crate::reply::{of_write, was_full};
use quorate_redis::protocol::parse::Frame;
use crate::session::Face;
use crate::command_table;
use crate::command_table::Known;
use crate::tracking::session::version_of;
use quorate_redis::errors;
use crate::{acl, redirect};

const SET: &[u8] = b"set";

impl Runner<'_> {
    /// Carries out the plain `SET`s at the front and returns how many there were. Carries out none if other
    /// writes follow that can travel with them.
    pub(super) async fn set_plainly(&mut self, frames: &[Frame], out: &mut BytesMut) -> usize {
        let Some(known) =
            command_table::find(SET).filter(|_| self.session.queue.is_none() && !self.session.only_hears())
        else {
            return 0;
        };
        let sets: Vec<PlainSet<'_>> = frames.iter().map_while(|frame| self.plain_set(known, frame)).collect();
        if sets.is_empty() || joins(frames.get(sets.len()), true) {
            return 0;
        }
        acl::count(self.node.gate(), &self.caller, sets.len());
        self.operation = known.spec.name;
        self.session.client.called(Some(known.row));
        let written = self.write(&sets, true).await;
        let took = self.began.elapsed();
        if let Some(tracking) = &mut self.session.tracking {
            for (set, written) in sets.iter().zip(&written) {
                let version = written.as_ref().ok().and_then(|written| version_of(&written.reply));
                version.inspect(|version| tracking.answer(set.key.user_key(), *version));
            }
        }
        for written in written {
            let answer = written.map_or_else(|error| errors::answer(&error), |ok| set::plainly(ok.reply));
            self.shared.metrics.called(Some(known.row), &answer, took);
            self.session.answer(&answer, out);
        }
        sets.len()
    }

    /// Carries out writes. An early answer has no version, so it is only for commands that answer `OK`, of a client that
    /// neither tracks keys nor counts replicas.
    pub(super) async fn write<W: Encode + Sync>(
        &mut self,
        writes: &[W],
        answer_ok: bool,
    ) -> Vec<Result<WriteOk>> {
        let may_be_early = answer_ok && self.session.tracking.is_none() && !self.session.counts_replicas;
        let weakest = if may_be_early { Replication::Async } else { Replication::SemiSync };
        let written = self.node.write_replicated(writes, weakest, self.deadline()).await;
        self.session.wrote_early |=
            may_be_early && written.iter().flatten().any(|ok| ok.reply == Reply::Done);
        written
    }

    /// Keeps the replies to those of the remaining `steps` that were executed, so that they are not executed again when
    /// the pipeline resumes. Each step comes with its index in the batch.
    pub(super) fn keep_executed(
        &mut self,
        steps: impl Iterator<Item = (usize, (Option<usize>, Step))>,
        mut written: std::vec::IntoIter<Result<WriteOk>>,
    ) {
        for (index, (row, step)) in steps {
            let Step::Write(count, shape) = step else { continue };
            let results: Vec<_> = written.by_ref().take(count).collect();
            if !results.iter().all(was_full) {
                let reply = of_write(&self.context, results.into_iter(), shape);
                self.shared.metrics.called(row, &reply, self.began.elapsed());
                self.session.executed_ahead.insert(self.session.commands + index as u64, reply);
            }
        }
    }

    /// Returns the key and the value that a frame sets. Returns `None` for another command, and for a `SET`
    /// that must be refused.
    fn plain_set<'f>(&self, known: &Known, frame: &'f Frame) -> Option<PlainSet<'f>> {
        let [name, key, value] = frame.as_slice() else { return None };
        if !name.eq_ignore_ascii_case(SET) || value.len() > self.context.value_bytes_max {
            return None;
        }
        let key = KeyRef::new(self.context.namespace, key).ok()?;
        let is_here = self.session.face != Face::Cluster
            || redirect::check(self.shared, self.node, self.session, known.spec, frame).is_ok();
        (is_here && acl::may(&self.caller, Verb::Write, key)).then_some(PlainSet { key, value })
    }
}
