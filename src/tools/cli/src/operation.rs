//! `quorate operation`: lists and cancels long-running operations, such as slot migrations and membership
//! changes. Other commands use this module to start an operation and wait for it. Unless the user has set a
//! timeout, such a wait lasts for as long as the operation makes progress.

use std::time::Duration;

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_api::types::{ClusterView, Operation, OperationKind, OperationState};
use quorate_cli_io::api_client::{CliRequest, CliResponse};
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, Subject};
use quorate_cli_io::output::Format;
use quorate_cli_io::progress::{Progress, Unit};
use quorate_cli_io::text_format::{Table, format_optional};
use quorate_cli_io::tolerant::Received;
use quorate_client::Outcome;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock::wall_ms;
use tokio::time::sleep;

const OPERATIONS: &str = "/v1/operations";
/// The longest that the server waits for the result of the request that starts an operation.
const SERVER_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long the server waits for the result before the client starts to poll for progress.
const PROGRESS_AFTER: Duration = Duration::from_millis(400);
/// How much longer than the server the client waits, so that the server times out first.
const GRACE: Duration = Duration::from_secs(2);
/// The pause between two queries about an operation that outlasted its first request.
const POLL: Duration = Duration::from_millis(100);

/// A request that starts an operation.
#[derive(Debug)]
pub(crate) struct OperationStart {
    method: Method,
    /// The path, without a query string.
    path: String,
    body: Option<serde_json::Value>,
    about: Subject,
}

impl OperationStart {
    pub(crate) fn post(path: impl Into<String>, body: serde_json::Value, about: Subject) -> Self {
        Self { method: Method::POST, path: path.into(), body: Some(body), about }
    }

