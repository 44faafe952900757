//! Executes a batch of jobs on a worker thread, within their limits on time and reply size.
//!
//! A *job* is what one client has submitted: scripts, commands or a `MULTI` block, each of which is a
//! *step*. All jobs of a batch run against one *overlay*, which has private copies of their keys and
//! buffers their writes. The scheduler commits the overlay afterwards.
//!
//! A transaction has one time limit and one reply budget for all its commands. Outside of a transaction,
//! each command has its own. If the deadline of the batch passes, the whole batch fails.

use std::sync::Arc;

use quorate_commands::protocol::Value;
use quorate_lua::{self as lua, LimitExceeded, ScriptFailure, charge_reply};
use quorate_state::reply_budget::ReplyBudget;
use tokio::time::Instant;

use super::overlay::{Actor, Overlay};
use super::scheduler::{JobReplies, JobStep, ScriptJob, StepWork, timed_out};
use crate::limits::SCRIPT_BATCH_REPLY_BYTES_MAX;

/// Executes jobs in order, each seeing the changes of the earlier ones. Returns the replies of each job.
///
/// # Errors
/// The reason why the batch must not be committed. Its commands may still succeed one at a time.
pub(super) fn batch(
    jobs: &[Arc<ScriptJob>],
    mut overlay: Box<Overlay>,
) -> Result<(Box<Overlay>, Vec<JobReplies>), Value> {
    let mut all = Vec::with_capacity(jobs.len());
    let mut reply_bytes = 0;

    for job in jobs {
        let steps_per_limit = if job.is_transaction { job.steps.len().max(1) } else { 1 };
        let mut replies = Vec::with_capacity(job.steps.len());
        let mut aborted = None;
        for steps in job.steps.chunks(steps_per_limit) {
            if reply_bytes > SCRIPT_BATCH_REPLY_BYTES_MAX {
                // No client sees this error: the batch's commands are retried one at a time instead.
                return Err(Value::err("the replies are too large for one batch"));
            }

            let mut budget = ReplyBudget::default();
            let result;
            (overlay, result) = within_limits(job, steps, overlay, &mut budget);
            if let Some(failed) = overlay.failed() {
                return Err(failed.clone());
            }
            if Instant::now() >= overlay.deadline() {
                return Err(timed_out());
            }

            reply_bytes += budget.used_bytes();
            match result {
                Ok(more) => replies.extend(more),
                Err(limit) if job.is_transaction => {
                    aborted = Some(Value::Error(format!("EXECABORT Transaction discarded: {limit}")));
                }
                Err(limit) => replies.push(Value::err(format_args!("{limit}. Nothing was changed"))),
            }
        }

        all.push(aborted.map_or(Ok(replies), Err));
    }
    Ok((overlay, all))
}

/// Executes steps under one time limit and reply budget. Exceeding either rolls all of them back.
fn within_limits(
    job: &ScriptJob,
    steps: &[JobStep],
    mut overlay: Box<Overlay>,
    budget: &mut ReplyBudget,
) -> (Box<Overlay>, Result<Vec<Value>, LimitExceeded>) {
    // The time limit is meant for scripts, which may never end. A data command always ends, so it may run
    // until the batch's deadline.
    let is_single_data_command =
        !job.is_transaction && matches!(steps, [JobStep { work: StepWork::Data(..), .. }]);
    overlay.limit_time(!is_single_data_command);

    let start = overlay.savepoint();
    let mut replies = Vec::with_capacity(steps.len());
    for step in steps {
        let mut result;
        (overlay, result) = execute(&job.actor, step, overlay, budget);
        if let Ok(reply) = &result
            && let Err(too_large) = charge_reply(budget, reply)
        {
            result = Err(too_large.into());
        }

        match overlay.check_time().and(result) {
            Ok(reply) => replies.push(reply),
            Err(limit) => {
                overlay.rollback(start);
                return (overlay, Err(limit));
            }
        }
        if overlay.failed().is_some() {
            break;
        }
    }
    (overlay, Ok(replies))
}

fn execute(
    actor: &Actor,
    step: &JobStep,
    mut overlay: Box<Overlay>,
    budget: &ReplyBudget,
) -> (Box<Overlay>, Result<Value, LimitExceeded>) {
    match &step.work {
        StepWork::Ready(reply) => (overlay, Ok(reply.clone())),
        StepWork::Publish(message) => {
            // The reply is the message's index. After the delivery, the scheduler replaces it with the
            // number of receivers.
            let reply = overlay.queue_message(message).map_or_else(|error| error, Value::count);
            (overlay, Ok(reply))
        }

        StepWork::Data(command, arguments) => {
            overlay.begin(actor, step.context, false);
            let reply = overlay.run_command(command, arguments).unwrap_or_else(|error| error);
            (overlay, Ok(reply))
        }

        StepWork::Script(call) => {
            overlay.begin(actor, step.context, call.is_read_only);
            overlay.begin_audit(step.audit.clone());
            if let Err(refusal) = overlay.admit_script(call.memory_policy()) {
                return (overlay, Ok(refusal));
            }

            let start = overlay.savepoint();
            let time_limit = overlay.time_limit();
            let (mut overlay, result) = lua::run(call, overlay, time_limit, budget.clone());
            let result = match result {
                Ok(reply) => {
                    if let Some(audit) = &step.audit {
                        audit.record_result(&reply);
                    }
                    Ok(reply)
                }
                Err(ScriptFailure::Limit(limit)) => Err(limit),
                // Unlike in Redis, a script that raises an error changes nothing.
                Err(ScriptFailure::Error(error)) => {
                    overlay.rollback(start);
                    Ok(error)
                }
            };
            (overlay, result)
        }
    }
}
