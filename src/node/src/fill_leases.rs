//! Fill leases, which prevent cache stampedes: one client fetches a missing key from the origin while the
//! others wait for the result.
//!
//! A fill lease is a lock ([`crate::locks`]) with a TTL, stored under the same key in an internal namespace.
//! Any change to the key revokes the lease, so a value fetched before a write or delete can never overwrite
//! it. Leases are replicated, so a new leader does not grant a second one.
//!
//! Negative caching: a key that is missing at the origin is stored as a fill lease owned by [`ABSENT`].
//!
//! If a node fetches the value for read-through, the lease's owner is its node id, so that waiting readers can revoke the
//! lease when that node is down.

use std::time::Duration;

use quorate_base::NodeId;
use quorate_base::key::Key;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_net::transport::PeerState;
use quorate_state::command::{Command, Condition, Delete, Rejection, Reply, Set};
use quorate_state::map::Entry;
use tokio::time::Instant;

use crate::limits::UNCACHEABLE_MS;
use crate::{Fence, LockAcquisition, Node, Read, ReadOk, WriteOk};

/// The placeholder owner of a fill lease that marks a key as missing at the origin.
const ABSENT: &str = "absent";
/// The owner of the fill lease while the origin's responses are known to be uncacheable. Readers then fetch concurrently instead of
/// waiting for each other, like Varnish's hit-for-pass.
const UNCACHEABLE: &str = "uncacheable";

/// Options for a read that may acquire a fill lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FillOptions {
    /// The lease duration. If the fetch takes longer, another reader can acquire the lease.
    pub lease_ttl: Duration,
    /// How long to wait while another reader is fetching the value.
    pub wait_until: Instant,
    /// Refresh-ahead window: a value this close to expiry is fetched again while it is still being served.
    pub refresh: Duration,
}

/// Identifies a fill lease. It must accompany the write of the fetched value.
pub type FillToken = u64;

/// The state of a key's fill lease after a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FillLease {
    /// No fetch is needed: the value is fresh, or the key is known to be absent.
    NotNeeded,
    /// The caller acquired the lease and should fetch the value.
    Granted(FillToken),
    /// Another reader has the lease.
    Busy,
}

impl FillOptions {
    /// Returns whether a value is outside the refresh-ahead window.
    fn is_fresh(&self, entry: &Entry, now_ms: u64) -> bool {
        let refresh_ms = self.refresh.as_millis() as u64;
        entry.deadline.is_none_or(|deadline| refresh_ms == 0 || deadline > now_ms.saturating_add(refresh_ms))
    }
}

/// The fill leases of a cluster, as seen through one node.
#[derive(Clone, Copy)]
pub struct FillLeases<'a> {
    pub(crate) node: &'a Node,
}

