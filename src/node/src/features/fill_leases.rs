//! Fill leases, which prevent cache stampedes: one client fetches a missing key from the *origin* (the
//! database or service behind the cache) while the others wait for the result.
//!
//! A fill lease is a lock ([`crate::features::locks`]) with a TTL, stored under the same key in an internal
//! namespace. Any change to the key revokes the lease, so a value fetched before a write or delete can never
//! overwrite it. Leases are replicated, so a new leader does not grant a second one.
//!
//! Negative caching: a key that is missing at the origin is stored as a fill lease owned by [`Fill::ABSENT`].
//!
//! If a node fetches the value for read-through, the lease's owner is its node id, so that waiting readers
//! can revoke the lease when that node is down.

use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_api::error::{Error, ErrorKind, Outcome, Result};
use quorate_config::read_consistency::Consistency;
use quorate_primitives::NodeId;
use quorate_primitives::key::Key;
use quorate_state::command::{
    AcquireLock, Command, Condition, Fill, LockValue, Rejection, RenewFillLease, Reply, Set, Tags, Txn,
};
use quorate_state::map::{Entry, ValuePart};
use quorate_transport::peer::PeerState;
use tokio::time::Instant;

use crate::features::locks::{LockWaiter, block_until, refusal};
use crate::limits::UNCACHEABLE_MS;
use crate::{Node, Read, ReadOk, RequestContext, WriteOk};

/// The owner of the fill lease while the origin's responses are known to be uncacheable. Readers then fetch
/// concurrently instead of waiting for each other, like Varnish's hit-for-pass.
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

/// The version with which a fill lease was created. It must accompany the write of the fetched value.
pub type FillToken = u64;

/// The state of a key's fill lease after a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FillLease {
    /// No fetch is needed: the value is fresh, or the key is known to be absent.
    NotNeeded,
    /// The caller acquired the lease and should fetch the value.
    Granted(FillToken),
    /// Another reader has the lease, or the cache is too full to refresh the value that was found.
    Busy,
}

/// The result of [`FillLeases::try_fill`].
#[derive(Debug)]
pub struct FillAttempt {
    /// The result of reading the key.
    pub found: ReadOk,
    /// The state of the key's fill lease.
    pub lease: FillLease,
    /// Present if the caller should [wait for another reader](FillLeases::await_fetch), and then try again.
    pub waiter: Option<Box<LockWaiter>>,
}

