//! `EVAL`, `EVALSHA`, `FCALL`, their `_RO` forms, and `SCRIPT`.
//!
//! This file resolves each call to its script, and submits the calls to the script scheduler as a *job*, in
//! which each call is a *step*. Transactions with scripts, and commands that consist of other commands,
//! become jobs too.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::try_join;
use quorate_api::functions::Libraries;
use quorate_auth::{Caller, Denied};
use quorate_commands::plan::Context;
use quorate_commands::planners::args::is_keyword;
use quorate_commands::planners::spec::DataCommand;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_lua as lua;
use quorate_lua::{Script, ScriptCall};
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::{Key, NamespaceId};
use tokio::time::{Instant, timeout_at};

use super::forward;
use super::functions::{LibraryView, ResolvedFunction};
use super::overlay::{Actor, Origin};
use super::scheduler::{JobStep, ScriptJob, StepWork, timed_out};
use super::thread_pool::Owner;
use crate::audit::{RequestAudit, ScriptAudit};
use crate::command_table::CommandKind;
use crate::commit_order::Message;
use crate::server::{Call, EvalVariant, ScriptSource, ServerCommand, help, subcommand_error};
use crate::session::{ListenerKind, Watched};
use crate::{acl, audit, command_table};

const HELP: &[&str] = &[
    "EXISTS <sha1> [<sha1> ...]",
    "    Check whether scripts are in the script cache.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove all scripts from the script cache.",
    "KILL",
    "    Has no effect: scripts are stopped automatically at the time limit.",
    "LOAD <script>",
    "    Load a script for EVALSHA on all nodes.",
];

/// Executes a batch of `EVAL script numkeys [key ...] [argument ...]` calls and variants, usually in one
/// commit. Returns the replies of a prefix of the calls, at least one. The remaining calls were not executed.
pub(crate) async fn eval_batch(call: &mut Call<'_>, requests: &[(EvalVariant, &[Bytes])]) -> Vec<Value> {
    let Some(copy) = read_only_libraries(call, requests) else {
        return eval_with(call, LibraryView::default(), requests).await;
    };
    // Read-only functions need not wait until a linearizable read has confirmed this node's copy of the
    // libraries. They run meanwhile, and run again if the copy proves to be outdated.
    let functions = call.node.functions();
    let confirm = async {
        match functions.read().await {
            Ok(current) if Arc::ptr_eq(&current, &copy) => Ok(()),
            other => Err(LibraryView::of(other.map_err(Value::from))),
        }
    };
    let execute = eval_with(call, LibraryView::of(Ok(copy.clone())), requests).map(Ok);
    match Box::pin(try_join(confirm, execute)).await {
        Ok(((), replies)) => replies,
        Err(current) => eval_with(call, current, requests).await,
    }
}

/// Returns this node's unconfirmed copy of the libraries if, according to it, all calls are of read-only
/// functions.
fn read_only_libraries(call: &Call<'_>, requests: &[(EvalVariant, &[Bytes])]) -> Option<Arc<Libraries>> {
    if !requests.iter().all(|(variant, _)| matches!(variant.source, ScriptSource::Function)) {
        return None;
    }
    let copy = call.node.functions().unconfirmed();
    for (_, arguments) in requests {
        let (_, function) = copy.function(call.context.namespace, arguments.first()?)?;
        if !lua::only_reads(function) {
            return None;
        }
    }
    Some(copy)
}

async fn eval_with(
    call: &mut Call<'_>,
    mut libraries: LibraryView,
    requests: &[(EvalVariant, &[Bytes])],
) -> Vec<Value> {
    // One element for each request: its error, or `None` if it takes the next reply of `scripts`.
    let mut rejections = Vec::with_capacity(requests.len());
    let mut scripts = Vec::with_capacity(requests.len());
    for &(variant, arguments) in requests {
        match script_call(call, &mut libraries, call.context.namespace, variant, arguments).await {
            Ok(script) => {
                scripts.push(StepWork::Script(script));
                rejections.push(None);
            }
            Err(error) => rejections.push(Some(error)),
        }
    }
    let mut replies = run(call, scripts).await.into_iter();
    rejections.into_iter().map_while(|error| error.or_else(|| replies.next())).collect()
}

/// Executes scripts or commands in order. Returns the replies of a prefix of them, at least one. The rest
/// were not executed.
async fn run(call: &mut Call<'_>, work: Vec<StepWork>) -> Vec<Value> {
    if work.is_empty() {
        return Vec::new();
    }
    let context = call.context;
    let caller = acl::caller(call.node.authenticator(), call.session, call.context.wall_ms);
    let mut steps = Vec::with_capacity(work.len());
    for work in work {
        let is_script = matches!(work, StepWork::Script(_));
        let audit = is_script.then(|| ScriptAudit::new(audit::source(call.node, call.session)));
        steps.push(JobStep { audit, ..JobStep::new(context, work) });
    }
    let job = job(call, caller, steps);

    // Let the leader of the first key run the job, if possible. A client of the cluster port has already
    // been redirected there.
    if call.session.listener_kind == ListenerKind::Standalone
        && let Some(replies) = forward::run(call.node, &job, &context, call.session.protocol).await
    {
        return replies;
    }

    let job = Arc::new(job);
    let replies = call.shared.scripts.run_each(call.node, job.clone()).await;
    for (index, step) in job.steps.iter().enumerate() {
        match (&step.audit, replies.get(index)) {
            (Some(audit), Some(reply)) => audit.finish(reply),
            // The caller submits a script without a reply again.
            (Some(audit), None) => audit.reset(),
            (None, _) => {}
        }
    }
    replies
}

