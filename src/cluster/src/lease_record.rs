//! Remembers the length of this node's lease across restarts (`docs/design/consensus.md#reads`).
//!
//! A voter promises its leader not to elect another one for `--election-max`. If the voter restarts with a
//! lower value, the leader may still rely on the longer promise. The identity file therefore has the longest
//! lease that may be outstanding, and the next process waits that long before it votes.

use std::sync::Arc;
use std::time::Duration;

use quorate_config::Config;
use quorate_group::LeaseTerms;
use quorate_node::storage::{IdentityFile, Storage};
use tokio::time::Instant;

/// Records this process's lease if it is longer than the stored one. Returns the lease that the process may
/// promise, and when the promises of the previous process end. The data directory must be locked, so that
/// the previous process makes no further promise.
pub(crate) fn begin(config: &Config, file: &mut IdentityFile) -> LeaseTerms {
    let own_ms = config.election_max;
    if file.identity.cluster.is_none() {
        // The write that binds the directory to a cluster stores the lease too, which saves a sync.
        file.identity.lease_ms = Some(own_ms);
        return LeaseTerms::unchanged(Duration::from_millis(own_ms));
    }

    // A full disk must not keep a node from starting. It then promises only what its file already covers.
    let earlier_ms = file.identity.lease_ms.unwrap_or(0);
    let mut promised_ms = own_ms;
    if own_ms > earlier_ms
        && let Err(error) = file.set_lease_ms(own_ms)
    {
        tracing::warn!("failed to save the longer lease: {error:#}");

        promised_ms = earlier_ms;
    }

    LeaseTerms {
        promised: Duration::from_millis(promised_ms),
        earlier_promises_end: Instant::now() + Duration::from_millis(earlier_ms),
    }
}

/// Startup task that lowers the stored lease once the longer promises of the previous process have ended.
/// Later restarts would otherwise wait longer than they must.
pub(crate) async fn lower(storage: Arc<Storage>) {
    let own_ms = storage.own_config.election_max;
    if storage.identity.lock().identity.lease_ms <= Some(own_ms) {
        return;
    }

    tokio::time::sleep_until(storage.replicas.deps().lease_terms.earlier_promises_end).await;
    if let Err(error) = storage.identity.lock().set_lease_ms(own_ms) {
        tracing::warn!("failed to save the shorter lease: {error:#}");
    }
}
