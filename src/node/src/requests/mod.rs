//! Divides a request among the groups of its keys, and passes the parts to the reader, the writer or the
//! coordinator.

mod consistent_read;
mod flush;
mod namespaces;
mod pipeline;
pub(crate) mod read_only_txn;
mod write;

use std::sync::Arc;

use tokio::sync::mpsc;

use crate::limits::TXN_DECISIONS_QUEUED_MAX;
use crate::metrics::OperationMetrics;
use crate::reads::{Reader, Views};
use crate::routing::Router;
use crate::storage::Storage;
use crate::txn::Coordinator;
use crate::txn::resolver::Resolver;
use crate::writes::Writer;

/// Executes requests for keys in any groups. Each field is a component that owns its state, and depends
/// only on components that are listed before it.
pub struct Requests {
    /// The slot table and the leaders.
    pub router: Arc<Router>,
    /// Reads.
    pub reader: Arc<Reader>,
    /// The reading of large values from frozen views (copy-on-write clones), at this node or another.
    pub views: Arc<Views>,
    /// Writes within one group.
    pub writer: Arc<Writer>,
    /// Delivers the decisions of cross-group transactions, and decides those whose coordinator has failed.
    pub resolver: Arc<Resolver>,
    /// Cross-group commits.
    pub coordinator: Arc<Coordinator>,
    /// The counts and latencies of reads and writes.
    pub operations: OperationMetrics,
}

impl Requests {
    pub(crate) fn new(storage: Arc<Storage>) -> Arc<Self> {
        let router = Arc::new(Router::new(storage));
        let reader = Arc::new(Reader::new(router.clone()));
        let views = Arc::new(Views { router: router.clone() });

        // The queue of decisions for the resolver. The writer uses it too, to discard the chunks of a large
        // value that is no longer needed.
        let (decisions_tx, decisions_rx) = mpsc::channel(TXN_DECISIONS_QUEUED_MAX);
        let writer = Writer::new(router.clone(), decisions_tx.clone());
        let resolver = Arc::new(Resolver::new(writer.clone(), decisions_tx, decisions_rx));
        let coordinator =
            Arc::new(Coordinator::new(reader.clone(), views.clone(), writer.clone(), resolver.clone()));
        Arc::new(Self {
            router,
            reader,
            views,
            writer,
            resolver,
            coordinator,
            operations: OperationMetrics::default(),
        })
    }
}