/// Executes a command that consists of other commands, in the same way as a script.
pub(crate) async fn execute_steps(call: &mut Call<'_>, command: &'static DataCommand) -> Value {
    let work = vec![StepWork::Data(command, call.arguments.to_vec())];
    run(call, work).await.pop().unwrap_or(Value::Null)
}

/// Executes calls of one command, given by their arguments, usually in one commit. Returns the replies of a
/// prefix of them, at least one.
pub(crate) async fn execute_series(
    call: &mut Call<'_>,
    command: &'static DataCommand,
    calls: Vec<Vec<Bytes>>,
) -> Vec<Value> {
    run(call, calls.into_iter().map(|arguments| StepWork::Data(command, arguments)).collect()).await
}

/// Executes a transaction that contains scripts. Returns one reply per command, or a single reply for the
/// whole transaction. Connection and server commands get a placeholder.
pub(crate) async fn transaction(
    call: &mut Call<'_>,
    queued: &[(Context, &Frame)],
    watched: Watched,
    mut audit: Option<&mut RequestAudit>,
) -> Result<Vec<Value>, Value> {
    let deadline = Instant::now() + call.node.request_timeout();
    let mut steps = Vec::with_capacity(queued.len());
    let mut libraries = LibraryView::default();

    for &(context, frame) in queued {
        let work = match command_table::find(&frame[0]).map(|known| known.kind) {
            Some(CommandKind::Server(ServerCommand::Eval(variant))) => {
                let script = script_call(call, &mut libraries, context.namespace, variant, &frame[1..]);
                let script = timeout_at(deadline, script).await;
                script.map_err(|_| timed_out())?.map_or_else(StepWork::Ready, StepWork::Script)
            }
            // `SCRIPT LOAD` itself runs after the commit, but a later `EVALSHA` must already find the script.
            Some(CommandKind::Server(ServerCommand::Script)) => {
                if let [_, subcommand, text] = &frame[..]
                    && is_keyword(subcommand, "load")
                {
                    let _ = script_from_text(call, text);
                }
                StepWork::Ready(Value::OK)
            }
            Some(CommandKind::Server(ServerCommand::Function)) => {
                let previewed = libraries.preview(call, context.namespace, &frame[1..]);
                timeout_at(deadline, previewed).await.map_err(|_| timed_out())?;
                StepWork::Ready(Value::OK)
            }
            Some(CommandKind::Data(command)) => StepWork::Data(command, frame[1..].to_vec()),
            // `Ready` is a step whose reply is already known. Here it is the placeholder.
            _ => Message::from_frame(frame).map_or(StepWork::Ready(Value::OK), StepWork::Publish),
        };

        let is_script = matches!(work, StepWork::Script(_));
        let audit = audit.as_mut().filter(|_| is_script).map(|audit| audit.add_script(steps.len()));
        steps.push(JobStep { audit, ..JobStep::new(context, work) });
    }

    let caller = acl::caller(call.node.authenticator(), call.session, call.context.wall_ms);
    let job = ScriptJob { watched, is_transaction: true, deadline, ..job(call, caller, steps) };
    call.shared.scripts.run(call.node, Arc::new(job)).await
}

fn job(call: &Call<'_>, caller: Result<Caller, Denied>, steps: Vec<JobStep>) -> ScriptJob {
    let first_key = steps.iter().find_map(|step| step.keys.first());

    // On the cluster port, the job may use only keys in the slot of its first key.
    let slot = first_key.filter(|_| call.session.listener_kind == ListenerKind::Cluster).map(Key::slot);
    ScriptJob::new(Actor { caller, slot, origin: Origin::of(call) }, steps, call.session.request(call.node))
}

