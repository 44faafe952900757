//! One connection's loop: wait for operations, send them, and record the replies.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::bail;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::arrivals::Arrivals;
use super::generator::{Chooser, Operation};
use super::mix::Kind;
use super::recorder::Recorder;
use crate::driver::{Connection, Driver, Reply, Request, TimedReply};

/// The timeout for all replies of a batch.
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after an error, so that a server that is failing requests is not flooded.
const RECONNECT_PAUSE: Duration = Duration::from_millis(10);

/// The task that drives one connection.
pub(crate) struct Worker<D: Driver> {
    pub(crate) driver: D,
    /// The number of the connection, which selects its endpoint.
    pub(crate) index: u64,
    /// `None` after an error, until the next batch reconnects.
    pub(crate) connection: Option<D::Connection>,
    /// Chooses each operation's kind and key.
    pub(crate) chooser: Chooser,
    /// The maximum number of operations in one batch.
    pub(crate) pipeline: u64,
    /// Decides when operations start, and when the benchmark is over.
    pub(crate) arrivals: Arc<Arrivals>,
    /// The recorder that all connections of the thread share.
    pub(crate) recorder: Arc<Mutex<Recorder>>,
}

/// The operations in flight, as parallel vectors.
#[derive(Debug, Default)]
struct Batch {
    /// The scheduled start time of each operation.
    due: Vec<Instant>,
    operations: Vec<Operation>,
    /// Whether the result of each operation has been recorded.
    settled: Vec<bool>,
    /// The requests to send, and the operation that each belongs to.
    requests: Vec<Request>,
    operation_indexes: Vec<usize>,
    replies: Vec<TimedReply>,
    /// Whether the server replied to any request with an error.
    refused: bool,
}

impl Batch {
    /// Generates an operation for each scheduled time.
    fn generate(&mut self, chooser: &mut Chooser) {
        self.operations.clear();
        self.operations.extend(self.due.iter().map(|_| chooser.next()));
        self.settled.clear();
        self.settled.resize(self.due.len(), false);
        self.requests.clear();
        self.requests.extend(self.operations.iter().map(|operation| operation.request));
        self.operation_indexes.clear();
        self.operation_indexes.extend(0..self.due.len());
        self.refused = false;
    }

    /// Queues the writes of the read-modify-writes, which are the only operations without a recorded result
    /// after the first exchange.
    fn queue_rmw_writes(&mut self) {
        self.requests.clear();
        self.operation_indexes.clear();
        for (index, operation) in self.operations.iter().enumerate() {
            if let Operation { kind: Kind::Rmw, request: Request::Get(number) } = operation
                && !self.settled[index]
            {
                self.requests.push(Request::Set(*number));
                self.operation_indexes.push(index);
            }
        }
    }
}

impl<D: Driver> Worker<D> {
    /// Executes operations until the run is over.
    pub(crate) async fn run(mut self) -> anyhow::Result<()> {
        let mut batch = Batch::default();
        loop {
            self.arrivals.take(self.pipeline, &mut batch.due).await?;
            if batch.due.is_empty() {
                return Ok(());
            }
            batch.generate(&mut self.chooser);
            if let Err(error) = self.execute(&mut batch).await {
                self.connection = None;
                self.fail_rest(&mut batch, &error);
                tokio::time::sleep(RECONNECT_PAUSE).await;
            } else if batch.refused {
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        }
    }

    async fn execute(&mut self, batch: &mut Batch) -> anyhow::Result<()> {
        if self.connection.is_none() {
            let connect = timeout(BATCH_TIMEOUT, self.driver.connect(self.index));
            let Ok(connection) = connect.await else { bail!("not connected within {BATCH_TIMEOUT:?}") };
            self.connection = Some(connection?);
        }
        let sent = Instant::now();
        for due in batch.due.iter() {
            self.recorder.lock().sent(*due, sent);
        }
        self.exchange(batch, true).await?;
        batch.queue_rmw_writes();
        if batch.requests.is_empty() { Ok(()) } else { self.exchange(batch, false).await }
    }

    /// Sends the batch's requests and records the replies. In the `first` exchange, the reads of
    /// read-modify-writes are not recorded yet.
    async fn exchange(&mut self, batch: &mut Batch, first: bool) -> anyhow::Result<()> {
        let Some(connection) = &mut self.connection else { bail!("no connection") };
        batch.replies.clear();
        let outcome = timeout(BATCH_TIMEOUT, connection.execute(&batch.requests, &mut batch.replies)).await;
        let replies = std::mem::take(&mut batch.replies);
        for timed_reply in &replies {
            let index = batch.operation_indexes[timed_reply.index];
            let half = first && batch.operations[index].kind == Kind::Rmw && timed_reply.reply == Reply::Done;
            if !half {
                self.settle(batch, index, timed_reply);
            }
        }
        batch.replies = replies;
        let Ok(result) = outcome else { bail!("no reply within {BATCH_TIMEOUT:?}") };
        result
    }

    fn settle(&self, batch: &mut Batch, index: usize, timed_reply: &TimedReply) {
        let operation = batch.operations[index];
        let due = batch.due[index];
        let mut recorder = self.recorder.lock();
        match &timed_reply.reply {
            Reply::Done => recorder.succeeded(operation.kind, due, timed_reply.at),
            Reply::Miss => {
                recorder.failed(due, timed_reply.at, || "a key that was written is missing".into())
            }
            Reply::Refused(reason) => {
                batch.refused = true;
                recorder.failed(due, timed_reply.at, || reason.clone());
            }
        }
        drop(recorder);
        self.chooser.settle(operation, timed_reply.reply == Reply::Done);
        batch.settled[index] = true;
    }

    fn fail_rest(&self, batch: &mut Batch, error: &anyhow::Error) {
        let now = Instant::now();
        for index in 0..batch.due.len() {
            if !std::mem::replace(&mut batch.settled[index], true) {
                self.recorder.lock().failed(batch.due[index], now, || format!("{error:#}"));
                self.chooser.settle(batch.operations[index], false);
            }
        }
    }
}
