//! `EVAL`, `EVALSHA`, `EVAL_RO`, `EVALSHA_RO` and `SCRIPT`.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::scheduler::{JobStep, ScriptJob, StepWork, timed_out};
use super::overlay::Actor;
use super::{Script, ScriptCall, forward, sha1_hex};
use quorate_net::auth::{Caller, Denied};
use quorate_common::limits::REQUEST_TIMEOUT_DEFAULT;
use quorate_redis::commands::args::{is, parse_integer};
use quorate_redis::commands::spec::DataCommand;
use quorate_redis::protocol::parse::Frame;
use quorate_redis::plan::Context;
use crate::server::{Call, Server, help, no_subcommand, wrong_number};
use crate::session::{Face, Watched};
use crate::command_table;
use crate::command_table::What;
use quorate_redis::protocol::Value;
use quorate_redis::errors;
use crate::acl;

const HELP: &[&str] = &[
    "EXISTS <sha1> [<sha1> ...]",
    "    Whether scripts are known.",
    "FLUSH [ASYNC|SYNC]",
    "    Forget all scripts.",
    "KILL",
    "    Refused: scripts that take too long end by themselves.",
    "LOAD <script>",
    "    Keep a script for EVALSHA, at all nodes.",
];

/// Returns whether a command runs a script.
pub(crate) fn is_call(server: Server) -> bool {
    matches!(server, Server::Eval | Server::EvalRo | Server::Evalsha | Server::EvalshaRo)
}

/// `EVAL script numkeys [key ...] [argument ...]` and its relatives, with their arguments. They usually
/// share one commit. Returns the replies of the first calls, at least one. The other calls were not executed.
pub(crate) async fn several(call: &mut Call<'_>, sent: &[(Server, &[Bytes])]) -> Vec<Value> {
    let (mut refused, mut scripts) = (Vec::with_capacity(sent.len()), Vec::with_capacity(sent.len()));
    for &(server, arguments) in sent {
        match script_call(call, server, arguments).await {
            Ok(script) => {
                scripts.push(StepWork::Script(script));
                refused.push(None);
            }
            Err(why) => refused.push(Some(why)),
        }
    }
    let mut answers = run(call, scripts).await.into_iter();
    refused.into_iter().map_while(|refused| refused.or_else(|| answers.next())).collect()
}

/// Executes scripts or commands in order. Returns the replies of the first ones, at least one. The others were not
/// executed.
async fn run(call: &mut Call<'_>, work: Vec<StepWork>) -> Vec<Value> {
    if work.is_empty() {
        return Vec::new();
    }
    let (context, caller) = (call.context, acl::caller(call.node.gate(), call.session, &call.context));
    let steps: Vec<_> = work.into_iter().map(|work| JobStep { context, work }).collect();
    if call.session.face == Face::Plain {
        let protocol = call.session.protocol;
        if let Some(answers) = forward::run(call.node, &caller, &context, protocol, &steps).await {
            return answers;
        }
    }
    let job = job(call, caller, steps);
    call.shared.scripts.run_each(call.node, job, None).await
}

/// Executes a command that consists of other commands, in the same way as a script.
pub(crate) async fn steps(
    call: &mut Call<'_>,
    command: &'static DataCommand,
    frame: &Frame,
) -> Value {
    run(call, vec![StepWork::Data(command, frame[1..].to_vec())]).await.pop().unwrap_or(Value::Null)
}

/// Carries out a transaction that holds scripts. Returns the answer to each command, or the one that stands for all.
/// A command about connections or the server gets none here.
pub(crate) async fn transaction(
    call: &mut Call<'_>,
    queued: &[(Context, &Frame)],
    watched: Watched,
) -> Result<Vec<Value>, Value> {
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    let mut steps = Vec::with_capacity(queued.len());
    for &(context, frame) in queued {
        let work = match command_table::find(&frame[0]).map(|known| known.what) {
            Some(What::Server(server)) if is_call(server) => {
                timeout_at(deadline, understood(call, server, &frame[1..])).await.map_err(|_| timed_out())?
            }
            Some(What::Data(command)) => StepWork::Data(command, frame[1..].to_vec()),
            _ => StepWork::Ready(Value::OK),
        };
        steps.push(JobStep { context, work });
    }
    let caller = acl::caller(call.node.gate(), call.session, &call.context);
    let job = ScriptJob { watched, is_transaction: true, deadline, ..job(call, caller, steps) };
    call.shared.scripts.run(call.node, Arc::new(job)).await
}

fn job(call: &Call<'_>, caller: Result<Caller, Denied>, steps: Vec<JobStep>) -> ScriptJob {
    let slot = steps.iter().flat_map(JobStep::keys).map(|key| key.slot()).next();
    let slot = slot.filter(|_| call.session.face == Face::Cluster);
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    ScriptJob { actor: Actor { caller, slot }, steps, watched: Vec::new(), is_transaction: false, deadline }
}