async fn script_call(
    call: &Call<'_>,
    libraries: &mut LibraryView,
    namespace: NamespaceId,
    variant: EvalVariant,
    arguments: &[Bytes],
) -> Result<ScriptCall, Value> {
    let [script, count, rest @ ..] = arguments else { return Err(Value::err("syntax error")) };

    let not_a_number = match variant.source {
        ScriptSource::Function => "Bad number of keys provided",
        ScriptSource::Text | ScriptSource::Sha => "value is not an integer or out of range",
    };
    let split = parse_integer(count).ok_or_else(|| Value::err(not_a_number)).and_then(|count| {
        let count = usize::try_from(count).map_err(|_| Value::err("Number of keys can't be negative"))?;
        rest.split_at_checked(count)
            .ok_or_else(|| Value::err("Number of keys can't be greater than number of args"))
    });

    // Redis reports a missing function before a bad number of keys, but a missing script after it.
    if split.is_err() && matches!(variant.source, ScriptSource::Function) {
        libraries.resolve(call, namespace, script).await?;
    }
    let (keys, arguments) = split?;

    let mut is_read_only = variant.is_read_only;
    let (script, function) = match variant.source {
        ScriptSource::Text => (script_from_text(call, script)?, None),
        ScriptSource::Sha => (script_by_sha(call, script).await?, None),
        ScriptSource::Function => {
            let ResolvedFunction { library, function, only_reads } =
                libraries.resolve(call, namespace, script).await?;
            if is_read_only && !only_reads {
                return Err(Value::err("Can not execute a script with write flag using *_ro command."));
            }
            is_read_only = only_reads;
            (library, Some(function))
        }
    };

    is_read_only |= script.is_read_only;
    Ok(ScriptCall { script, keys: keys.to_vec(), arguments: arguments.to_vec(), is_read_only, function })
}

/// Returns the script with this text, and caches it for `EVALSHA`.
fn script_from_text(call: &Call<'_>, text: &[u8]) -> Result<Arc<Script>, Value> {
    if let Some(known) = call.shared.scripts.cached_text(text) {
        return Ok(known);
    }
    let script = Arc::new(Script::parse(text)?);
    call.shared.scripts.add_to_cache(&script);
    Ok(script)
}

/// Returns the script with this SHA-1, even if it was loaded through another node.
async fn script_by_sha(call: &Call<'_>, sha: &[u8]) -> Result<Arc<Script>, Value> {
    let sha = parse_sha(sha).ok_or_else(no_script)?;
    if let Some(known) = call.shared.scripts.cached(&sha) {
        return Ok(known);
    }
    let text = call.node.scripts().get(&sha).await?;
    let script = Arc::new(Script::parse(&text.ok_or_else(no_script)?)?);
    call.shared.scripts.add_to_cache(&script);
    Ok(script)
}

pub(super) fn no_script() -> Value {
    Value::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned())
}

pub(super) fn not_busy() -> Value {
    Value::Error("NOTBUSY No scripts in execution right now.".to_owned())
}

fn parse_sha(arg: &[u8]) -> Option<String> {
    let is_sha = arg.len() == 40 && arg.iter().all(u8::is_ascii_hexdigit);
    is_sha.then(|| String::from_utf8_lossy(arg).to_ascii_lowercase())
}

pub(crate) async fn script(call: &Call<'_>) -> Value {
    let reply = match call.arguments {
        [arg, text] if is_keyword(arg, "load") => load(call, text).await,
        [arg, shas @ ..] if is_keyword(arg, "exists") && !shas.is_empty() => exist(call, shas).await,
        [arg] if is_keyword(arg, "flush") => flush(call).await,
        [arg, mode]
            if is_keyword(arg, "flush") && (is_keyword(mode, "async") || is_keyword(mode, "sync")) =>
        {
            flush(call).await
        }
        [arg, ..] if is_keyword(arg, "flush") => {
            Err(Value::err("SCRIPT FLUSH only support SYNC|ASYNC option"))
        }
        [arg] if is_keyword(arg, "kill") => Err(not_busy()),
        [arg] if is_keyword(arg, "help") => Ok(help("SCRIPT", HELP)),
        [arg, ..] => Err(subcommand_error("SCRIPT", arg)),
        [] => Err(Value::err("syntax error")),
    };
    reply.unwrap_or_else(|error| error)
}

async fn load(call: &Call<'_>, text: &Bytes) -> Result<Value, Value> {
    let script = Arc::new(Script::parse(text)?);
    let checked = script.clone();
    let deadline = Instant::now() + call.node.request_timeout();
    call.shared
        .scripts
        .on_worker(call.node, Owner::of(call.session), deadline, move || lua::check(&checked))
        .await?;
    call.node
        .scripts()
        .load(&call.session.requesters, &script.sha, Bytes::copy_from_slice(text), &call.session.share())
        .await?;
    call.shared.scripts.add_to_cache(&script);
    Ok(Value::Bulk(script.sha.clone().into()))
}

async fn exist(call: &Call<'_>, shas: &[Bytes]) -> Result<Value, Value> {
    let mut flags = Vec::with_capacity(shas.len());
    for sha in shas {
        let is_loaded = match parse_sha(sha) {
            None => false,
            Some(sha) if call.shared.scripts.cached(&sha).is_some() => true,
            Some(sha) => call.node.scripts().get(&sha).await?.is_some(),
        };
        flags.push(Value::flag(is_loaded));
    }
    Ok(Value::Array(flags))
}

async fn flush(call: &Call<'_>) -> Result<Value, Value> {
    call.node.scripts().flush(&call.session.requesters).await?;
    call.shared.scripts.clear_cache();
    Ok(Value::OK)
}
