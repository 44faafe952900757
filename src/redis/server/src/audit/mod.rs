//! Writes the audit log's lines for Redis commands, at the node to which the client is connected.
//!
//! A command is logged where it ends: when the executor rejects it, or by a [`RequestAudit`] if it is
//! executed alone, in a transaction or in a script. A script may run several times before it commits, so it
//! only records its calls in a [`ScriptAudit`]. A forwarded script that calls an audited command fails
//! without an effect, and its client's node then runs it.

mod actions;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_auth::audit::{AuditObject, AuditOutcome, AuditSource};
use quorate_cluster::ClusterNode;
use quorate_commands::errors;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_primitives::key::NamespaceId;

pub(crate) use self::actions::Action;
use crate::command_table;
use crate::reply::UNKNOWN_IN_SCRIPT;
use crate::session::Session;

pub(crate) fn source(node: &ClusterNode, session: &Session) -> AuditSource {
    node.authenticator().audit().source(session.caller.clone(), Some(session.client.addr))
}

/// Returns the outcome of an audited command with this reply.
fn outcome_of(reply: &Value) -> AuditOutcome {
    // An audited command is reported as unknown only if `--disabled-commands` names it.
    const DENIALS: [&str; 4] = ["NOAUTH ", "NOPERM ", "DENIED ", "ERR unknown command"];

    match reply {
        _ if errors::is_unknown(reply) => AuditOutcome::Unknown,
        Value::Error(text)
            if DENIALS.iter().any(|start| text.starts_with(start)) || text.ends_with(UNKNOWN_IN_SCRIPT) =>
        {
            AuditOutcome::Denied
        }
        Value::Error(_) => AuditOutcome::Failed,
        _ => AuditOutcome::Ok,
    }
}

/// Logs the audited ones of several commands that are refused together. The first is in `database`.
pub(crate) fn log_refused(source: &AuditSource, frames: &[Frame], mut database: NamespaceId) {
    let mut lines = Lines::default();
    for frame in frames {
        let Some(entry) = frame.first().and_then(|name| command_table::find(name)) else { continue };
        if let ("select", [_, number]) = (entry.spec.name, &frame[..]) {
            database = String::from_utf8_lossy(number).parse().unwrap_or(database);
        }
        if let Some(action) = Action::of(entry, frame, database) {
            lines.add(&action, AuditOutcome::Failed);
        }
    }
    lines.log(source);
}

