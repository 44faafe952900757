//! Gets all elements of a large collection for a request: as a copy-on-write clone from this node's
//! replica, or else as a copy that is fetched from the leader in chunks.
//!
//! For a fetch, the leader takes its own clone, a *view*, and keeps it until the fetch is released. A later
//! fetch of the same key names that view as its *base*, and transfers only the changes.

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::{GroupQuery, LeadershipProof, wire};
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::codec::{Decoder, put_option};
use quorate_primitives::key::Key;
use quorate_primitives::{GroupId, NodeId, blocking};
use quorate_state::chunk::{Value, ValueAssembler, ValueWriter};
use quorate_state::command::Content;
use quorate_state::map;
use quorate_state::map::{Entry, Lookup, ValuePart};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::Views;
use super::view_reader::{ViewReader, ViewRequest};
use crate::deadline::Deadline;
use crate::limits::{FETCH_REPLICA_POLL, FETCH_REPLICA_WAIT_MAX, READ_ATTEMPT_MAX};
use crate::routing::{Attempt, should_reroute};
use crate::rpc::{Declined, Forwarded};
use crate::storage::{Frozen, FrozenView, FrozenViews, Purpose, TransferCharge};

/// The collection that a fetch reads.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct FetchStart {
    group: GroupId,
    key: Key,
    /// The view of an earlier fetch, whose value the sender still has.
    base: Option<u64>,
}

/// The leader's response to the start of a fetch: the entry without its value, and whether the chunks carry
/// only the changes since the base. `None` if the key has no collection.
type Opened = Option<(Entry, bool)>;

/// A collection that was fetched from another node, which keeps its clone until this is dropped.
pub struct Fetched {
    view: ViewReader,
    value: Value,
    /// Counts the copy towards this node's memory.
    pub(crate) charge: TransferCharge,
}

impl Drop for Fetched {
    fn drop(&mut self) {
        blocking::free(std::mem::take(&mut self.value));
    }
}

impl Views {
    /// Returns a clone of a collection from this node's replica, if that has at least this version of the
    /// key.
    pub(crate) fn local_collection(&self, key: &Key, version: u64) -> Option<Entry> {
        let replica = self.router.storage.replicas.get(self.router.group_of(key.slot()).ok()?)?;
        let found = replica.map().read().get_part(key, &ValuePart::Full);
        let Lookup::Hit(entry) = found else { return None };
        (entry.version >= version && matches!(entry.content, Content::Collection(_))).then_some(entry)
    }

    /// See [`crate::Node::fetch_collection`]. `previous` keeps the copy, so that the next call transfers only
    /// changes.
    ///
    /// # Errors
    /// As for [`crate::Node::fetch_collection`]. A failed transfer discards `previous`.
    pub async fn fetch_collection(
        &self,
        key: &Key,
        version: u64,
        previous: &mut Option<Fetched>,
        deadline: &mut Deadline,
    ) -> Result<Option<Entry>> {
        // If this node has a replica of the key's group, wait briefly for it, which saves the transfer.
        let until = Instant::now() + FETCH_REPLICA_WAIT_MAX;
        while self.router.storage.replicas.get(self.router.group_of(key.slot())?).is_some()
            && Instant::now() < until
        {
            if let Some(entry) = self.local_collection(key, version) {
                return Ok(Some(entry));
            }
            sleep(FETCH_REPLICA_POLL).await;
        }

        let base = previous.take();
        let (mut fetched, opened) =
            self.open_fetch(key, base.as_ref().map(|base| base.view.id), deadline.at()).await?;
        let Some((entry, has_base)) = opened else { return Ok(None) };

        let mut assembler = match base.filter(|_| has_base) {
            Some(base) => ValueAssembler::changing(base.value.clone()),
            None => ValueAssembler::new(),
        };
        loop {
            let chunk =
                timeout_at(deadline.at(), self.read_view(&fetched.view, &())).await.map_err(fetch_failed)?;
            let chunk = chunk.map_err(|error| fetch_failed(error.detail))?;
            deadline.renew();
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
            let group = self.router.group_of(key.slot())?;
            let attempt =
                |node| self.try_open_fetch(node, FetchStart { group, key: key.clone(), base }, deadline);
            match self.router.until_done(group, deadline, attempt).await {
                Err(error) if should_reroute(&error, deadline) => self.router.await_table().await,
                result => return result,
            }
        }
    }

