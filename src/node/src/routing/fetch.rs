//! Gives a request all elements of a large collection: a copy-on-write clone from this node's replica, or else a copy
//! that is fetched from the leader in chunks.
//!
//! The leader keeps its clone until the fetch is released, so that a later fetch needs only the changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::chunk_size::chunk_bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_value};
use quorate_base::key::Key;
use quorate_base::{GroupId, NodeId, blocking};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::replication::wire;
use quorate_group::{GroupQuery, LeadershipProof};
use quorate_net::transport::{Lane, Responder, Transport};
use quorate_state::chunk::{Value, ValueAssembler, ValueWriter};
use quorate_state::command::Content;
use quorate_state::map::{self, Entry, Lookup, ValuePart};
use quorate_util::random;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use super::Requests;
use super::router::{Attempt, attempt_of, left, queue_full, should_reroute};
use crate::limits::{
    FETCH_IDLE_MAX, FETCH_REPLICA_POLL, FETCH_REPLICA_WAIT_MAX, FETCHES_SERVED_MAX, READ_ATTEMPT_MAX,
    REQUEST_TIMEOUT_DEFAULT,
};
use crate::rpc::{Declined, Forwarded};
use crate::storage::MemoryCharge;
use crate::txn::after_progress;
use crate::{Node, rpc};

/// The body of [`rpc::FETCH`]. Each request names the random ID of its fetch.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FetchRequest {
    /// Reads the key at the leader. `base` is an earlier fetch, whose value the sender still has.
    Open {
        id: u64,
        group: GroupId,
        key: Key,
        base: Option<u64>,
    },
    /// Returns the next chunk.
    Next(u64),
    Release(u64),
}

/// An entry without its value, and whether the chunks carry only changes. `None` if the key has no collection.
type Opened = Option<(Entry, bool)>;

/// The fetches that this node serves, by ID.
#[derive(Debug, Default)]
pub(super) struct ServedFetches(Arc<Mutex<BTreeMap<u64, ServedFetch>>>);

#[derive(Debug)]
struct ServedFetch {
    value: Value,
    /// `None` while a chunk is being encoded.
    writer: Option<ValueWriter>,
    used_at: Instant,
}

/// A collection that was fetched from another node, which keeps its clone until this is dropped.
#[derive(Debug)]
pub(crate) struct Fetched {
    transport: Transport,
    node: NodeId,
    id: u64,
    value: Value,
    charge: MemoryCharge,
}

impl Drop for Fetched {
    fn drop(&mut self) {
        let Ok(runtime) = Handle::try_current() else { return };
        blocking::free(std::mem::take(&mut self.value));
        let (transport, node) = (self.transport.clone(), self.node);
        let body = wire::encode(|out| put_value(out, &FetchRequest::Release(self.id)));
        runtime.spawn(async move {
            // If the message is lost, the fetch expires.
            let _ = transport.call(node, Lane::Control, rpc::FETCH, body, REQUEST_TIMEOUT_DEFAULT).await;
        });
    }
}

impl Node {
    /// Returns a key's entry in this node's replica, if it is a collection of at least this version. It may be stale.
    /// This takes constant time, because the elements are shared.
    pub fn local_collection(&self, key: &Key, version: u64) -> Option<Entry> {
        self.inner.requests.local_collection(key, version)
    }

    /// Returns a key's entry with all its elements, at this version or a later one. Returns `None` if the key has changed
    /// and is no longer a collection. Progress extends the deadline. Also returns the charge for a copy from another
    /// node, which the caller keeps for as long as the entry.
    pub async fn fetch_collection(
        &self,
        key: &Key,
        version: u64,
        mut deadline: Instant,
    ) -> Result<(Option<Entry>, MemoryCharge)> {
        let requests = &self.inner.requests;
        let mut fetched = None;
        let entry = requests.fetch_collection(key, version, &mut fetched, &mut deadline).await?;
        let mut charge = requests.storage.memory_charge();
        if let Some(fetched) = &mut fetched {
            std::mem::swap(&mut charge, &mut fetched.charge);
        }
        Ok((entry, charge))
    }
}