/// The lines of one request, in the order of their first calls. It has one for each action and object.
#[derive(Default)]
struct Lines(BTreeMap<(&'static str, AuditObject), (usize, AuditOutcome)>);

impl Lines {
    fn add(&mut self, action: &Action, outcome: AuditOutcome) {
        let position = self.0.len();
        let (_, logged) = self.0.entry((action.name, action.object(outcome))).or_insert((position, outcome));
        *logged = outcome.max(*logged);
    }

    fn log(self, source: &AuditSource) {
        let mut lines = Vec::from_iter(self.0);
        lines.sort_by_key(|(_, (position, _))| *position);
        for ((action, object), (_, outcome)) in lines {
            source.log(action, &object, outcome);
        }
    }
}

/// The audited calls of a command, a script or a transaction in flight, each with the index of its reply.
/// They are logged when this is dropped. The HTTP server drops a request whose client has left, and the
/// outcomes are then `Unknown`.
pub(crate) struct RequestAudit {
    source: AuditSource,
    commands: Vec<(usize, Action)>,
    scripts: Vec<(usize, Arc<ScriptAudit>)>,
    lines: Lines,
}

impl RequestAudit {
    pub(crate) fn new(source: AuditSource) -> Self {
        Self { source, commands: Vec::new(), scripts: Vec::new(), lines: Lines::default() }
    }

    pub(crate) fn add_command(&mut self, index: usize, action: Action) {
        self.commands.push((index, action));
    }

    /// Returns the record in which a script of the transaction reports its calls.
    pub(crate) fn add_script(&mut self, index: usize) -> Arc<ScriptAudit> {
        let script = ScriptAudit::new(self.source.clone());
        self.scripts.push((index, script.clone()));
        script
    }

    /// Logs a single command with its reply.
    pub(crate) fn finish_command(mut self, reply: &Value) {
        self.finish_with(|_| reply);
    }

    /// Logs a transaction with the reply to `EXEC`.
    pub(crate) fn finish_transaction(mut self, reply: &Value) {
        match reply {
            Value::Array(replies) => self.finish_with(|index| replies.get(index).unwrap_or(reply)),
            Value::Error(_) => self.finish_with(|_| reply),
            _ => {
                let aborted = Value::err("a watched key has changed");
                self.finish_with(|_| &aborted);
            }
        }
    }

    fn finish_with<'r>(&mut self, reply_at: impl Fn(usize) -> &'r Value) {
        for (index, action) in self.commands.drain(..) {
            self.lines.add(&action, outcome_of(reply_at(index)));
        }
        for (index, script) in self.scripts.drain(..) {
            script.take_calls(Some(reply_at(index)), &mut self.lines);
        }
    }
}

impl Drop for RequestAudit {
    fn drop(&mut self) {
        for (_, action) in &self.commands {
            self.lines.add(action, AuditOutcome::Unknown);
        }
        std::mem::take(&mut self.lines).log(&self.source);
    }
}

/// The audited calls of a script's latest run. A script continues after its client has left, so the last
/// owner logs the calls that no reply has resolved.
pub(crate) struct ScriptAudit {
    source: AuditSource,
    run: Mutex<ScriptRun>,
}

#[derive(Default)]
struct ScriptRun {
    /// Each action with the outcome of its call. `Ok` is provisional until the script commits.
    calls: Vec<(Action, AuditOutcome)>,
    /// The error that the script has returned as its result. Unlike a raised error, it does not roll back.
    returned_error: Option<Value>,
}

impl ScriptAudit {
    pub(crate) fn new(source: AuditSource) -> Arc<Self> {
        Arc::new(Self { source, run: Mutex::default() })
    }

    /// Forgets the calls of a run that was not committed.
    pub(crate) fn reset(&self) {
        *self.run.lock() = ScriptRun::default();
    }

    /// Records a call. Its arguments are left out, so that a loop cannot grow the record without limit. The
    /// commands whose arguments are names are not allowed in scripts anyway.
    pub(crate) fn record_call(&self, action: Action, reply: &Value) {
        let outcome = outcome_of(reply);
        let calls = &mut self.run.lock().calls;
        match calls
            .iter_mut()
            .find(|(other, _)| (other.name, other.database) == (action.name, action.database))
        {
            Some((_, recorded)) => *recorded = outcome.max(*recorded),
            None => calls.push((action.without_arguments(), outcome)),
        }
    }

    /// Records the result of a script that has not raised an error.
    pub(crate) fn record_result(&self, result: &Value) {
        if let Value::Error(_) = result {
            self.run.lock().returned_error = Some(result.clone());
        }
    }

    /// Logs the calls of a script outside a transaction, with the reply that its client gets.
    pub(crate) fn finish(&self, reply: &Value) {
        self.log(Some(reply));
    }

    fn log(&self, reply: Option<&Value>) {
        let mut lines = Lines::default();
        self.take_calls(reply, &mut lines);
        lines.log(&self.source);
    }

    fn take_calls(&self, reply: Option<&Value>, lines: &mut Lines) {
        let ScriptRun { calls, returned_error } = std::mem::take(&mut *self.run.lock());
        for (action, outcome) in calls {
            let outcome = match reply {
                _ if outcome != AuditOutcome::Ok => outcome,
                None => AuditOutcome::Unknown,
                Some(reply) if returned_error.as_ref() == Some(reply) => AuditOutcome::Ok,
                // The call was allowed, even if another call of the script was denied.
                Some(reply) if outcome_of(reply) == AuditOutcome::Denied => AuditOutcome::Failed,
                Some(reply) => outcome_of(reply),
            };
            lines.add(&action, outcome);
        }
    }
}

impl Drop for ScriptAudit {
    fn drop(&mut self) {
        self.log(None);
    }
}
