//! Executes a *series*: consecutive calls of one command that cannot join a run, but can share its round
//! trips with its own kind.
//!
//! | Command | What the calls share |
//! |---|---|
//! | `SMOVE` between groups | One cross-group transaction |
//! | `CACHE.GET` with `FILL`, without `WAIT`, in one group | The transaction that acquires the fill leases |
//! | `PUBLISH` | The broadcast to the other nodes |
//!
//! Each function gets the rest of the pipeline, whose first command has passed all checks. It executes at
//! least that one, and returns how many it has executed.

use std::collections::BTreeSet;

use bytes::BytesMut;
use futures_util::future::join_all;
use quorate_commands::plan::{FillPlan, Plan, WaitPlan};
use quorate_commands::planners::spec::DataCommand;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_runtime::task_supervision::YieldBudget;

use super::Executor;
use crate::command_table;
use crate::limits::{SCRIPT_BATCH_MAX, SERIES_COMMANDS_MAX, SUBSCRIBER_BACKLOG_BYTES};
use crate::scripting::commands as script;
use crate::server::pubsub;
use crate::waiting;

impl Executor<'_> {
    /// Executes `SMOVE`s on one overlay, which checks the permissions for their keys.
    pub(super) async fn run_member_moves(
        &mut self,
        command: &'static DataCommand,
        row: Option<usize>,
        frames: &[Frame],
        out: &mut BytesMut,
    ) -> usize {
        let calls =
            self.series(row, frames).take(SCRIPT_BATCH_MAX).map(|frame| frame[1..].to_vec()).collect();
        let replies = script::execute_series(&mut self.call(&[]), command, calls).await;
        self.send_series(row, replies, out).await
    }

    /// Executes `CACHE.GET`s with `FILL`, up to the first with a repeated key or with one in another group.
    pub(super) async fn run_fills(
        &mut self,
        command: &'static DataCommand,
        first: FillPlan,
        row: Option<usize>,
        frames: &[Frame],
        out: &mut BytesMut,
    ) -> usize {
        let first_key = first.key.clone();
        let mut keys = BTreeSet::from([first_key.clone()]);
        let later = self.series(row, frames).skip(1).map_while(|frame| self.plan_fill(command, frame));
        let later = later.take_while(|fill| {
            !self.node.spans_groups([&first_key, &fill.key]) && keys.insert(fill.key.clone())
        });
        let fills = std::iter::once(first).chain(later).collect();

        let replies = waiting::fill_series(self.node, self.session, fills).await;
        self.send_series(row, replies, out).await
    }

    /// Returns the plan of a permitted `CACHE.GET` that has `FILL` and does not wait.
    fn plan_fill(&self, command: &'static DataCommand, frame: &Frame) -> Option<FillPlan> {
        let plan = command.plan(&self.context, &frame[1..]).ok()?;
        self.guard().check_plan(&command.spec, &frame[1..], &self.context, &plan).ok()?;
        match plan {
            Plan::Wait(WaitPlan::Fill(fill)) if fill.wait.is_zero() => Some(fill),
            _ => None,
        }
    }

    /// Publishes all messages in order, and only then waits for the other nodes.
    pub(super) async fn run_publishes(
        &mut self,
        row: Option<usize>,
        frames: &[Frame],
        out: &mut BytesMut,
    ) -> usize {
        let calls: Vec<_> = self.series(row, frames).collect();
        let mut time_slice = YieldBudget::start();
        let mut counts = Vec::with_capacity(calls.len());
        let mut bytes = 0;
        for frame in calls {
            counts.push(pubsub::begin_publish(self.shared, self.node, false, &frame[1], &frame[2]));

            // Waiting for the other nodes slows the publisher down, so that their subscribers keep up.
            bytes += frame[1].len() + frame[2].len();
            if bytes >= SUBSCRIBER_BACKLOG_BYTES {
                break;
            }
            time_slice.yield_if_exhausted().await;
        }

        let replies = join_all(counts).await;
        self.send_series(row, replies, out).await
    }

    /// Returns the first command, and those after it that have the same `row` and pass the checks of `admit`.
    fn series<'f>(&self, row: Option<usize>, frames: &'f [Frame]) -> impl Iterator<Item = &'f Frame> {
        let later = frames[1..].iter().take(SERIES_COMMANDS_MAX - 1).take_while(move |frame| {
            let entry = command_table::find(&frame[0]);
            entry.map(|entry| entry.row) == row && self.admit(entry, frame).is_ok()
        });
        frames[..1].iter().chain(later)
    }

    async fn send_series(&mut self, row: Option<usize>, replies: Vec<Value>, out: &mut BytesMut) -> usize {
        let executed = replies.len();
        let elapsed = self.elapsed();
        for (at, reply) in replies.into_iter().enumerate() {
            self.shared.metrics.record_call(row, &reply, elapsed);
            self.send_reply(reply, at + 1 == executed, out).await;
        }
        executed
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use bytes::Bytes;
    use quorate_cluster::testing::TestCluster;
    use quorate_telemetry::trace::{self, Protocol};

    use super::*;
    use crate::executor::execute_run;
    use crate::limits::SUBSCRIBER_OUTPUT_BYTES_MAX;
    use crate::session::{ListenerKind, Session};
    use crate::{Resp, RespShared};

    fn session(shared: &RespShared) -> Session {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let client = shared.clients(ListenerKind::Standalone).register(addr, addr);
        Session::new(client, ListenerKind::Standalone, &shared.config)
    }

    /// Executes one run of the commands, and returns how many of them it has included.
    async fn run(shared: &RespShared, session: &mut Session, commands: &[String]) -> usize {
        let frame = |command: &String| command.split(' ').map(|text| Bytes::from(text.to_owned())).collect();
        let frames: Vec<Frame> = commands.iter().map(frame).collect();
        trace::scope(Protocol::Resp, execute_run(shared, session, &frames, 0, &mut BytesMut::new())).await
    }

    #[tokio::test]
    async fn pipelined_messages_take_one_run_and_one_write_to_the_subscriber() {
        let mut cluster = TestCluster::of(1, |_| {}).await;
        let node = cluster.at(1).clone();
        let resp = Resp::new(cluster.config(1).clone(), node.clone());
        let shared = &resp.shared;
        let mut subscriber = session(shared);
        run(shared, &mut subscriber, &["SUBSCRIBE c".to_owned()]).await;

        // A burst ends at a message that is sent in chunks, and at one that fills the buffer.
        let lens =
            [vec![1; 100], vec![SUBSCRIBER_OUTPUT_BYTES_MAX + 1, SUBSCRIBER_OUTPUT_BYTES_MAX, 1]].concat();
        let publishes: Vec<String> =
            lens.iter().map(|len| format!("PUBLISH c {}", "m".repeat(*len))).collect();
        assert_eq!(run(shared, &mut session(shared), &publishes).await, 103);

        let mut bursts = Vec::new();
        while let Some(first) = subscriber.subscriptions.as_mut().unwrap().try_next() {
            let mut out = BytesMut::new();
            let large = subscriber.write_burst(first, &shared.broker, &mut out);
            bursts.push((out.iter().filter(|byte| **byte == b'*').count(), large.is_some()));
        }
        assert_eq!(bursts, [(100, true), (1, false), (1, false)]);
        node.shutdown().await;
    }
}