impl FillLeases<'_> {
    /// Reads a key and tries to acquire its fill lease if it is missing or about to expire. Waits if the key
    /// is missing and another reader has the lease.
    pub async fn read_or_fill(
        &self,
        read: Read,
        options: FillOptions,
        deadline: Instant,
    ) -> Result<(ReadOk, FillLease)> {
        self.read_or_fill_as("", read, options, deadline).await
    }

    /// Like [`Self::read_or_fill`], and records `owner` in the lease.
    pub(crate) async fn read_or_fill_as(
        &self,
        owner: &str,
        mut read: Read,
        options: FillOptions,
        deadline: Instant,
    ) -> Result<(ReadOk, FillLease)> {
        let (lease_key, mut watcher) = (read.key.fill_lease(), None);
        loop {
            let found = self.node.read(read.clone(), deadline).await?;
            if found.entry.as_ref().is_some_and(|entry| options.is_fresh(entry, found.time_ms)) {
                return Ok((found, FillLease::NotNeeded));
            }
            // Retry linearizably, so that a stale replica cannot miss the same value again.
            (read.consistency, read.max_staleness) = (Consistency::Linearizable, None);
            let (free, current) =
                self.node.locks().read_lock(&lease_key, deadline).await.map_err(Error::without_outcome)?;
            let Some(current) = current else {
                if let Some(token) =
                    self.acquire_fill_lease(&read.key, owner, [&found, &free], options, deadline).await?
                {
                    return Ok((found, FillLease::Granted(token)));
                }
                continue;
            };
            if current.owner == ABSENT {
                return Ok((found, FillLease::NotNeeded));
            }
            if found.entry.is_some() || current.owner == UNCACHEABLE || Instant::now() >= options.wait_until {
                return Ok((found, FillLease::Busy));
            }
            let locks = self.node.locks();
            let is_abandoned = tokio::select! {
                biased;
                () = self.await_owner_down(&current.owner) => true,
                () = locks.await_lock(&mut watcher, &lease_key, current.free_by(options.wait_until)) => false,
            };
            // A mismatch means that another reader has revoked the lease already.
            if is_abandoned
                && let Err(error) = self.release_fill_lease(&read.key, current.fence, deadline).await
                && error.kind != ErrorKind::VersionMismatch
            {
                return Err(error.without_outcome());
            }
        }
    }

    /// Waits until the node that owns a lease is down. Never completes for the lease of a client.
    async fn await_owner_down(&self, owner: &str) {
        let Ok(node) = owner.parse::<NodeId>() else { return std::future::pending().await };
        self.node.inner.requests.await_health(node, |health| health.state == PeerState::Down).await;
    }

    /// Acquires a free fill lease, provided that neither it nor the key has changed since they were read.
    /// Otherwise returns `None`.
    async fn acquire_fill_lease(
        &self,
        key: &Key,
        owner: &str,
        [before, free]: [&ReadOk; 2],
        options: FillOptions,
        deadline: Instant,
    ) -> Result<Option<FillToken>> {
        let (lease_key, owner, ttl_ms) =
            (key.fill_lease(), owner.to_owned(), options.lease_ttl.as_millis() as u64);
        let lock = LockAcquisition { key: lease_key.clone(), owner, ttl_ms, wait_until: options.wait_until };
        let token = free.version + 1;
        let watched = vec![(key.clone(), before.unchanged()), (lease_key, free.unchanged())];
        let result = self.node.write(lock.acquire_command(watched, token)?, deadline).await;
        // If the outcome is unknown, the lease simply expires.
        let result = result.map_err(Error::without_outcome)?;
        match result.reply {
            Reply::Many(replies) if matches!(replies[..], [Reply::Written(_)]) => Ok(Some(token)),
            Reply::Many(_) | Reply::Rejected(Rejection::VersionMismatch { .. }) => Ok(None),
            other => {
                let detail = format!("internal error: unexpected reply to a fill lease request: {other:?}");
                Err(Error::of_read(ErrorKind::Internal, detail).group(result.group))
            }
        }
    }

    /// Stores a fetched value, unless the key has changed or one of its tags has been invalidated since the
    /// token was issued.
    pub async fn write_filled(&self, mut set: Set, token: FillToken, deadline: Instant) -> Result<WriteOk> {
        let (key, condition) = (set.key.clone(), Condition::None);
        if set.content.tags().is_some() {
            set.condition = Condition::TagsSince(token);
        }
        // Release the lease even if the value is rejected.
        let end = Command::Delete(Delete { key: key.fill_lease(), condition });
        self.write_with_fill_lease(vec![Command::Set(set), end], &key, token, deadline).await
    }

    /// Deletes a key and caches its absence for `ttl_ms`. With a token, does so only if the key has not
    /// changed since the token was issued.
    pub async fn write_absent(
        &self,
        key: &Key,
        ttl_ms: u64,
        token: Option<FillToken>,
        deadline: Instant,
    ) -> Result<WriteOk> {
        self.delete_and_mark(key, ABSENT, ttl_ms, token, deadline).await
    }

    /// Deletes a key, and records for a short time that its origin forbids caching it.
    pub(crate) async fn write_uncacheable(
        &self,
        key: &Key,
        token: FillToken,
        deadline: Instant,
    ) -> Result<WriteOk> {
        self.delete_and_mark(key, UNCACHEABLE, UNCACHEABLE_MS, Some(token), deadline).await
    }

    /// Returns whether the origin recently forbade caching a key.
    pub(crate) async fn is_uncacheable(&self, key: &Key, deadline: Instant) -> Result<bool> {
        let (_, lease) =
            self.node.locks().read_lock(&key.fill_lease(), deadline).await.map_err(Error::without_outcome)?;
        Ok(lease.is_some_and(|lease| lease.owner == UNCACHEABLE))
    }

    async fn delete_and_mark(
        &self,
        key: &Key,
        owner: &str,
        ttl_ms: u64,
        token: Option<FillToken>,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let (owner, wait_until) = (owner.to_owned(), deadline);
        let absent = LockAcquisition { key: key.fill_lease(), owner, ttl_ms, wait_until };
        // Use 0 for the marker, because 0 is never issued as a fill token.
        let marker = absent.set(0)?;
        let delete = Command::Delete(Delete { key: key.clone(), condition: Condition::None });
        let both = vec![delete, Command::Set(Set { condition: Condition::None, ..marker })];
        match token {
            Some(token) => self.write_with_fill_lease(both, key, token, deadline).await,
            None => self.node.locks().write_atomically(Vec::new(), both, deadline).await,
        }
    }

    pub(crate) async fn release_fill_lease(
        &self,
        key: &Key,
        token: FillToken,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let end = Command::Delete(Delete { key: key.fill_lease(), condition: Condition::None });
        self.write_with_fill_lease(vec![end], key, token, deadline).await
    }

    async fn write_with_fill_lease(
        &self,
        commands: Vec<Command>,
        key: &Key,
        token: FillToken,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let detail = "the fill lease is no longer valid: the key has changed since the miss, or the fetch took \
                      too long";
        let written = self
            .node
            .locks()
            .write_fenced(commands, &Fence { lock: key.fill_lease(), number: token }, deadline)
            .await;
        let written = match written {
            Err(error) if error.kind == ErrorKind::VersionMismatch => {
                return Err(Error { detail: detail.into(), ..error });
            }
            written => written?,
        };
        match written.reply {
            Reply::Rejected(Rejection::VersionMismatch { .. }) => {
                Err(Error::not_applied(ErrorKind::VersionMismatch, detail).group(written.group))
            }
            _ => Ok(written),
        }
    }
}
