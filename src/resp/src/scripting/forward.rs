//! Sends scripts on to the node that leads their first key. So all scripts that want a key wait in one queue, and
//! mostly read what they need where it is led.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_varint};
use quorate_base::key::NUMBERED_NAMESPACES;
use tokio::time::{Duration, Instant};

use super::commands::no_script;
use super::scheduler::{JobStep, ScriptJob, StepWork};
use super::overlay::Actor;
use super::{Script, ScriptCall};
use quorate_net::auth::{Caller, Denied};
use quorate_util::clock;
use quorate_util::outcome::Outcome;
use quorate_common::limits::REQUEST_TIMEOUT_DEFAULT;
use quorate_node::Node;
use quorate_redis::protocol::encode;
use quorate_redis::protocol::encode::RespVersion;
use quorate_redis::plan::Context;
use crate::command_table;
use crate::command_table::What;
use quorate_redis::protocol::Value;
use crate::{RespShared, acl};
use quorate_redis::errors;

/// The first byte of an answer that says that the node does not know the script, or the token.
const UNKNOWN: u8 = 0;
/// The first byte before the answer of the script.
const ANSWERED: u8 = 1;

/// The tag of [`SentStep::Script`].
const SCRIPT_STEP: u8 = 0;
/// The tag of [`SentStep::Command`].
const COMMAND_STEP: u8 = 1;

/// Scripts of one client on their way to another node.
#[derive(Debug, PartialEq, Eq)]
struct SentScripts {
    /// The id of the client's token.
    grant: Option<String>,
    namespace: u16,
    protocol: RespVersion,
    timeout_ms: u64,
    steps: Vec<SentStep>,
}

/// One step of a job. The variant, never the content, decides how the receiver executes it.
#[derive(Debug, PartialEq, Eq)]
enum SentStep {
    Script(SentScript),
    /// A command that consists of other commands: its name and its arguments.
    Command(Bytes, Vec<Bytes>),
}

/// A call of a script.
#[derive(Debug, PartialEq, Eq)]
struct SentScript {
    is_read_only: bool,
    sha: String,
    /// The text, if the other node did not know the script.
    text: Option<Bytes>,
    keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
}

/// Lets the leader of the first key run scripts. Returns `None` if that is this node, or nobody that can be asked.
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
        StepWork::Data(command, _) => !command.spec.writes(),
        StepWork::Script(call) => call.is_read_only,
    });
    for with_texts in [false, true] {
        let sent = SentScripts {
            grant: grant.clone(),
            namespace: context.namespace,
            protocol,
            timeout_ms: deadline.saturating_duration_since(Instant::now()).as_millis() as u64,
            steps: sent(steps, with_texts)?,
        };
        match node.send_script(leader, sent.encode(), deadline).await {
            Ok(mut answer) if answer.first() == Some(&ANSWERED) => {
                // The steps were executed, so they must not run here again, whatever the response contains.
                let damaged =
                    || Value::Error("UNKNOWN The leader's response could not be decoded".to_owned());
                return Some(
                    decode_replies(answer.split_off(1)).unwrap_or_else(|_| vec![damaged(); steps.len()]),
                );
            }
            Ok(_) => {}
            Err(error) if error.outcome == Some(Outcome::Unknown) && !is_read_only => {
                return Some(vec![errors::answer(&error); steps.len()]);
            }
            Err(_) => return None,
        }
    }
    None
}

/// Decodes the replies of the first steps. There is at least one.
fn decode_replies(response: Bytes) -> Result<Vec<Value>, DecodeError> {
    let mut input = Decoder::new(response);
    let mut replies = vec![Value::encoded(input.bytes()?)];
    while input.remaining() > 0 {
        replies.push(Value::encoded(input.bytes()?));
    }
    Ok(replies)
}

/// Returns steps in the form in which they are sent, or `None` if one has its reply already. Each script's text is
/// sent once.
fn sent(steps: &[JobStep], with_texts: bool) -> Option<Vec<SentStep>> {
    let mut texts_sent = BTreeSet::new();
    let mut sent = Vec::with_capacity(steps.len());
    for step in steps {
        sent.push(match &step.work {
            StepWork::Ready(_) => return None,
            StepWork::Data(command, arguments) => {
                SentStep::Command(Bytes::from_static(command.spec.name.as_bytes()), arguments.clone())
            }
            StepWork::Script(call) => SentStep::Script(SentScript {
                is_read_only: call.is_read_only,
                sha: call.script.sha.clone(),
                text: (with_texts && texts_sent.insert(&call.script.sha)).then(|| call.script.text.clone()),
                keys: call.keys.clone(),
                arguments: call.arguments.clone(),
            }),
        });
    }
    Some(sent)
}