    async fn try_open_fetch(
        &self,
        node: NodeId,
        start: FetchStart,
        deadline: Instant,
    ) -> Attempt<(Fetched, Opened)> {
        // The reader is created before the call, so that dropping it releases the view even if the call is
        // cancelled.
        let view = self.view_reader(node, FrozenViews::new_id());
        let Ok(attempt) = timeout_at(deadline, self.call_view(&view, ViewRequest::Fetch(start))).await else {
            return Attempt::Unavailable("the fetch timed out".to_owned());
        };
        let read = |input: &mut Decoder| input.option(|input| Ok((map::entry(input)?, input.bool()?)));
        attempt.and_then(|response| {
            let fetched =
                Fetched { view, value: Value::default(), charge: self.router.storage.transfer_charge() };
            Ok((fetched, wire::decode(response, read).map_err(fetch_failed)?))
        })
    }

    /// Creates the view for a fetch at the leader, and removes the view of its base. Returns the encoded
    /// [`Opened`].
    pub(super) async fn start_fetch(
        &self,
        id: u64,
        FetchStart { group, key, base }: FetchStart,
    ) -> Forwarded<Bytes> {
        let Some(replica) = self.router.storage.replicas.get(group) else {
            return Err(Declined::NotLeader(None));
        };
        self.router.admit_leading(&replica)?;

        let query = GroupQuery::Keys(vec![(key.clone(), ValuePart::Full)]);
        let deadline = Instant::now() + self.router.with_round_trips(READ_ATTEMPT_MAX);
        let Ok(found) = replica.reads().read(&query, LeadershipProof::Quorum, deadline).await else {
            return Err(Declined::NotLeader(None));
        };
        let entry = match found.into_lookups().next() {
            Some(Lookup::Hit(entry)) if matches!(entry.content, Content::Collection(_)) => entry,
            Some(Lookup::Hit(_) | Lookup::Miss) => return Ok(encode_opened(None)),
            Some(Lookup::NotOwner) | None => {
                let error = Error::not_applied(ErrorKind::Moving, "the key's slot is migrating; try again");
                return Err(Declined::Error(error.group(group)));
            }
        };

        let value = Value::of(&entry);
        let base = base.and_then(|base| self.router.storage.views.take(base));
        let mut writer = match &base {
            Some(base) => ValueWriter::changes(base, value.clone(), chunk_bytes()),
            None => ValueWriter::new(value.clone(), chunk_bytes()),
        };

        let data = Frozen::Value { key, version: entry.version, value };
        let next_chunk =
            move |_: &Frozen, _| writer.next().ok_or_else(|| fetch_failed("it has no further chunk"));
        let view = FrozenView::new(Purpose::Client, group, data, next_chunk);
        self.router.storage.views.insert(id, view).map_err(Declined::Error)?;
        Ok(encode_opened(Some((Value::default().into_entry(&entry), base.is_some()))))
    }
}

fn encode_opened(opened: Opened) -> Bytes {
    wire::encode(|out| {
        put_option(out, opened.as_ref(), |out, (entry, has_base)| {
            map::put_entry(out, entry);
            out.push(u8::from(*has_base));
        });
    })
}

fn fetch_failed(reason: impl std::fmt::Display) -> Error {
    let detail = format!("cannot fetch a large collection from another node: {reason}; try again");
    Error::not_applied(ErrorKind::Timeout, detail)
}
