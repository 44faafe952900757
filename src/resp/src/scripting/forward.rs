//! Forwards scripts to the leader of their first key. All scripts for a key then share one queue, and most of
//! their reads are local.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_varint};
use quorate_net::auth::{Caller, Denied};
use quorate_node::Node;
use quorate_node::limits::REQUEST_TIMEOUT_DEFAULT;
use quorate_redis::errors;
use quorate_redis::lua::{Script, ScriptCall};
use quorate_redis::plan::Context;
use quorate_redis::protocol::encode::RespVersion;
use quorate_redis::protocol::{Value, encode};
use quorate_util::clock;
use quorate_util::outcome::Outcome;
use tokio::time::{Duration, Instant};

use super::commands::no_script;
use super::overlay::{Actor, Origin};
use super::scheduler::{JobStep, ScriptJob, StepWork};
use crate::command_table::CommandKind;
use crate::{RespShared, acl, command_table};

/// Response tag: the receiver does not know the script or the token, and executed nothing.
const NOT_EXECUTED: u8 = 0;
/// Response tag: the steps were executed, and their replies follow.
const EXECUTED: u8 = 1;

const SCRIPT_STEP: u8 = 0;
const COMMAND_STEP: u8 = 1;

/// A request to run one client's scripts on another node.
#[derive(Debug, PartialEq, Eq)]
struct ForwardRequest {
    /// The id of the client's token.
    grant: Option<String>,
    namespace: u16,
    protocol: RespVersion,
    timeout_ms: u64,
    steps: Vec<ForwardedStep>,
}

/// One step of a job. The variant, never the content, decides how the receiver executes it.
#[derive(Debug, PartialEq, Eq)]
enum ForwardedStep {
    Script(ForwardedScript),
    /// A command that consists of other commands: its name and its arguments.
    Command(Bytes, Vec<Bytes>),
}

/// A call of a script.
#[derive(Debug, PartialEq, Eq)]
struct ForwardedScript {
    is_read_only: bool,
    sha: String,
    /// The script's source, sent only if the receiving node did not know its SHA-1.
    text: Option<Bytes>,
    keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
}

/// Runs the steps on the leader of their first key. Returns `None` if they must run locally instead, for
/// example because this node leads or the leader is unreachable.
pub(super) async fn run(
    node: &Node,
    caller: &Result<Caller, Denied>,
    context: &Context,
    protocol: RespVersion,
    steps: &[JobStep],
) -> Option<Vec<Value>> {
    let first = steps.first()?.keys().next()?;
    if node.group_of(&first).is_ok_and(|group| node.leads(group)) {
        return None;
    }
    let (leader, _) = node.leader_of(&first).filter(|(leader, _)| *leader != node.id())?;
    let grant = match caller {
        Ok(Caller::Trusted) => None,
        Ok(Caller::Granted(grant)) => Some(grant.id.clone()),
        Err(_) => return None,
    };
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    let is_read_only = steps.iter().all(|step| match &step.work {
        StepWork::Ready(_) => true,
        StepWork::Publish(_) => false,
        StepWork::Data(command, _) => !command.spec.writes(),
        StepWork::Script(call) => call.is_read_only,
    });
    // Sends only the SHA-1s first, and the script texts if the leader does not have them.
    for with_texts in [false, true] {
        let request = ForwardRequest {
            grant: grant.clone(),
            namespace: context.namespace,
            protocol,
            timeout_ms: deadline.saturating_duration_since(Instant::now()).as_millis() as u64,
            steps: forwarded_steps(steps, with_texts)?,
        };
        match node.send_script(leader, request.encode(), deadline).await {
            Ok(mut response) if response.first() == Some(&EXECUTED) => {
                // The steps were executed, so they must not run here again, whatever the response contains.
                let damaged = || {
                    Value::Error(
                        "UNKNOWN The leader's response could not be decoded; the command may have \
                        taken effect"
                            .to_owned(),
                    )
                };
                return Some(
                    decode_replies(response.split_off(1)).unwrap_or_else(|_| vec![damaged(); steps.len()]),
                );
            }
            Ok(_) => {}
            // The writes may have been applied, so running them locally could apply them twice.
            Err(error) if error.outcome == Some(Outcome::Unknown) && !is_read_only => {
                return Some(vec![errors::to_reply(&error); steps.len()]);
            }
            Err(_) => return None,
        }
    }
    None
}

/// Decodes the replies of the forwarded steps that were executed: a non-empty prefix of them.
fn decode_replies(response: Bytes) -> Result<Vec<Value>, DecodeError> {
    let mut input = Decoder::new(response);
    let mut replies = vec![Value::encoded(input.bytes()?)];
    while input.remaining() > 0 {
        replies.push(Value::encoded(input.bytes()?));
    }
    Ok(replies)
}

/// Converts steps to their wire form, or returns `None` if one already has its reply. Each script's text is
/// included at most once.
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
                keys: call.keys.clone(),
                arguments: call.arguments.clone(),
            }),
        });
    }
    Some(forwarded)
}