impl ReadOk {
    /// Returns whether the read found a value that is outside the refresh-ahead window.
    pub fn is_fresh(&self, refresh: Duration) -> bool {
        let refresh_from_ms = self.time_ms.plus_ms(refresh.as_millis() as u64);
        let is_outside = |deadline| refresh.is_zero() || deadline > refresh_from_ms;
        self.entry.as_ref().is_some_and(|entry| entry.expiry_time.is_none_or(is_outside))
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
    ///
    /// # Errors
    /// Those of [`Node::read`], and those of [`Node::write`] for the lease. The latter have no outcome: a
    /// lease that was granted nevertheless expires.
    pub fn read_or_fill<'a>(
        &'a self,
        read: Read,
        options: FillOptions,
        context: RequestContext<'a>,
    ) -> BoxFuture<'a, Result<(ReadOk, FillLease)>> {
        Box::pin(async move {
            let key = read.key.clone();
            let found = self.node.read(read, context).await?;
            self.fill_unless_fresh("", &key, Some(found), options, context).await
        })
    }

    /// Like [`Self::read_or_fill`], and records `owner` in the lease: a node id, or an empty string for a
    /// client. `first_read` is the result of reading the key, if the caller has done that.
    ///
    /// # Errors
    /// As for [`Self::read_or_fill`].
    pub async fn fill_unless_fresh(
        &self,
        owner: &str,
        key: &Key,
        mut first_read: Option<ReadOk>,
        options: FillOptions,
        context: RequestContext<'_>,
    ) -> Result<(ReadOk, FillLease)> {
        loop {
            let FillAttempt { found, lease, waiter } =
                self.try_fill(owner, key, first_read.take(), options, context).await?;
            let Some(mut waiter) = waiter else { return Ok((found, lease)) };

            block_until(options.wait_until, self.await_fetch(key, &mut waiter, context)).await?;
        }
    }

    /// Like [`Self::fill_unless_fresh`], but leaves the waiting to the caller.
    ///
    /// # Errors
    /// As for [`Self::read_or_fill`].
    pub async fn try_fill(
        &self,
        owner: &str,
        key: &Key,
        mut first_read: Option<ReadOk>,
        options: FillOptions,
        context: RequestContext<'_>,
    ) -> Result<FillAttempt> {
        let locks = self.node.locks();
        let lease_key = key.fill_lease();
        let finished = |found, lease| Ok(FillAttempt { found, lease, waiter: None });

        loop {
            // These reads are linearizable, so that a stale replica cannot miss the same value again.
            let read = Read::new(key.clone(), Consistency::Linearizable, ValuePart::Full);
            let found = match first_read.take() {
                Some(found) => found,
                None => self.node.read(read, context).await?,
            };
            if found.is_fresh(options.refresh) {
                return finished(found, FillLease::NotNeeded);
            }

            let (_, current) = locks.read_lock(&lease_key, context).await.map_err(Error::without_outcome)?;
            let Some(current) = current else {
                match self.acquire_fill_lease(key, owner, &found, options.lease_ttl, context).await {
                    Ok(Some(token)) => return finished(found, FillLease::Granted(token)),
                    Ok(None) => continue,
                    // A full cache cannot refresh a value, but serves it until it expires.
                    Err(error) if is_full(&error) && found.entry.is_some() => {
                        return finished(found, FillLease::Busy);
                    }
                    Err(error) => return Err(error),
                }
            };
            if current.owner == Fill::ABSENT {
                return finished(found, FillLease::NotNeeded);
            }

            let should_wait =
                found.entry.is_none() && current.owner != UNCACHEABLE && Instant::now() < options.wait_until;
            let waiter = should_wait.then(|| Box::new(locks.waiter(&lease_key, current)));
            return Ok(FillAttempt { found, lease: FillLease::Busy, waiter });
        }
    }

    /// Like [`Self::try_fill`] without a wait, for distinct keys of one group, in one transaction. Returns
    /// the results for the first keys. If the transaction is refused, there are none, and nothing changes.
    ///
    /// # Errors
    /// If the outcome of the transaction is unknown. Its leases then simply expire.
    pub async fn try_fill_all(
        &self,
        fills: &[(Key, FillOptions)],
        context: RequestContext<'_>,
    ) -> Result<Vec<Result<(ReadOk, FillLease)>>> {
        let read = |key| Read::new(key, Consistency::Linearizable, ValuePart::Full);
        let reads: Vec<_> = fills.iter().map(|(key, _)| read(key.clone())).collect();
        let values = self.node.read_pipeline(&reads, 1, context).await.results;
        let reads: Vec<_> = fills.iter().take(values.len()).map(|(key, _)| read(key.fill_lease())).collect();
        let leases = self.node.inner.requests.reader.read_many(&reads, context).await;

        // The transaction validates every read, so all results hold at the moment of its commit.
        let as_found = |found: &ReadOk| {
            found.entry.as_ref().map_or(Condition::Absent, |entry| Condition::Version(entry.version))
        };
        let mut watched = Vec::new();
        let mut acquisitions = Vec::new();
        let mut decided = Vec::new();
        for ((key, options), reads) in fills.iter().zip(values.into_iter().zip(leases)) {
            let (Ok(value), Ok(lease)) = reads else { break };
            watched.extend([(key.clone(), as_found(&value)), (key.fill_lease(), as_found(&lease))]);

            let state = match &lease.entry {
                _ if value.is_fresh(options.refresh) => Some(FillLease::NotNeeded),
                Some(entry) if is_cached_absence(entry) => Some(FillLease::NotNeeded),
                Some(_) => Some(FillLease::Busy),
                None => {
                    let ttl_ms = options.lease_ttl.as_millis() as u64;
                    acquisitions.push(Command::AcquireLock(AcquireLock::new(
                        key.fill_lease(),
                        String::new(),
                        ttl_ms,
                    )));
                    None
                }
            };
            decided.push((value, state));
        }
        if decided.is_empty() {
            return Ok(Vec::new());
        }

        let mut grants = match self.node.write(Command::Txn(Txn::new(watched, acquisitions)), context).await {
            Ok(WriteOk { reply: Reply::Many(replies), .. }) => replies.into_iter(),
            Err(error) if error.outcome == Some(Outcome::Unknown) => return Err(error.without_outcome()),
            _ => return Ok(Vec::new()),
        };
        let mut next_grant = || match grants.next().unwrap_or(Reply::Done) {
            Reply::Written(written) => Ok(FillLease::Granted(written.version)),
            other => Err(refusal(other).without_outcome()),
        };
        let result = |(value, state): (ReadOk, Option<FillLease>)| {
            state.map_or_else(&mut next_grant, Ok).map(|lease| (value, lease))
        };
        Ok(decided.into_iter().map(result).collect())
    }

    /// Waits until the fill lease that `waiter` has seen has ended, and revokes it if its node is down. The
    /// wait acquires nothing, so the caller can cancel and resume it at any time.
    ///
    /// # Errors
    /// As for [`Self::read_or_fill`].
    pub async fn await_fetch(
        &self,
        key: &Key,
        waiter: &mut LockWaiter,
        context: RequestContext<'_>,
    ) -> Result<()> {
        let locks = self.node.locks();
        let lease = waiter.current.clone();
        tokio::select! {
            biased;
            () = self.await_owner_down(&lease.owner) => {}
            released = locks.await_release(waiter, context) => {
                return released.map_err(Error::without_outcome);
            }
        }

        match self.renew(key, lease.fence, Duration::ZERO, context).await {
            Err(error) if error.kind != ErrorKind::VersionMismatch => Err(error.without_outcome()),
            _ => Ok(()),
        }
    }

    /// Waits until the node that owns a lease is down. Never completes for the lease of a client.
    async fn await_owner_down(&self, owner: &str) {
        let Ok(node) = owner.parse::<NodeId>() else { return std::future::pending().await };
        self.node.storage().transport.monitor(node);
        self.node.inner.requests.router.await_health(node, |health| health.state == PeerState::Down).await;
    }

    /// Acquires a fill lease, provided that it is free and the key has not changed since it was read.
    /// Otherwise returns `None`.
    async fn acquire_fill_lease(
        &self,
        key: &Key,
        owner: &str,
        found: &ReadOk,
        ttl: Duration,
        context: RequestContext<'_>,
    ) -> Result<Option<FillToken>> {
        let lease = AcquireLock::new(key.fill_lease(), owner.to_owned(), ttl.as_millis() as u64);
        // The leases of all clients have the same empty owner name. Without the second condition, clients
        // would therefore renew each other's lease.
        let watched = vec![(key.clone(), found.unchanged()), (key.fill_lease(), Condition::Absent)];
        let txn = Command::Txn(Txn::new(watched, vec![Command::AcquireLock(lease)]));

        // If the outcome is unknown, the lease simply expires.
        let written = self.node.write(txn, context).await.map_err(Error::without_outcome)?;
        let reply = match written.reply {
            Reply::Rejected(Rejection::VersionMismatch { .. }) => return Ok(None),
            Reply::Many(mut replies) => replies.pop().unwrap_or(Reply::Done),
            rejected => rejected,
        };

        match reply {
            Reply::Written(written) => Ok(Some(written.version)),
            other => Err(refusal(other).without_outcome()),
        }
    }

    /// Stores a fetched value, unless the key has changed or one of its tags has been invalidated since the
    /// token was issued.
    ///
    /// # Errors
    /// `version-mismatch`, not applied, if the token is no longer valid. Otherwise as for [`Node::write`].
    pub async fn write_filled(
        &self,
        set: Set,
        token: FillToken,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        self.write(Fill::value(set, token), context).await
    }

    /// Deletes a key and caches its absence for `ttl_ms`, or until one of the `tags` is invalidated. With a
    /// token, does so only if the key has not changed since the token was issued.
    ///
    /// # Errors
    /// As for [`Self::write_filled`].
    pub async fn write_absent(
        &self,
        key: &Key,
        ttl_ms: u64,
        tags: Tags,
        token: Option<FillToken>,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        self.write(Fill::marker(key.clone(), Fill::ABSENT, ttl_ms, tags, token), context).await
    }

    /// Deletes a key, and records for a short time that its origin forbids caching it.
    pub(crate) async fn write_uncacheable(
        &self,
        key: &Key,
        token: FillToken,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        self.write(
            Fill::marker(key.clone(), UNCACHEABLE, UNCACHEABLE_MS, Tags::default(), Some(token)),
            context,
        )
        .await
    }

    /// Returns whether the origin recently forbade caching a key.
    pub(crate) async fn is_uncacheable(&self, key: &Key, context: RequestContext<'_>) -> Result<bool> {
        let (_, lease) =
            self.node.locks().read_lock(&key.fill_lease(), context).await.map_err(Error::without_outcome)?;
        Ok(lease.is_some_and(|lease| lease.owner == UNCACHEABLE))
    }

    /// Restarts the TTL of a fill lease, or releases it if `ttl` is zero.
    ///
    /// # Errors
    /// `version-mismatch` if the lease has ended.
    pub async fn renew(
        &self,
        key: &Key,
        token: FillToken,
        ttl: Duration,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        let renew = RenewFillLease::new(key.clone(), token, ttl.as_millis() as u64);
        let written = self.node.write(Command::RenewFillLease(renew), context).await?;
        match written.reply {
            Reply::Rejected(Rejection::VersionMismatch { .. }) => Err(lease_ended().group(written.group)),
            Reply::Rejected(_) => Err(refusal(written.reply).group(written.group)),
            _ => Ok(written),
        }
    }

    async fn write(&self, fill: Fill, context: RequestContext<'_>) -> Result<WriteOk> {
        let written = self.node.write(Command::Fill(fill), context).await?;

        // `Deleted` means that a tag has been invalidated since the token was issued, so the command has
        // only ended the lease.
        if matches!(written.reply, Reply::Deleted { .. } | Reply::Rejected(Rejection::VersionMismatch { .. }))
        {
            return Err(lease_ended().group(written.group));
        }
        Ok(written)
    }
}

fn is_cached_absence(lease: &Entry) -> bool {
    LockValue::parse(&lease.value).is_ok_and(|lease| lease.owner == Fill::ABSENT)
}

/// Returns whether a write was refused for lack of memory or disk space. Reads still succeed then.
pub(crate) fn is_full(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::QuotaExceeded | ErrorKind::DiskFull)
}

fn lease_ended() -> Error {
    let detail =
        "the fill lease is no longer valid: the key has changed since the miss, or the fetch took too long";
    Error::not_applied(ErrorKind::VersionMismatch, detail)
}
