//! Forwards a *job* (the scripts or multi-step commands of one client) to the node that leads the group of
//! its first key. All scripts for a key then share one queue, and most of their reads are local. `run` is
//! the sending side, and `serve` the receiving side.
//!
//! A job that writes must take effect exactly once, even if the leader's response is lost. The client's
//! node therefore opens a *proposal*: an id under which the group stores a result for that node. The leader
//! commits the job's writes and its replies atomically under this proposal. If the response is lost, the
//! client's node queries the group. Either the group has the replies, or it *fences* the proposal, which
//! means that it will refuse it from now on. In that case the client's node can safely run the job itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_api::error::{Error, ErrorKind};
use quorate_cluster::ClusterNode;
use quorate_commands::errors;
use quorate_commands::plan::Context;
use quorate_commands::protocol::encode::RespVersion;
use quorate_commands::protocol::{Value, encode};
use quorate_lua::{CalledFunction, Script, ScriptCall};
use quorate_node::deadline::Deadline;
use quorate_node::limits::KEY_WAIT_MARGIN_MAX;
use quorate_node::{DelegatedProposal, Delegation, RequestContext, Requesters};
use quorate_primitives::GroupId;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::outcome::Outcome;
use quorate_runtime::clock;
use quorate_state::command::ProposalTag;
use serde::{Deserialize, Serialize};
use tokio::time::{Duration, Instant};

use super::commands::no_script;
use super::overlay::{Actor, Origin};
use super::scheduler::{JobReplies, JobStep, ScriptJob, StepWork};
use crate::command_table::CommandKind;
use crate::{RespShared, acl, command_table};

/// Response tag: nothing was changed, because the receiver does not know the user or the job failed.
const NOT_EXECUTED: u8 = 0;
/// Response tag: the steps were executed, and their replies follow.
const EXECUTED: u8 = 1;
/// Response tag: nothing was executed, because the receiver needs the text of a script.
const UNKNOWN_SCRIPT: u8 = 2;
/// Response tag: the receiver does not know whether its commit succeeded.
const UNKNOWN_OUTCOME: u8 = 3;

/// A request to run one client's scripts on another node.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardRequest {
    /// The id of the client's user.
    user: u64,
    /// The version of the sender's user registry. A receiver with an older one could allow what has been
    /// revoked.
    users_version: u64,
    namespace: u16,
    is_resp3: bool,
    timeout_ms: u64,
    /// The sender's proposal and its group, unless the steps are read-only.
    proposal: Option<(GroupId, ProposalTag)>,
    steps: Vec<ForwardedStep>,
}

/// One step of a job. The variant, never the content, decides how the receiver executes it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ForwardedStep {
    Script(ForwardedScript),
    /// A command that consists of other commands: its name and its arguments.
    Command(Bytes, Vec<Bytes>),
}

/// A call of a script.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedScript {
    is_read_only: bool,
    sha: String,
    /// The script's source, sent only if the receiving node did not know its SHA-1.
    text: Option<Bytes>,
    /// The function to call if the script is a library, and whether it may run when memory is full.
    function: Option<(String, bool)>,
    keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
}

/// The proposal under which the client's node can recover the replies of a forwarded job.
pub(super) struct Delegator {
    pub(super) group: GroupId,
    pub(super) tag: ProposalTag,
    pub(super) protocol: RespVersion,
}

/// Runs a job on the leader of its first key. Returns `None` if nothing was changed and it must run locally
/// instead, for example because this node leads or the leader has failed.
pub(super) async fn run(
    node: &ClusterNode,
    job: &ScriptJob,
    context: &Context,
    protocol: RespVersion,
) -> Option<Vec<Value>> {
    let steps = &job.steps;
    let deadline = job.deadline;
    let first = steps.first()?.keys.first()?;
    let group = node.group_of(first).ok().filter(|&group| !node.storage().leads(group))?;
    let (leader, _) = node.leader_of(first).filter(|(leader, _)| *leader != node.id())?;

    let user = job.actor.caller.as_ref().ok()?.id();
    let is_read_only = steps.iter().all(JobStep::is_read_only);
    let proposal = (!is_read_only).then(|| node.delegate(group));

    // The leader cannot check the client, so the send does. A job that only reads may run late.
    let requesters = if is_read_only { Requesters::NONE } else { &job.requesters };

    // The leader extends the deadline of a command on large values, so this node must wait longer too. The
    // request still ends early if the leader fails.
    let mut extended = if job.has_only_commands() {
        Deadline::on_worker(deadline, node.request_timeout())
    } else {
        Deadline::fixed(deadline)
    };

    // Send only the SHA-1s first, and the script texts if the leader does not have them.
    for with_texts in [false, true] {
        let request = ForwardRequest {
            user,
            users_version: node.authenticator().version(),
            namespace: context.namespace,
            is_resp3: protocol == RespVersion::Resp3,
            // The leader times out first, so that its refusal arrives before this node's deadline makes the
            // outcome unknown.
            timeout_ms: (deadline - KEY_WAIT_MARGIN_MAX).saturating_duration_since(Instant::now()).as_millis()
                as u64,
            proposal: proposal.as_ref().map(|proposal| (group, proposal.tag())),
            steps: forwarded_steps(steps, with_texts)?,
        };

        match node
            .resp_bridge()
            .send_script(leader, first, request.encode(), requesters.until(extended.latest()))
            .await
        {
            Ok(response) => match response.first().copied() {
                Some(UNKNOWN_SCRIPT) => continue,
                Some(NOT_EXECUTED) | None => return None,
                Some(EXECUTED) => {
                    if let Ok(replies) = decode_replies(response.slice(1..), steps.len()) {
                        return Some(replies);
                    }
                }
                Some(_) => {}
            },
            Err(error) if error.outcome == Some(Outcome::Unknown) => {}
            Err(_) => return None,
        }

        // The writes may have been committed. The job may run again only if the group rules that out.
        extended.renew();
        return recover(proposal.as_ref()?, steps.len(), extended.at()).await;
    }
    None
}

