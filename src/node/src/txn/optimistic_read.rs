//! The reads of an optimistic transaction, whose commit validates them.
//!
//! Any state of a replica will do for such a read. A `local` read would also keep the replica's staleness low, which
//! costs a read index round besides the transaction's own round trip.

use quorate_common::error::Result;
use quorate_group::GroupQuery;
use quorate_group::limits::READ_RESPONSE_BYTES_MAX;
use quorate_state::map::{Entry, Lookup};
use tokio::time::Instant;

use crate::{Node, Read, ReadOk};

impl Node {
    /// Executes reads that may be arbitrarily stale. They send no message if this node has replicas of the keys and
    /// the values are small.
    pub async fn read_optimistically(&self, reads: Vec<Read>, deadline: Instant) -> Vec<Result<ReadOk>> {
        let mut found = Vec::with_capacity(reads.len());
        let mut bytes = 0;
        for read in &reads {
            let Some(one) = self.read_own_replica(read).filter(|_| bytes < READ_RESPONSE_BYTES_MAX) else {
                return self.read_many(reads, deadline).await;
            };
            bytes += one.entry.as_ref().map_or(0, Entry::unshared_bytes);
            found.push(Ok(one));
        }
        match self.admit_reads(&reads) {
            Ok(()) => self.count_reads(&reads, found),
            Err(error) => vec![Err(error); reads.len()],
        }
    }

    fn read_own_replica(&self, read: &Read) -> Option<ReadOk> {
        let group = self.group_of(&read.key).ok()?;
        let query = GroupQuery::Keys(vec![(&read.key, read.part.clone())]);
        let result = self.storage().replicas.get(group)?.reads().read_stale(&query);
        let found = ReadOk {
            group,
            entry: None,
            version: result.version,
            last_cross_group_commit: result.last_txn_version,
            time_ms: result.time_ms,
            consistency: read.consistency,
            staleness_ms: None,
        };
        match result.into_lookups().next()? {
            Lookup::Hit(entry) if !entry.is_slow_to_decompress() => {
                Some(ReadOk { entry: Some(entry.decompressed().ok()?), ..found })
            }
            Lookup::Miss => Some(found),
            Lookup::Hit(_) | Lookup::NotOwner => None,
        }
    }
}