pub(crate) async fn serve(shared: Arc<RespShared>, message: Bytes) -> Bytes {
    let not_executed = || Bytes::from_static(&[NOT_EXECUTED]);
    let (Some(node), Ok(request)) = (shared.node(), ForwardRequest::decode(message)) else {
        return not_executed();
    };
    let Some(caller) = caller(node, request.grant.as_deref()) else { return not_executed() };
    let context = Context {
        namespace: request.namespace,
        databases: node.namespaces().databases(),
        value_bytes_max: shared.config.value_max,
        wall_ms: clock::wall_ms(),
        seed: 0,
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
                    let ForwardedScript { keys, arguments, is_read_only, .. } = call;
                    StepWork::Script(ScriptCall { script, keys, arguments, is_read_only })
                }
                Err(error) if error == no_script() => return not_executed(),
                Err(error) => StepWork::Ready(error),
            },
        };
        steps.push(JobStep { context, work });
    }
    let deadline = Instant::now() + Duration::from_millis(request.timeout_ms);
    let actor = Actor { caller: Ok(caller), slot: None, origin: Origin::remote(Arc::downgrade(&shared)) };
    let job = ScriptJob { actor, steps, watched: Vec::new(), is_transaction: false, deadline };
    let mut out = vec![EXECUTED];
    // The sender stops waiting at the deadline, so nothing is retried after it.
    for reply in shared.scripts.run_each(node, job, Some(deadline)).await {
        let mut encoded = BytesMut::new();
        encode::put(&mut encoded, &reply, request.protocol);
        put_bytes(&mut out, &encoded);
    }
    out.into()
}

/// Resolves a forwarded token id to a caller, or returns `None` if this node does not accept the token.
fn caller(node: &Node, grant: Option<&str>) -> Option<Caller> {
    let authenticator = node.authenticator();
    let Some(id) = grant else { return (!authenticator.is_enabled()).then_some(Caller::Trusted) };
    let grant = authenticator.grant_by_id(id)?;
    authenticator.recheck(&grant, acl::now(clock::wall_ms())).ok()?;
    Some(Caller::Granted(grant))
}

impl ForwardedScript {
    fn script(&self, shared: &RespShared) -> Result<Arc<Script>, Value> {
        if let Some(cached) = shared.scripts.cached(&self.sha) {
            return Ok(cached);
        }
        let script = Arc::new(Script::parse(self.text.as_ref().ok_or_else(no_script)?)?);
        shared.scripts.add_to_cache(&script);
        Ok(script)
    }
}

impl ForwardRequest {
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_option(&mut out, self.grant.as_ref(), |out, id| put_bytes(out, id.as_bytes()));
        put_varint(&mut out, self.namespace.into());
        out.push(self.protocol.number() as u8);
        put_u64(&mut out, self.timeout_ms);
        let put_arguments = |out: &mut Vec<u8>, arguments: &[Bytes]| {
            put_varint(out, arguments.len() as u64);
            arguments.iter().for_each(|argument| put_bytes(out, argument));
        };
        put_varint(&mut out, self.steps.len() as u64);
        for step in &self.steps {
            match step {
                ForwardedStep::Script(script) => {
                    out.extend([SCRIPT_STEP, u8::from(script.is_read_only)]);
                    put_bytes(&mut out, script.sha.as_bytes());
                    put_option(&mut out, script.text.as_ref(), |out, text| put_bytes(out, text));
                    put_arguments(&mut out, &script.keys);
                    put_arguments(&mut out, &script.arguments);
                }
                ForwardedStep::Command(name, arguments) => {
                    out.push(COMMAND_STEP);
                    put_bytes(&mut out, name);
                    put_arguments(&mut out, arguments);
                }
            }
        }
        out.into()
    }

    fn decode(message: Bytes) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(message);
        let text = |bytes: Bytes| {
            String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError::Invalid("text of a forwarded script"))
        };
        let decode_args = |input: &mut Decoder| {
            let count = input.count()?;
            (0..count).map(|_| input.bytes()).collect::<Result<Vec<_>, _>>()
        };
        let step = |input: &mut Decoder| match input.u8()? {
            SCRIPT_STEP => Ok(ForwardedStep::Script(ForwardedScript {
                is_read_only: input.bool()?,
                sha: text(input.bytes()?)?,
                text: input.option(Decoder::bytes)?,
                keys: decode_args(input)?,
                arguments: decode_args(input)?,
            })),
            COMMAND_STEP => Ok(ForwardedStep::Command(input.bytes()?, decode_args(input)?)),
            other => Err(DecodeError::Unknown { what: "script step", value: other.into() }),
        };
        let request = Self {
            grant: input.option(Decoder::bytes)?.map(text).transpose()?,
            namespace: input.varint()?.try_into().map_err(|_| DecodeError::Invalid("namespace"))?,
            protocol: if input.u8()? == 3 { RespVersion::Resp3 } else { RespVersion::Resp2 },
            timeout_ms: input.u64()?,
            steps: (0..input.count()?).map(|_| step(&mut input)).collect::<Result<_, _>>()?,
        };
        input.finish()?;
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forward_request_round_trips() {
        let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
        for (grant, text) in [(None, None), (Some("root".to_owned()), Some(bytes("return 1")))] {
            let script = ForwardedScript {
                is_read_only: true,
                sha: "ab".to_owned(),
                text,
                keys: vec![bytes("k"), bytes("")],
                arguments: vec![bytes("a")],
            };
            let command = ForwardedStep::Command(bytes("sort"), vec![bytes("k")]);
            let (protocol, steps) = (RespVersion::Resp3, vec![ForwardedStep::Script(script), command]);
            let request = ForwardRequest { grant, namespace: 7, protocol, timeout_ms: 5_000, steps };
            assert_eq!(ForwardRequest::decode(request.encode()).unwrap(), request);
            let encoded = request.encode();
            assert!((0..encoded.len()).all(|len| ForwardRequest::decode(encoded.slice(..len)).is_err()));
        }
    }
}