impl Requests {
    fn local_collection(&self, key: &Key, version: u64) -> Option<Entry> {
        let replica = self.storage.replicas.get(self.group_of(key.slot()).ok()?)?;
        let found = replica.map().read().get_part(key, &ValuePart::Full);
        let Lookup::Hit(entry) = found else { return None };
        (entry.version >= version && matches!(entry.content, Content::Collection(_))).then_some(entry)
    }

    /// See [`Node::fetch_collection`]. `previous` keeps the copy, so that the next call transfers only changes.
    pub(crate) async fn fetch_collection(
        &self,
        key: &Key,
        version: u64,
        previous: &mut Option<Fetched>,
        deadline: &mut Instant,
    ) -> Result<Option<Entry>> {
        let until = Instant::now() + FETCH_REPLICA_WAIT_MAX;
        while self.storage.replicas.get(self.group_of(key.slot())?).is_some() && Instant::now() < until {
            if let Some(entry) = self.local_collection(key, version) {
                return Ok(Some(entry));
            }
            sleep(FETCH_REPLICA_POLL).await;
        }
        let base = previous.take();
        let (mut fetched, opened) =
            self.open_fetch(key, base.as_ref().map(|base| base.id), *deadline).await?;
        let Some((entry, has_base)) = opened else { return Ok(None) };
        let mut assembler = match base.filter(|_| has_base) {
            Some(base) => ValueAssembler::changing(base.value.clone()),
            None => ValueAssembler::new(),
        };
        loop {
            let chunk = self.fetch_chunk(&fetched, *deadline).await?;
            *deadline = after_progress(*deadline);
            let is_complete = assembler.push(&chunk).map_err(fetch_failed)?;
            fetched.charge.set(assembler.bytes() as u64);
            if is_complete {
                break;
            }
        }
        fetched.value = assembler.finish().map_err(fetch_failed)?;
        let entry = fetched.value.clone().into_entry(&entry);
        *previous = Some(fetched);
        Ok(Some(entry))
    }

    async fn open_fetch(&self, key: &Key, base: Option<u64>, deadline: Instant) -> Result<(Fetched, Opened)> {
        loop {
            let group = self.group_of(key.slot())?;
            let attempt = |node| self.try_open_fetch(node, group, key, base, deadline);
            match self.until_done(group, deadline, attempt).await {
                Err(error) if should_reroute(&error, deadline) => self.await_table().await,
                result => return result,
            }
        }
    }

    async fn try_open_fetch(
        &self,
        node: NodeId,
        group: GroupId,
        key: &Key,
        base: Option<u64>,
        deadline: Instant,
    ) -> Attempt<(Fetched, Opened)> {
        let id = random::bits64();
        // Created before the call, so that a cancelled request is released too.
        let fetched = Fetched {
            transport: self.transport.clone(),
            node,
            id,
            value: Value::default(),
            charge: self.storage.memory_charge(),
        };
        let request = FetchRequest::Open { id, group, key: key.clone(), base };
        let read = |input: &mut Decoder| input.option(|input| Ok((map::entry(input)?, input.bool()?)));
        match self.call_fetch(node, request, deadline).await.map(|body| rpc::forwarded(body, read)) {
            Ok(Ok(opened)) => attempt_of(opened.map(|opened| (fetched, opened))),
            Ok(Err(error)) => Attempt::Unavailable(error.to_string()),
            Err(error) => Attempt::Unavailable(error.detail),
        }
    }

    async fn fetch_chunk(&self, fetched: &Fetched, deadline: Instant) -> Result<Bytes> {
        let body = self.call_fetch(fetched.node, FetchRequest::Next(fetched.id), deadline).await?;
        let read = |input: &mut Decoder| -> Result<_, DecodeError> { input.option(Decoder::bytes) };
        wire::decode(body, read).map_err(fetch_failed)?.ok_or_else(|| fetch_failed("the transfer expired"))
    }

    async fn call_fetch(&self, node: NodeId, request: FetchRequest, deadline: Instant) -> Result<Bytes> {
        if node == self.id {
            return Ok(self.execute_fetch(request).await);
        }
        let body = wire::encode(|out| put_value(out, &request));
        self.call_unless_failed(node, rpc::FETCH, body, left(deadline)).await.map_err(fetch_failed)
    }