/// Returns the replies of a job whose response was lost, or `None` if it changed nothing and never will.
async fn recover(
    proposal: &DelegatedProposal<'_>,
    step_count: usize,
    deadline: Instant,
) -> Option<Vec<Value>> {
    let error = match proposal.recover(deadline).await {
        Ok(stored) => match decode_replies(stored?, step_count) {
            Ok(replies) => return Some(replies),
            Err(error) => {
                Error::unknown(ErrorKind::Internal, format!("the stored replies are malformed: {error}"))
            }
        },
        Err(error) => error,
    };
    Some(vec![errors::to_reply(&error); step_count])
}

/// Returns the replies that the commit of a batch must store for the nodes that forwarded its jobs.
///
/// # Errors
/// If those nodes disagree about the group, because the key's slot has just migrated. The jobs then commit
/// separately.
pub(super) fn delegation(
    jobs: &[Arc<ScriptJob>],
    results: &[JobReplies],
) -> Result<Option<Delegation>, Value> {
    let mut delegation = None;
    for (job, replies) in jobs.iter().zip(results) {
        let (Some(Delegator { group, tag, protocol }), Ok(replies)) = (&job.delegator, replies) else {
            continue;
        };
        let all = delegation.get_or_insert_with(|| Delegation { group: *group, results: Vec::new() });
        if all.group != *group {
            return Err(Value::err("the scripts of one batch were forwarded to different groups"));
        }
        let mut encoded = Vec::new();
        put_replies(&mut encoded, replies, *protocol);
        all.results.push((tag.clone(), encoded.into()));
    }
    Ok(delegation)
}

pub(crate) fn put_replies(out: &mut Vec<u8>, replies: &[Value], protocol: RespVersion) {
    let mut encoded = BytesMut::new();
    for reply in replies {
        encoded.clear();
        encode::put(&mut encoded, reply, protocol);
        put_bytes(out, &encoded);
    }
}

fn decode_replies(encoded: Bytes, step_count: usize) -> Result<Vec<Value>, DecodeError> {
    let mut input = Decoder::new(encoded);
    let mut replies = Vec::with_capacity(step_count);
    for _ in 0..step_count {
        replies.push(Value::encoded(input.bytes()?));
    }
    input.finish()?;
    Ok(replies)
}

/// Converts steps to their wire form. Returns `None` if the job cannot be forwarded, because a step already
/// has its reply or is a `PUBLISH`. Each script's text is included at most once.
fn forwarded_steps(steps: &[JobStep], with_texts: bool) -> Option<Vec<ForwardedStep>> {
    let mut texts_sent = BTreeSet::new();
    let mut forwarded = Vec::with_capacity(steps.len());
    for step in steps {
        forwarded.push(match &step.work {
            StepWork::Ready(_) | StepWork::Publish(_) => return None,
            StepWork::Data(command, arguments) => {
                ForwardedStep::Command(Bytes::from_static(command.spec.name.as_bytes()), arguments.clone())
            }
            StepWork::Script(call) => ForwardedStep::Script(ForwardedScript {
                is_read_only: call.is_read_only,
                sha: call.script.sha.clone(),
                text: (with_texts && texts_sent.insert(&call.script.sha)).then(|| call.script.text.clone()),
                function: call.function.clone().map(|function| (function.name, function.allows_oom)),
                keys: call.keys.clone(),
                arguments: call.arguments.clone(),
            }),
        });
    }
    Some(forwarded)
}