    pub(crate) fn delete(path: String, about: Subject) -> Self {
        Self { method: Method::DELETE, path, body: None, about }
    }
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum OperationCommand {
    /// List the most recent operations
    List,
    /// Cancel a slot migration. No slots are then migrated until `quorate rebalance` is run
    Cancel {
        /// Operation id
        id: String,
    },
}

pub(crate) async fn command(mut session: ApiSession, command: OperationCommand) -> Result<(), Failure> {
    let request = match &command {
        OperationCommand::List => CliRequest::get(OPERATIONS),
        OperationCommand::Cancel { id } => {
            let path = format!("{OPERATIONS}/{}", utf8_percent_encode(id, NON_ALPHANUMERIC));
            CliRequest::new(Method::DELETE, path, Subject::Cluster)
        }
    };
    let response = session.client.call(request).await?;
    session.output.response(&response, || match command {
        OperationCommand::List => Ok(listed(&response.rows("operations")?, wall_ms())),
        OperationCommand::Cancel { id } => Ok(format!("operation {id} is cancelled")),
    })
}

fn listed(operations: &[Received<Operation>], now_ms: UnixTime) -> String {
    let mut table =
        Table::new(&["ID", "KIND", "GROUP", "NODE", "BY", "STATE", "STARTED", "DETAIL", "REASON"]);
    for received in operations {
        let operation = &received.view;
        let started = format!("{} s ago", now_ms.ms_since(operation.started_ms) / 1000);
        let reason = operation.reason.clone().unwrap_or_else(|| "requested".to_owned());
        table.row(vec![
            operation.id.clone(),
            received.name_at("/kind").to_owned(),
            format_optional(operation.group.map(u64::from)),
            format_optional(operation.node),
            format_optional(operation.by),
            received.name_at("/state").to_owned(),
            started,
            operation.detail.clone(),
            reason,
        ]);
    }
    table.render()
}

/// Starts an operation and lets the server wait for its result, because the serving node may be the one that
/// leaves the cluster, and then cannot be polled.
pub(crate) async fn run(session: &mut ApiSession, start: OperationStart) -> Result<(), Failure> {
    let operation = follow(session, start, "waiting", SERVER_WAIT_MAX).await?;
    report(session, &operation)
}

/// Starts an operation that moves data, and shows its progress.
pub(crate) async fn run_with_progress(
    session: &mut ApiSession,
    start: OperationStart,
) -> Result<(), Failure> {
    let operation = follow(session, start, "migrating", PROGRESS_AFTER).await?;
    report(session, &operation)
}

/// Starts an operation, shows its progress as `phase`, and prints nothing if it succeeds.
pub(crate) async fn run_quietly(
    session: &mut ApiSession,
    start: OperationStart,
    phase: &'static str,
) -> Result<(), Failure> {
    check(&follow(session, start, phase, PROGRESS_AFTER).await?.view)
}

/// Returns a text that changes for as long as an operation makes progress. The wait for the operation times
/// out when this text stops changing.
///
/// A transfer, which copies a group's data to a replica, may show no progress for a while, as when the
/// replica loads a large snapshot. The server knows how long that may take, and ends an operation that
/// takes longer. For a transfer or a consistency check, it is therefore enough that the server keeps
/// updating the operation's timestamp.
fn heartbeat(operation: &Operation) -> String {
    let is_supervised = operation.transfer.is_some() || operation.kind == OperationKind::Verify;
    format!("{} {}", operation.detail, if is_supervised { operation.updated_ms } else { UnixTime::ZERO })
}

/// Returns the description and the [`heartbeat`] of the transfers that are running, or empty texts.
pub(crate) async fn running_transfers(session: &ApiSession) -> (String, String) {
    // Ignore a failed request: it only looks like a moment without progress, and the next poll catches up.
    let listed = session.client.call(CliRequest::get(OPERATIONS)).await;
    let mut operations: Vec<Operation> =
        listed.and_then(|response| response.rows("operations")).unwrap_or_default();
    operations.retain(|operation| operation.state == OperationState::Running && operation.transfer.is_some());
    if operations.is_empty() {
        // After a failover, the new leader continues a transfer to a learner although the operation that
        // started it has failed. Only the cluster's status lists such a transfer.
        let cluster = session.client.call(CliRequest::get("/v1/cluster")).await;
        let transfers =
            cluster.and_then(|response| response.read::<ClusterView>()).map(|view| view.transfers);
        let details: Vec<String> = transfers.iter().flatten().map(|own| own.transfer.to_string()).collect();
        let done = transfers.iter().flatten().map(|own| format!("{} ", own.transfer.done_bytes));
        return (details.join("; "), done.collect());
    }
    let details: Vec<&str> = operations.iter().map(|operation| operation.detail.as_str()).collect();
    (details.join("; "), operations.iter().map(heartbeat).collect())
}

/// Returns the operation once it has ended, or has stopped making progress.
async fn follow(
    session: &mut ApiSession,
    start: OperationStart,
    phase: &'static str,
    server_wait: Duration,
) -> Result<Received<Operation>, Failure> {
    let OperationStart { method, path, body, about } = start;
    let mut wait = session.change_wait();
    let path = format!("{path}?wait={}ms", session.change_timeout.min(server_wait).as_millis());
    let timeout = session.change_timeout.min(SERVER_WAIT_MAX) + GRACE;
    let mut request = CliRequest::new(method, path, about.clone()).timeout(timeout);
    if let Some(body) = body {
        request = request.json(&body);
    }

    let mut received: Received<Operation> = session.client.call(request).await?.read()?;
    let progress = Progress::start(session.output.format, phase, Unit::Slots);
    while received.view.state == OperationState::Running {
        let operation = &received.view;

        // An operation may wait for another operation, such as the addition of a replica to a new group.
        // The progress of all running transfers therefore counts too.
        let (transfers, heartbeats) = if operation.kind == OperationKind::Verify {
            Default::default()
        } else {
            running_transfers(session).await
        };
        if !wait.keep_waiting(&(heartbeat(operation) + &heartbeats)) {
            break;
        }

        progress.counter.set_done(operation.slots_moved.unwrap_or(0).into());
        progress.counter.set_total(operation.slots_total.unwrap_or(0).into());
        progress.counter.set_detail(&match operation.transfer {
            Some(transfer) => transfer.to_string(),
            None if transfers.is_empty() => operation.detail.clone(),
            None => transfers,
        });

        sleep(POLL).await;
        received = poll_operation(session, &operation.id, &about).await?.read()?;
    }

    Ok(received)
}

async fn poll_operation(session: &ApiSession, id: &str, about: &Subject) -> Result<CliResponse, Failure> {
    let request = CliRequest::new(Method::GET, format!("{OPERATIONS}/{id}"), about.clone());
    session.client.call(request).await.map_err(|failure| Failure {
        exit: Exit::Unknown,
        outcome: Some(Outcome::Unknown),
        detail: format!("operation {id} was started; {}", failure.detail),
        ..failure
    })
}

fn report(session: &mut ApiSession, received: &Received<Operation>) -> Result<(), Failure> {
    let operation = &received.view;
    if session.output.format == Format::Json || operation.state == OperationState::Done {
        session.output.result(&format!("{}: {}", operation.kind, operation.detail), &received.json)?;
    }
    check(operation)
}

fn check(operation: &Operation) -> Result<(), Failure> {
    let Operation { id, kind, detail, .. } = operation;
    match operation.state {
        OperationState::Done => Ok(()),
        OperationState::Failed => {
            Err(Failure::error(format!("{kind} failed"), detail).suggest_command("status"))
        }
        OperationState::Running => {
            let detail = format!("operation {id} is still running: {detail}");
            let failure = Failure::new(Exit::Unknown, format!("{kind} timed out"), detail);
            Err(failure.outcome(Outcome::Unknown).suggest_command("operation list"))
        }
    }
}