    pub(crate) async fn serve_fetch(&self, request: FetchRequest, responder: Responder) {
        responder.send(self.execute_fetch(request).await);
    }

    async fn execute_fetch(&self, request: FetchRequest) -> Bytes {
        match request {
            FetchRequest::Open { id, group, key, base } => {
                let opened = self.open_at_leader(id, group, key, base).await;
                rpc::put_forwarded(&opened, |out, opened| {
                    put_option(out, opened.as_ref(), |out, (entry, has_base)| {
                        map::put_entry(out, entry);
                        out.push(u8::from(*has_base));
                    });
                })
            }
            FetchRequest::Next(id) => {
                let chunk = self.fetches.next_chunk(id).await;
                wire::encode(|out| put_option(out, chunk.as_ref(), |out, chunk| put_bytes(out, chunk)))
            }
            FetchRequest::Release(id) => {
                let released = self.fetches.0.lock().remove(&id);
                blocking::free(released);
                Bytes::new()
            }
        }
    }

    async fn open_at_leader(
        &self,
        id: u64,
        group: GroupId,
        key: Key,
        base: Option<u64>,
    ) -> Forwarded<Opened> {
        let Some(replica) = self.storage.replicas.get(group) else { return Err(Declined::NotLeader(None)) };
        self.admit_leading(&replica)?;
        let query = GroupQuery::Keys(vec![(key, ValuePart::Full)]);
        let Ok(Ok(found)) =
            timeout(self.with_round_trips(READ_ATTEMPT_MAX), replica.read(&query, LeadershipProof::Quorum))
                .await
        else {
            return Err(Declined::NotLeader(None));
        };
        let entry = match found.into_lookups().next() {
            Some(Lookup::Hit(entry)) if matches!(entry.content, Content::Collection(_)) => entry,
            Some(Lookup::Hit(_) | Lookup::Miss) => return Ok(None),
            Some(Lookup::NotOwner) | None => {
                let error = Error::not_applied(ErrorKind::Moving, "the key's slot is migrating; try again");
                return Err(Declined::Error(error.group(group)));
            }
        };
        let has_base = self.fetches.open(id, Value::of(&entry), base);
        let has_base = has_base.ok_or_else(|| Declined::Error(queue_full(group)))?;
        Ok(Some((Value::default().into_entry(&entry), has_base)))
    }
}

impl ServedFetches {
    /// Begins a fetch that replaces `base`. Returns whether that still existed, or `None` if there are too many.
    fn open(&self, id: u64, value: Value, base: Option<u64>) -> Option<bool> {
        let mut fetches = self.0.lock();
        let base = base.and_then(|base| fetches.remove(&base));
        if fetches.len() >= FETCHES_SERVED_MAX {
            return None;
        }
        let writer = match &base {
            Some(base) => ValueWriter::changes(&base.value, value.clone(), chunk_bytes()),
            None => ValueWriter::new(value.clone(), chunk_bytes()),
        };
        fetches.insert(id, ServedFetch { value, writer: Some(writer), used_at: Instant::now() });
        drop(fetches);
        let table = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            loop {
                sleep(REQUEST_TIMEOUT_DEFAULT).await;
                let Some(table) = table.upgrade() else { return };
                let mut fetches = table.lock();
                if fetches.get(&id).is_none_or(|fetch| fetch.used_at.elapsed() >= FETCH_IDLE_MAX) {
                    return blocking::free(fetches.remove(&id));
                }
            }
        });
        Some(base.is_some())
    }

    async fn next_chunk(&self, id: u64) -> Option<Bytes> {
        let mut writer = self.0.lock().get_mut(&id)?.writer.take()?;
        let (chunk, writer) = blocking::run(move || (writer.next(), writer)).await.ok()?;
        let mut fetches = self.0.lock();
        let fetch = fetches.get_mut(&id)?;
        fetch.writer = Some(writer);
        fetch.used_at = Instant::now();
        chunk
    }
}

fn fetch_failed(reason: impl std::fmt::Display) -> Error {
    let detail = format!("cannot fetch a large collection from another node: {reason}; try again");
    Error::not_applied(ErrorKind::Timeout, detail)
}
