//! Parses the input into batches of commands, within the limits that apply to the client.

use quorate_commands::planners::args::above_value_max;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::{Frame, Limits, ProtocolError};
use quorate_primitives::Few;
use quorate_runtime::clock;

use super::Connection;
use crate::acl;
use crate::arguments::ARGUMENT_BYTES;
use crate::limits::{
    RESERVING_STATE_BYTES_MIN, RESP_BATCH_BYTES_MAX, RESP_BATCH_COMMANDS_MAX, RESP_OUTPUT_BYTES_MAX,
    RESP_READ_AHEAD_BYTES_MAX, RESP_READ_BYTES, UNRESERVED_ARGUMENTS_MAX, UNRESERVED_COMMAND_ARGUMENTS_MAX,
};

impl Connection {
    /// Returns whether any part of a command has arrived after the parsed ones.
    pub(super) fn has_more_input(&self) -> bool {
        self.parser.is_within_command() || !self.input.is_empty()
    }

    /// Parses the next batch of commands into `frames`. After an error, `frames` has the preceding
    /// commands, which must still be executed.
    pub(super) fn next_batch(&mut self, frames: &mut Few<Frame>) -> Result<(), ProtocolError> {
        let mut count = 0;
        let mut bytes = 0;
        let mut result = Ok(());
        let commands_max = if self.output.len() < RESP_OUTPUT_BYTES_MAX { self.apply_limits() } else { 0 };
        while frames.len() < commands_max && bytes < RESP_BATCH_BYTES_MAX && !self.input.is_empty() {
            match self.parser.next(&mut self.input) {
                Ok(Some(frame)) if is_http(&frame) => result = Err(ProtocolError::Foreign),
                Ok(Some(frame)) => {
                    count += frame.len();
                    bytes += frame.iter().map(|argument| argument.len()).sum::<usize>();
                    frames.push(frame);
                    continue;
                }
                Ok(None) => {}
                Err(error) => result = Err(error),
            }
            break;
        }
        // The client speaks another protocol, so discard the commands parsed so far as well.
        if result == Err(ProtocolError::Foreign) {
            frames.clear();
        }
        self.charge_arguments(count, bytes);
        if count > UNRESERVED_ARGUMENTS_MAX + frames.len() * UNRESERVED_COMMAND_ARGUMENTS_MAX
            || self.session.state_bytes() >= RESERVING_STATE_BYTES_MIN
        {
            self.section = Some(Box::default());
        } else if self.section.is_some() {
            self.section = None;
        }
        result
    }

    /// Accounts for the `count` arguments of a batch, which have `bytes`, and for the incomplete command
    /// after them.
    #[inline]
    pub(super) fn charge_arguments(&mut self, count: usize, bytes: usize) {
        let (stored, stored_bytes) = self.parser.stored_arguments();
        // Commands that arrived in one piece are still in the allocation of `input`.
        let bytes = stored_bytes + bytes.saturating_sub(self.input_charge.bytes());
        self.arguments_charge.set(bytes + (stored + count) * ARGUMENT_BYTES);
    }

    /// Replies to a command that the parser has refused with an error that leaves the connection usable.
    pub(super) fn reject(&mut self, error: ProtocolError) {
        self.session.mark_transaction_aborted();
        self.session.commands += 1;
        let reply = match error {
            ProtocolError::LongArgument => above_value_max(self.shared.config.value_max),
            error => Value::err(error),
        };
        self.shared.metrics.record_rejection(None, &reply);
        self.prepare_output();
        self.session.write_reply(&reply, &mut self.output);
    }

    /// Sets the parser's limits and returns the maximum size of the next batch. An unauthenticated client
    /// gets low limits and one command per batch, because commands that follow `AUTH` run with the
    /// permissions of its user.
    fn apply_limits(&mut self) -> usize {
        if self.session.caller.is_none()
            && let Some(node) = self.shared.node()
        {
            // Try to sign in as `default`, which succeeds if that user needs no password. An error can be
            // ignored, because the first command reports it.
            let _ = acl::current(node.authenticator(), &mut self.session, clock::wall_ms());
        }
        let needs_auth = self.needs_auth();
        let limits = if needs_auth {
            Limits::unauthenticated()
        } else {
            Limits::for_values(self.shared.config.value_max)
        };
        self.parser.set_limits(limits);
        if needs_auth { 1 } else { RESP_BATCH_COMMANDS_MAX }
    }

    pub(super) fn needs_auth(&self) -> bool {
        self.session.caller.is_none() && self.shared.node().is_some()
    }

    /// Returns how much input may be buffered before its commands are executed, in bytes.
    pub(super) fn read_ahead_max(&self) -> usize {
        let is_limited = self.needs_auth() || self.shared.starting.client_memory().is_under_pressure();
        if is_limited { RESP_READ_BYTES } else { RESP_READ_AHEAD_BYTES_MAX }
    }
}

/// Recognises the `POST` and `Host:` commands, which only HTTP clients send, as Redis does. In an HTTP
/// request, `Host:` precedes anything that a web page controls.
fn is_http(frame: &Frame) -> bool {
    frame
        .first()
        .is_some_and(|name| name.eq_ignore_ascii_case(b"host:") || name.eq_ignore_ascii_case(b"post"))
}
