//! Routes writes to the leader of their group, which may be this node or another one, and reads to the local replica
//! or else to the leader.

mod admission;
pub(crate) mod fetch;
mod flush;
mod follower_read;
mod group_commit;
mod group_read;
mod group_times;
pub(crate) mod heavy_read;
mod keyspace;
pub(crate) mod large_command;
pub(crate) mod latch;
mod leader_cache;
mod pipeline;
pub(crate) mod proposal;
mod read;
mod read_pipeline;
pub(crate) mod router;
pub(crate) mod staging;
mod stale_read;
pub mod view_reader;
mod write;
mod write_batch;

use std::sync::Arc;

use tokio::sync::mpsc;

use crate::limits::TXN_DECISIONS_QUEUED_MAX;
use crate::metrics::OperationMetrics;
use crate::storage::Storage;
use crate::txn::Coordinator;
use crate::txn::resolver::Resolver;

pub use group_read::Reader;
pub use keyspace::{KeyCount, Scan, ScanPage, Scope};
pub use router::Router;
pub use view_reader::Views;
pub use write_batch::Writer;

/// Executes requests for keys in any groups. Each of its parts owns its state, and uses only the parts before it.
pub struct Requests {
    /// The slot table and the leaders.
    pub router: Arc<Router>,
    /// Reads.
    pub reader: Arc<Reader>,
    /// Frozen views.
    pub views: Arc<Views>,
    /// Writes within one group.
    pub writer: Arc<Writer>,
    /// The clean-up of transactions.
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
        let decisions = mpsc::channel(TXN_DECISIONS_QUEUED_MAX);
        let writer = Writer::new(router.clone(), decisions.0.clone());
        let resolver = Arc::new(Resolver::new(writer.clone(), decisions));
        let coordinator = Arc::new(Coordinator::new(reader.clone(), writer.clone(), resolver.clone()));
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