/// Runs a job that another node has forwarded. Returns a response tag, followed by any replies.
pub(crate) async fn serve(shared: Arc<RespShared>, message: Bytes) -> Bytes {
    let not_executed = || Bytes::from_static(&[NOT_EXECUTED]);
    let (Some(node), Ok(request)) = (shared.node(), Decoder::new(message).value::<ForwardRequest>()) else {
        return not_executed();
    };

    // This node must know the users at least as well as the sender, or it could apply outdated permissions.
    if node.authenticator().version() < request.users_version {
        return not_executed();
    }
    let Ok(caller) = node.authenticator().delegated(request.user, acl::now(clock::wall_ms())) else {
        return not_executed();
    };

    let context = Context {
        namespace: request.namespace,
        databases: node.namespaces().databases(),
        value_bytes_max: shared.config.value_max,
        wall_ms: clock::wall_ms(),
        // The seed is unused, because each command gets a new one when it is executed.
        seed: 0,
        caller: caller.id(),
    };
    let mut steps = Vec::with_capacity(request.steps.len());
    for step in request.steps {
        let work = match step {
            ForwardedStep::Command(name, arguments) => {
                match command_table::find(&name).map(|entry| entry.kind) {
                    Some(CommandKind::Data(command)) if command.spec.accepts_arity(1 + arguments.len()) => {
                        StepWork::Data(command, arguments)
                    }
                    _ => return not_executed(),
                }
            }
            ForwardedStep::Script(call) => match call.script(&shared) {
                Ok(script) => {
                    let ForwardedScript { keys, arguments, is_read_only, function, .. } = call;
                    let function = function.map(|(name, allows_oom)| CalledFunction { name, allows_oom });
                    StepWork::Script(ScriptCall { script, keys, arguments, is_read_only, function })
                }
                Err(error) if error == no_script() => return Bytes::from_static(&[UNKNOWN_SCRIPT]),
                Err(error) => StepWork::Ready(error),
            },
        };
        steps.push(JobStep::new(context, work));
    }

    let deadline = Instant::now() + Duration::from_millis(request.timeout_ms);
    let actor = Actor { caller: Ok(caller), slot: None, origin: Origin::remote(Arc::downgrade(&shared)) };
    let protocol = if request.is_resp3 { RespVersion::Resp3 } else { RespVersion::Resp2 };
    let delegator = request.proposal.map(|(group, tag)| Delegator { group, tag, protocol });
    let job = ScriptJob { delegator, ..ScriptJob::new(actor, steps, RequestContext::internal(deadline)) };

    // A proposal can commit only once, so the steps of a failed job cannot be retried separately here. The
    // sender does that.
    match shared.scripts.run(node, Arc::new(job)).await {
        Ok(replies) => {
            let mut out = vec![EXECUTED];
            put_replies(&mut out, &replies, protocol);
            out.into()
        }
        Err(error) if errors::is_unknown(&error) => Bytes::from_static(&[UNKNOWN_OUTCOME]),
        Err(_) => not_executed(),
    }
}

impl ForwardedScript {
    fn script(&self, shared: &RespShared) -> Result<Arc<Script>, Value> {
        if let Some(cached) = shared.scripts.cached(&self.sha) {
            return Ok(cached);
        }
        let text = self.text.as_ref().ok_or_else(no_script)?;
        let script = Arc::new(if self.function.is_some() {
            Script::parse_library(text)?
        } else {
            Script::parse(text)?
        });
        shared.scripts.add_to_cache(&script);
        Ok(script)
    }
}

impl ForwardRequest {
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_value(&mut out, self);
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::command::{ProposalId, Sender};

    use super::*;

    #[test]
    fn forward_request_round_trips() {
        let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
        for (user, text) in [(0, None), (u64::MAX, Some(bytes("return 1")))] {
            let script = ForwardedScript {
                is_read_only: true,
                sha: "ab".to_owned(),
                function: text.is_some().then(|| ("f".to_owned(), true)),
                text,
                keys: vec![bytes("k"), bytes("")],
                arguments: vec![bytes("a")],
            };
            let command = ForwardedStep::Command(bytes("sort"), vec![bytes("k")]);
            let steps = vec![ForwardedStep::Script(script), command];
            let id = ProposalId { sender: Sender { node: 2, incarnation: 9 }, sequence: 4 };
            let tag = ProposalTag { id, acknowledged_below: 1, acknowledged: vec![3] };
            let proposal = (user > 0).then_some((5, tag));
            let request = ForwardRequest {
                user,
                users_version: 3,
                namespace: 7,
                is_resp3: true,
                timeout_ms: 5_000,
                proposal,
                steps,
            };
            let decode = |encoded| Decoder::new(encoded).value::<ForwardRequest>();
            assert_eq!(decode(request.encode()).unwrap(), request);
            let encoded = request.encode();
            assert!((0..encoded.len()).all(|len| decode(encoded.slice(..len)).is_err()));
        }
    }
}
