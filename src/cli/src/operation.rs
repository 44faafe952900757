//! `quorate operation`: what is under way in the cluster. Other commands start a long operation here, and wait until it ends.

use std::time::Duration;

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::sleep;

use crate::client::{CliAnswer, CliRequest};
use crate::error::{About, Exit, Failure};
use crate::output::Format;
use crate::session::ApiSession;
use crate::table::{Table, maybe};
use quorate_util::clock::wall_ms;
use quorate_util::outcome::Outcome;
use quorate_common::api_types::{Operation, OperationState};

const OPERATIONS: &str = "/v1/operations";
/// The longest time that one request waits at the server.
const SERVER_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long an operation that tells its progress may take before that is shown.
const PROGRESS_AFTER: Duration = Duration::from_secs(1);
/// How much longer than the server the client waits, so that the server answers first.
const GRACE: Duration = Duration::from_secs(2);
/// The pause between two queries about an operation that outlasted its first request.
const POLL: Duration = Duration::from_millis(100);

/// A request that starts an operation.
#[derive(Debug)]
pub(crate) struct OperationStart {
    method: Method,
    /// It has no query.
    path: String,
    body: Option<serde_json::Value>,
    about: About,
}

impl OperationStart {
    pub(crate) fn post(path: impl Into<String>, body: serde_json::Value, about: About) -> Self {
        Self { method: Method::POST, path: path.into(), body: Some(body), about }
    }

    pub(crate) fn delete(path: String, about: About) -> Self {
        Self { method: Method::DELETE, path, body: None, about }
    }
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum OperationCommand {
    /// List the latest ones
    List,
    /// Stop one that moves slots. All slots then stay where they are, until `quorate rebalance`
    Cancel {
        /// Its id
        id: String,
    },
}

/// Runs a `quorate operation` command.
pub(crate) async fn command(mut session: ApiSession, command: OperationCommand) -> Result<(), Failure> {
    let request = match &command {
        OperationCommand::List => CliRequest::new(Method::GET, OPERATIONS, About::Cluster),
        OperationCommand::Cancel { id } => {
            let path = format!("{OPERATIONS}/{}", utf8_percent_encode(id, NON_ALPHANUMERIC));
            CliRequest::new(Method::DELETE, path, About::Cluster)
        }
    };
    let answer = session.client.call(request).await?;
    let text = match command {
        _ if session.output.format == Format::Json => return Ok(session.output.json(&answer.body)?),
        OperationCommand::List => listed(&answer.rows("operations")?, wall_ms()),
        OperationCommand::Cancel { id } => format!("operation {id} is cancelled"),
    };
    Ok(session.output.line(&text)?)
}

fn listed(operations: &[Operation], now_ms: u64) -> String {
    let mut table = Table::new(&["ID", "KIND", "GROUP", "NODE", "BY", "STATE", "BEGAN", "DETAIL", "REASON"]);
    for known in operations {
        let began = format!("{} s ago", now_ms.saturating_sub(known.started_ms) / 1000);
        let state = match known.state {
            OperationState::Running => "running",
            OperationState::Done => "done",
            OperationState::Failed => "failed",
        };
        let (kind, detail) = (known.kind.clone(), known.detail.clone());
        let (group, node, by) = (maybe(known.group.map(u64::from)), maybe(known.node), maybe(known.by));
        let reason = known.reason.clone().unwrap_or_else(|| "asked for".to_owned());
        table.row(vec![known.id.clone(), kind, group, node, by, state.to_owned(), began, detail, reason]);
    }
    table.render()
}

/// Sends a request that changes members, and prints how the operation ended. The server waits for that: it may be the node that
/// leaves, which could not be asked again.
pub(crate) async fn run(session: &mut ApiSession, start: OperationStart) -> Result<(), Failure> {
    follow(session, start, SERVER_WAIT_MAX).await
}

/// Sends a request that moves slots, shows its progress, and prints how the operation ended.
pub(crate) async fn run_with_progress(
    session: &mut ApiSession,
    start: OperationStart,
) -> Result<(), Failure> {
    follow(session, start, PROGRESS_AFTER).await
}

async fn follow(
    session: &mut ApiSession,
    start: OperationStart,
    server_wait: Duration,
) -> Result<(), Failure> {
    let OperationStart { method, path, body, about } = start;
    let mut wait = session.change_wait();
    let path = format!("{path}?wait={}ms", session.change_timeout.min(server_wait).as_millis());
    let timeout = session.change_timeout.min(SERVER_WAIT_MAX) + GRACE;
    let mut request = CliRequest::new(method, path, about.clone()).timeout(timeout);
    if let Some(body) = body {
        request = request.json(&body);
    }
    let mut answer = session.client.call(request).await?;
    let mut operation: Operation = answer.read()?;
    while operation.state == OperationState::Running && wait.goes_on(&operation.detail) {
        sleep(POLL).await;
        answer = look(session, &operation.id, &about).await?;
        operation = answer.read()?;
    }
    if session.output.format == Format::Json {
        session.output.json(&answer.body)?;
    }
    finish(session, &operation)
}

async fn look(session: &ApiSession, id: &str, about: &About) -> Result<CliAnswer, Failure> {
    let request = CliRequest::new(Method::GET, format!("{OPERATIONS}/{id}"), about.clone());
    session.client.call(request).await.map_err(|failure| Failure {
        exit: Exit::Unknown,
        outcome: Some(Outcome::Unknown),
        detail: format!("operation {id} was started; {}", failure.detail),
        ..failure
    })
}

fn finish(session: &mut ApiSession, operation: &Operation) -> Result<(), Failure> {
    let Operation { id, kind, detail, .. } = operation;
    match operation.state {
        OperationState::Done if session.output.format == Format::Json => Ok(()),
        OperationState::Done => Ok(session.output.line(&format!("{kind}: {detail}"))?),
        OperationState::Failed => {
            Err(Failure::new(Exit::Error, format!("{kind} failed"), detail).ask("status"))
        }
        OperationState::Running => {
            let detail = format!("operation {id} goes on: {detail}");
            let failure = Failure::new(Exit::Unknown, format!("{kind} has not ended in time"), detail);
            Err(failure.outcome(Outcome::Unknown).ask("operation list"))
        }
    }
}
