//! Executes a batch of commands run by run, as long as its client is present.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use futures_util::future::{Either, select};
use quorate_commands::planners::collections::block_timeout;
use quorate_commands::protocol::parse::Frame;
use quorate_node::routing::Ending;
use quorate_primitives::Few;

use super::{CloseReason, Connection, Signal, receive};
use crate::command_table;
use crate::executor::execute_run;
use crate::limits::RESP_OUTPUT_BYTES_MAX;

impl Connection {
    /// Parses and executes one batch of commands. Returns whether there was any.
    pub(super) async fn execute_input(
        &mut self,
        signals: Pin<&mut impl Future<Output = Signal>>,
    ) -> Result<bool, CloseReason> {
        self.input_charge.grow_to(self.input.len());
        let mut frames = Few::new();
        let buffered = self.input.len();
        let protocol_error = self.next_batch(&mut frames).err();
        let has_commands = !frames.is_empty() || protocol_error.is_some();
        if self.needs_outage_check(&frames) {
            let frame_bytes = buffered - self.input.len();
            Box::pin(self.check_outages(&frames, frame_bytes)).await;
        }
        self.execute(&frames, signals).await?;
        self.advance_checked_pipeline(frames.len());
        match protocol_error {
            Some(error) if error.ends_connection() => {
                let error = if self.needs_auth() { error.before_authentication() } else { error };
                return Err(CloseReason::Malformed(error));
            }
            Some(error) => self.reject(error),
            None => {}
        }
        Ok(has_commands)
    }

    /// Executes commands and sends as much of the replies as the socket accepts.
    pub(super) async fn execute(
        &mut self,
        frames: &[Frame],
        mut signals: Pin<&mut impl Future<Output = Signal>>,
    ) -> Result<(), CloseReason> {
        let mut at = 0;
        if !frames.is_empty() {
            self.prepare_output();
        }

        while at < frames.len() {
            if self.session.client.presence.has(Ending::Killed) {
                return Err(CloseReason::ByServer);
            }
            // Do not run a blocking command on a broken connection: the element that it pops would
            // be lost.
            if self.session.client.presence.has(Ending::Broken)
                && self.session.queue.is_none()
                && may_block(&frames[at])
            {
                return Err(CloseReason::Disconnected);
            }

            let mut reserved = frames;
            if let Some(section) = &mut self.section {
                let reserving =
                    section.reserve(&self.shared, &mut self.session, frames, at, &mut self.output);
                let Some(frames) = Box::pin(reserving).await else {
                    at += 1;
                    self.send()?;
                    if self.session.has_quit() {
                        return Err(CloseReason::ByCommand);
                    }
                    continue;
                };
                reserved = frames;
            }

            if self.doubts_presence() {
                Box::pin(self.check_presence()).await?;
            }

            // Without a reply, a client that is still connected sends a dropped write to the new master.
            let replies_at = self.output.len();
            at = self.execute_run(reserved, at).await;
            if let Some(section) = &mut self.section {
                section.release();
            }
            if self.session.client.presence.has(Ending::WriteDropped) {
                self.output.truncate(replies_at);
                return Err(CloseReason::ByServer);
            }

            self.session.charge_state();
            self.send()?;
            if let Some(reply) = self.session.replies.rest.take() {
                Box::pin(self.stream_reply(reply)).await?;
            }

            if self.session.has_quit() {
                return Err(CloseReason::ByCommand);
            }
            if self.session.blocked.is_some() {
                Box::pin(self.wait_if_blocked(signals.as_mut())).await?;
            }

            while self.output.len() >= RESP_OUTPUT_BYTES_MAX {
                self.send_when_writable().await?;
            }
            if at < frames.len() || !self.input.is_empty() {
                self.pause_for_reader().await?;
                self.time_slice.yield_if_exhausted().await;
            }
        }

        // Input that the kernel has kept meanwhile is not new, although the connection has yet to read it.
        if self
            .shared
            .node()
            .is_some_and(|node| self.session.client.presence.is_outdated(&node.requests().router))
        {
            Box::pin(self.check_presence()).await?;
        }
        Ok(())
    }

    /// Executes one run. While the run computes the reply to a read of large collections, the socket is
    /// watched too, so that a connection reset cancels the computation.
    async fn execute_run(&mut self, frames: &[Frame], at: usize) -> usize {
        let client = self.session.client.clone();
        let mut request = pin!(execute_run(&self.shared, &mut self.session, frames, at, &mut self.output));
        loop {
            let mut run = pin!(client.presence.attend(request.as_mut()));

            // This task sets the `is_computing` flag itself while it polls the run, so no waker is needed to
            // notice it.
            let until_computing = poll_fn(|cx| match run.as_mut().poll(cx) {
                Poll::Pending if client.is_computing() => Poll::Ready(None),
                polled => polled.map(Some),
            });
            let attended = match until_computing.await {
                Some(attended) => attended,
                None => match select(run, Box::pin(self.stream.reset())).await {
                    Either::Left((attended, _)) => attended,
                    Either::Right(((), run)) => {
                        client.presence.record(Ending::Broken);
                        run.await
                    }
                },
            };
            if let Some(next) = attended {
                return next;
            }

            let has_left =
                receive::has_left(&mut self.stream, &self.parser, &mut self.input, &mut self.input_charge);
            client.presence.record_check(Box::pin(has_left).await);
        }
    }

    pub(super) fn renew_presence(&self) {
        if let Some(node) = self.shared.node() {
            self.session.client.presence.renew(&node.requests().router);
        }
    }

    #[inline]
    fn doubts_presence(&self) -> bool {
        self.shared
            .node()
            .is_some_and(|node| self.session.client.presence.is_in_doubt(&node.requests().router))
    }

    /// Ends the connection if its client has moved on during an interruption of the node.
    async fn check_presence(&mut self) -> Result<(), CloseReason> {
        let Some(node) = self.shared.node() else { return Ok(()) };
        let has_left =
            receive::has_left(&mut self.stream, &self.parser, &mut self.input, &mut self.input_charge);
        let is_present = self.session.client.presence.check(&node.requests().router, has_left);
        if is_present.await { Ok(()) } else { Err(CloseReason::ByServer) }
    }
}

fn may_block(frame: &Frame) -> bool {
    command_table::find(&frame[0]).is_some_and(|entry| {
        entry.spec.accepts_arity(frame.len()) && block_timeout(entry.spec, &frame[1..]).is_some()
    })
}