/// Runs scripts that another node sent. Returns the answers for that node.
pub(crate) async fn serve(shared: Arc<RespShared>, message: Bytes) -> Bytes {
    let unknown = || Bytes::from_static(&[UNKNOWN]);
    let (Some(node), Ok(sent)) = (shared.node(), SentScripts::decode(message)) else { return unknown() };
    let Some(caller) = caller(node, sent.grant.as_deref()) else { return unknown() };
    let context = Context {
        namespace: sent.namespace,
        databases: NUMBERED_NAMESPACES,
        value_bytes_max: shared.config.value_max,
        wall_ms: clock::wall_ms(),
        chance: 0,
    };
    let mut steps = Vec::with_capacity(sent.steps.len());
    for step in sent.steps {
        let work = match step {
            SentStep::Command(name, arguments) => match command_table::find(&name).map(|known| known.what) {
                Some(What::Data(command)) if command.spec.takes(1 + arguments.len()) => {
                    StepWork::Data(command, arguments)
                }
                _ => return unknown(),
            },
            SentStep::Script(call) => match call.script(&shared) {
                Ok(script) => {
                    let SentScript { keys, arguments, is_read_only, .. } = call;
                    StepWork::Script(ScriptCall { script, keys, arguments, is_read_only })
                }
                Err(refused) if refused == no_script() => return unknown(),
                Err(refused) => StepWork::Ready(refused),
            },
        };
        steps.push(JobStep { context, work });
    }
    let deadline = Instant::now() + Duration::from_millis(sent.timeout_ms);
    let actor = Actor { caller: Ok(caller), slot: None };
    let job = ScriptJob { actor, steps, watched: Vec::new(), is_transaction: false, deadline };
    let mut out = vec![ANSWERED];
    // The sender stops waiting at the deadline, so nothing is retried after it.
    for answer in shared.scripts.run_each(node, job, Some(deadline)).await {
        let mut encoded = BytesMut::new();
        encode::put(&mut encoded, &answer, sent.protocol);
        put_bytes(&mut out, &encoded);
    }
    out.into()
}

/// Returns the client that another node names, or `None` if this node does not accept its token.
fn caller(node: &Node, grant: Option<&str>) -> Option<Caller> {
    let gate = node.gate();
    let Some(id) = grant else { return (!gate.is_on()).then_some(Caller::Trusted) };
    let grant = gate.granted(id)?;
    gate.recheck(&grant, acl::now(clock::wall_ms())).ok()?;
    Some(Caller::Granted(grant))
}

impl SentScript {
    fn script(&self, shared: &RespShared) -> Result<Arc<Script>, Value> {
        if let Some(known) = shared.scripts.known(&self.sha) {
            return Ok(known);
        }
        let script = Arc::new(Script::parse(self.text.as_ref().ok_or_else(no_script)?)?);
        shared.scripts.remember(&script);
        Ok(script)
    }
}

impl SentScripts {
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
                SentStep::Script(script) => {
                    out.extend([SCRIPT_STEP, u8::from(script.is_read_only)]);
                    put_bytes(&mut out, script.sha.as_bytes());
                    put_option(&mut out, script.text.as_ref(), |out, text| put_bytes(out, text));
                    put_arguments(&mut out, &script.keys);
                    put_arguments(&mut out, &script.arguments);
                }
                SentStep::Command(name, arguments) => {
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
            String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError::Invalid("text of a sent script"))
        };
        let words = |input: &mut Decoder| {
            let count = input.count()?;
            (0..count).map(|_| input.bytes()).collect::<Result<Vec<_>, _>>()
        };
        let step = |input: &mut Decoder| match input.u8()? {
            SCRIPT_STEP => Ok(SentStep::Script(SentScript {
                is_read_only: input.bool()?,
                sha: text(input.bytes()?)?,
                text: input.option(Decoder::bytes)?,
                keys: words(input)?,
                arguments: words(input)?,
            })),
            COMMAND_STEP => Ok(SentStep::Command(input.bytes()?, words(input)?)),
            other => Err(DecodeError::Unknown { what: "script step", value: other.into() }),
        };
        let sent = Self {
            grant: input.option(Decoder::bytes)?.map(text).transpose()?,
            namespace: input.varint()?.try_into().map_err(|_| DecodeError::Invalid("namespace"))?,
            protocol: if input.u8()? == 3 { RespVersion::Resp3 } else { RespVersion::Resp2 },
            timeout_ms: input.u64()?,
            steps: (0..input.count()?).map(|_| step(&mut input)).collect::<Result<_, _>>()?,
        };
        input.finish()?;
        Ok(sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_arrives_as_it_was_sent() {
        let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
        for (grant, text) in [(None, None), (Some("root".to_owned()), Some(bytes("return 1")))] {
            let script = SentScript {
                is_read_only: true,
                sha: "ab".to_owned(),
                text,
                keys: vec![bytes("k"), bytes("")],
                arguments: vec![bytes("a")],
            };
            let command = SentStep::Command(bytes("sort"), vec![bytes("k")]);
            let (protocol, steps) = (RespVersion::Resp3, vec![SentStep::Script(script), command]);
            let sent = SentScripts { grant, namespace: 7, protocol, timeout_ms: 5_000, steps };
            assert_eq!(SentScripts::decode(sent.encode()).unwrap(), sent);
            let cut = sent.encode();
            assert!((0..cut.len()).all(|len| SentScripts::decode(cut.slice(..len)).is_err()));
        }
    }
}