/// Returns what a call of a script comes to.
async fn understood(call: &Call<'_>, server: Server, arguments: &[Bytes]) -> StepWork {
    match script_call(call, server, arguments).await {
        Ok(script) => StepWork::Script(script),
        Err(refused) => StepWork::Ready(refused),
    }
}

async fn script_call(call: &Call<'_>, server: Server, arguments: &[Bytes]) -> Result<ScriptCall, Value> {
    let [script, count, rest @ ..] = arguments else { return Err(Value::err("syntax error")) };
    let count = parse_integer(count).ok_or_else(|| Value::err("value is not an integer or out of range"))?;
    let count = usize::try_from(count).map_err(|_| Value::err("Number of keys can't be negative"))?;
    if count > rest.len() {
        return Err(Value::err("Number of keys can't be greater than number of args"));
    }
    let script = match server {
        Server::Eval | Server::EvalRo => sent(call, script)?,
        _ => named(call, script).await?,
    };
    let (keys, arguments) = (rest[..count].to_vec(), rest[count..].to_vec());
    let is_read_only = script.is_read_only || matches!(server, Server::EvalRo | Server::EvalshaRo);
    Ok(ScriptCall { script, keys, arguments, is_read_only })
}

/// Returns the script with this text, and remembers it for `EVALSHA`.
fn sent(call: &Call<'_>, text: &[u8]) -> Result<Arc<Script>, Value> {
    if let Some(known) = call.shared.scripts.known(&sha1_hex(text)) {
        return Ok(known);
    }
    let script = Arc::new(Script::parse(text)?);
    call.shared.scripts.remember(&script);
    Ok(script)
}

/// Returns the script with this SHA-1, also if another node was given it.
async fn named(call: &Call<'_>, sha: &[u8]) -> Result<Arc<Script>, Value> {
    let sha = sha_of(sha).ok_or_else(no_script)?;
    if let Some(known) = call.shared.scripts.known(&sha) {
        return Ok(known);
    }
    let text = call.node.script(&sha).await.map_err(|error| errors::answer(&error))?;
    let script = Arc::new(Script::parse(&text.ok_or_else(no_script)?)?);
    call.shared.scripts.remember(&script);
    Ok(script)
}

/// Returns the answer to `EVALSHA` if nobody knows the script.
pub(super) fn no_script() -> Value {
    Value::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned())
}

/// Returns a SHA-1 in lower case, if it is one.
fn sha_of(word: &[u8]) -> Option<String> {
    let is_sha = word.len() == 40 && word.iter().all(u8::is_ascii_hexdigit);
    is_sha.then(|| String::from_utf8_lossy(word).to_ascii_lowercase())
}

/// `SCRIPT EXISTS|FLUSH|KILL|LOAD|HELP`.
pub(crate) async fn script(call: &Call<'_>) -> Value {
    let answer = match call.arguments {
        [word, text] if is(word, "load") => load(call, text).await,
        [word, shas @ ..] if is(word, "exists") && !shas.is_empty() => exist(call, shas).await,
        [word] if is(word, "flush") => flush(call).await,
        [word, how] if is(word, "flush") && (is(how, "async") || is(how, "sync")) => flush(call).await,
        [word, ..] if is(word, "flush") => Err(Value::err("SCRIPT FLUSH only support SYNC|ASYNC option")),
        [word] if is(word, "kill") => {
            Err(Value::Error("NOTBUSY No scripts in execution right now.".to_owned()))
        }
        [word] if is(word, "help") => Ok(help("SCRIPT", HELP)),
        [word, ..] if ["exists", "help", "kill", "load"].iter().any(|name| is(word, name)) => {
            Err(wrong_number("script", word))
        }
        [word, ..] => Err(no_subcommand("SCRIPT", word)),
        [] => Err(Value::err("syntax error")),
    };
    answer.unwrap_or_else(|refused| refused)
}

async fn load(call: &Call<'_>, text: &Bytes) -> Result<Value, Value> {
    let script = Arc::new(Script::parse(text)?);
    call.shared.scripts.check(call.node, script.clone()).await?;
    let loaded = call.node.load_script(&script.sha, Bytes::copy_from_slice(text)).await;
    loaded.map_err(|error| errors::answer(&error))?;
    call.shared.scripts.remember(&script);
    Ok(Value::Bulk(script.sha.clone().into()))
}

async fn exist(call: &Call<'_>, shas: &[Bytes]) -> Result<Value, Value> {
    let mut known = Vec::with_capacity(shas.len());
    for sha in shas {
        let is_known = match sha_of(sha) {
            None => false,
            Some(sha) if call.shared.scripts.known(&sha).is_some() => true,
            Some(sha) => call.node.script(&sha).await.map_err(|error| errors::answer(&error))?.is_some(),
        };
        known.push(Value::flag(is_known));
    }
    Ok(Value::Array(known))
}

async fn flush(call: &Call<'_>) -> Result<Value, Value> {
    call.node.flush_scripts().await.map_err(|error| errors::answer(&error))?;
    call.shared.scripts.forget();
    Ok(Value::OK)
}
