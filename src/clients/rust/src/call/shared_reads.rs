//! Shared reads: concurrent reads of single keys that travel in one request.
//!
//! A read goes at once, as a `GET`, unless several like it are in flight. Later reads then *gather*, and
//! leave as one batch when one of those requests ends, or after [`GATHER_MAX`]. A read joins only a request
//! that has not been sent, so it stays linearizable. The batch yields only hits and misses. For any other
//! result, the caller sends its `GET` after all, and so gets what it would have got alone.
//!
//! No task runs a shared request. All its callers poll it, so it continues while any of them does, and is
//! cancelled when the last one is dropped.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture, Either, WeakShared};
use futures_util::task::AtomicWaker;
use hyper::Method;
use hyper::header::HeaderValue;
use parking_lot::{Mutex, MutexGuard};
use serde::Deserialize;
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{AttemptHook, Call, Expect};
use crate::batch::BatchBody;
use crate::entry::{ReceivedEntry, ReceivedRead};
use crate::routing::Endpoint;
use crate::{ApiRequest, Client, ClientError, Consistency, FetchedEntry, Operation, Shared, after, to_json};

/// The number of requests in flight from which later reads gather.
pub(super) const IN_FLIGHT_BEFORE_SHARING: usize = 2;
/// The longest that reads gather, so that a silent request delays no other. Tokio rounds it up to its tick.
const GATHER_MAX: Duration = Duration::from_millis(1);
/// The most reads in one request.
const READS_MAX: usize = 128;

/// A hit or a miss.
pub(crate) struct Served {
    pub(crate) entry: Option<FetchedEntry>,
    pub(crate) responder: Arc<Endpoint>,
}

type ReadResult = Result<Served, ClientError>;
type SharedRequest = future::Shared<BoxFuture<'static, ()>>;

/// The reads of a client and its clones that are in flight or gathering.
#[derive(Debug, Default)]
pub(crate) struct SharedReads(Mutex<State>);

#[derive(Default)]
struct State {
    /// Every lane has a request in flight.
    lanes: BTreeMap<LaneKey, Lane>,
    /// The number of gatherings so far, from which each gets its id.
    gatherings: u64,
}

impl fmt::Debug for State {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("State").field("lanes", &self.lanes.len()).finish_non_exhaustive()
    }
}

/// What the reads of one request have in common. The addresses only distinguish lanes, and their order has
/// no effect.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LaneKey {
    consistency_query: &'static str,
    token: Option<HeaderValue>,
    /// The address of the first choice. Without discovery there is none, because all reads have the same.
    endpoint: Option<usize>,
    /// The address of the attempt hook.
    hook: Option<usize>,
    fails_fast: bool,
}

/// The requests of the reads that may share one.
#[derive(Default)]
struct Lane {
    in_flight: usize,
    gathering: Option<Gathering>,
}

/// A shared request that reads can still join.
struct Gathering {
    id: u64,
    /// A request uses the timers of one runtime, which may stop running when its own callers have left.
    runtime: runtime::Id,
    readers: Vec<Reader>,
    request: WeakShared<BoxFuture<'static, ()>>,
    /// Wakes all callers of the request.
    waker: Arc<AtomicWaker>,
    departure: oneshot::Sender<(Vec<Reader>, InFlight)>,
}

/// One read of a shared request.
struct Reader {
    namespace: Arc<str>,
    operation: Operation,
    deadline: Instant,
    hedge_delay: Duration,
    /// Dropping this without a result makes the caller send its read alone.
    result: Option<oneshot::Sender<ReadResult>>,
}

/// A request counts as in flight in its lane until this value is dropped, which must not happen under the
/// lock of the lanes.
struct InFlight {
    shared: Arc<Shared>,
    key: LaneKey,
}

/// Wakes the other callers of a request when one leaves. A caller that is woken while another thread polls
/// the request relies on that thread to poll it again.
struct WakeOnDrop(Arc<AtomicWaker>);

/// How a read is sent.
enum Admission {
    Alone(InFlight),
    Joined(SharedRequest, oneshot::Receiver<ReadResult>, WakeOnDrop),
}

/// One read of a key.
struct Read<'a> {
    key: &'a [u8],
    consistency: Consistency,
    token: Option<HeaderValue>,
    /// With discovery, the endpoint that comes first for the key.
    preferred: Option<Arc<Endpoint>>,
    deadline: Instant,
}

#[derive(Deserialize)]
struct ReceivedReads {
    results: Vec<ReceivedRead>,
}

impl Client {
    /// Chooses whether concurrent reads of single keys may share a request, which is the default. Each read
    /// keeps its own deadline and result, and dropping it does not affect the others.
    pub fn share_reads(self, shares_reads: bool) -> Self {
        Self { shares_reads, ..self }
    }

    /// Reads a key with a hedged call, which it may share with other reads.
    pub(crate) async fn read(&self, key: &[u8], consistency: Consistency, timeout: Duration) -> ReadResult {
        let deadline = after(timeout);
        let token = self.token.header(deadline).await?;
        let mut read = Read { key, consistency, token, preferred: None, deadline };
        if !self.shares_reads {
            return self.read_alone(read, timeout).await;
        }

        if self.has_discovery {
            let mut candidates = self.route(Some(key), Instant::now()).candidates.into_iter();
            read.preferred = candidates.find(|candidate| !candidate.is_avoided).map(|first| first.endpoint);
        }

        let (_in_flight, time_left) = match self.admit(&read, timeout) {
            Admission::Alone(in_flight) => (Some(in_flight), timeout),
            Admission::Joined(request, receiver, _wake_others) => {
                let received = match future::select(receiver, request).await {
                    Either::Left((received, _)) => received,
                    Either::Right(((), receiver)) => receiver.await,
                };
                if let Ok(result) = received {
                    return result;
                }
                (None, deadline.saturating_duration_since(Instant::now()))
            }
        };
        self.read_alone(read, time_left).await
    }

    async fn read_alone(&self, read: Read<'_>, timeout: Duration) -> ReadResult {
        let Read { key, consistency, token, preferred, deadline } = read;
        let request = ApiRequest::for_key(Method::GET, &self.namespace, key, consistency.query()).hedged();
        let mut call =
            Call::new(self, &request, token, Expect::Body, timeout, deadline).preferring(preferred);

        let entry = match call.next_json::<ReceivedEntry>().await {
            Ok((received, _)) => Some(received.entry()?),
            Err(error) if error.is_miss() => None,
            Err(error) => return Err(error),
        };
        Ok(Served { entry, responder: call.responder() })
    }

    fn admit(&self, read: &Read<'_>, timeout: Duration) -> Admission {
        let key = LaneKey {
            consistency_query: read.consistency.query(),
            token: read.token.clone(),
            endpoint: read.preferred.as_ref().map(|endpoint| Arc::as_ptr(endpoint).addr()),
            hook: self.on_attempt.as_ref().map(AttemptHook::address),
            fails_fast: self.fails_fast,
        };

        let mut state = self.shared.reads.0.lock();
        let State { lanes, gatherings } = &mut *state;
        let lane = lanes.entry(key.clone()).or_default();
        let goes_alone = match &lane.gathering {
            Some(gathering) => gathering.runtime != Handle::current().id(),
            None => lane.in_flight < IN_FLIGHT_BEFORE_SHARING,
        };
        if goes_alone {
            lane.in_flight += 1;
            return Admission::Alone(InFlight { shared: self.shared.clone(), key });
        }

        // A gathering has no request if all its callers have been dropped.
        let joinable =
            lane.gathering.take().and_then(|gathering| Some((gathering.request.upgrade()?, gathering)));
        let (request, gathering) = joinable.unwrap_or_else(|| {
            *gatherings += 1;
            self.begin_gathering(*gatherings, key.clone(), read)
        });

        let (sender, receiver) = oneshot::channel();
        let Gathering { id, readers, waker, .. } = lane.gathering.insert(gathering);
        readers.push(Reader {
            namespace: self.namespace.clone(),
            operation: Operation::get(read.key),
            deadline: read.deadline,
            hedge_delay: self.hedge_delay_within(timeout),
            result: Some(sender),
        });

        let (id, is_full, waker) = (*id, readers.len() == READS_MAX, waker.clone());
        if is_full {
            depart(&self.shared, state, &key, Some(id));
        }
        Admission::Joined(request, receiver, WakeOnDrop(waker))
    }

    fn begin_gathering(&self, id: u64, key: LaneKey, first: &Read<'_>) -> (SharedRequest, Gathering) {
        let (departure, mut departed) = oneshot::channel();
        let (client, preferred, depart_at) = (self.clone(), first.preferred.clone(), after(GATHER_MAX));

        let send = async move {
            let received = match timeout_at(depart_at, &mut departed).await {
                Ok(received) => received,
                Err(_) => {
                    depart(&client.shared, client.shared.reads.0.lock(), &key, Some(id));
                    departed.await
                }
            };
            if let Ok((readers, _in_flight)) = received {
                client.send_shared(readers, key, preferred).await;
            }
        };

        let (mut send, waker) = (send.boxed(), Arc::new(AtomicWaker::new()));
        let registered = waker.clone();
        let request = future::poll_fn(move |context| {
            registered.register(context.waker());
            send.poll_unpin(context)
        });

        let request = request.boxed().shared();
        let weak = request.downgrade().expect("the request has not been polled");
        let runtime = Handle::current().id();
        (request, Gathering { id, runtime, readers: Vec::new(), request: weak, waker, departure })
    }

    /// Makes one call for the readers, and gives them their results.
    async fn send_shared(&self, mut readers: Vec<Reader>, key: LaneKey, preferred: Option<Arc<Endpoint>>) {
        readers.retain(|reader| reader.result.as_ref().is_some_and(|result| !result.is_closed()));

        // A single read is cheaper as a `GET`.
        let [first, _, ..] = &readers[..] else { return };
        let (deadline, hedge_delay) =
            readers.iter().fold((first.deadline, first.hedge_delay), |times, reader| {
                (times.0.max(reader.deadline), times.1.min(reader.hedge_delay))
            });
        let Ok(request) = shared_request(&readers, key.consistency_query) else { return };

        let timeout = deadline.saturating_duration_since(Instant::now());
        let call = Call::new(self, &request, key.token, Expect::Body, timeout, deadline);
        let mut call = call.preferring(preferred).hedging_after(hedge_delay);

        match await_results(&mut call, &mut readers, deadline).await {
            Ok(results) => {
                let responder = call.responder();
                for (reader, result) in readers.iter_mut().zip(results) {
                    if let Some(entry) = result.hit_or_miss() {
                        reader.end(Ok(Served { entry, responder: responder.clone() }));
                    }
                }
            }
            // The call has retried for as long as it could.
            Err(error) if error.is_temporary() => {
                for reader in &mut readers {
                    reader.end(Err(error.clone()));
                }
            }
            // Any other failure may concern only the batch or one of its reads, so each read is sent alone.
            Err(_) => {}
        }
    }
}

fn shared_request(readers: &[Reader], consistency_query: &str) -> Result<ApiRequest, ClientError> {
    let operations = readers.iter().map(|reader| reader.operation.body(&reader.namespace));
    let body = to_json(&BatchBody { operations: operations.collect::<Result<_, _>>()? })?;

    let mark = if consistency_query.is_empty() { '?' } else { '&' };
    let mut request = ApiRequest::new(Method::POST, format!("/v1/batch{consistency_query}{mark}shared=true"));
    request.is_write = false;
    Ok(request.json(&body).routing_key(&readers[0].operation.key).hedged())
}

/// Returns a result for each reader. Meanwhile, it fails those whose deadline precedes that of the call.
async fn await_results(
    call: &mut Call<'_>,
    readers: &mut [Reader],
    deadline: Instant,
) -> Result<Vec<ReceivedRead>, ClientError> {
    loop {
        let waiting = readers.iter().filter(|reader| reader.result.is_some());
        let earliest = waiting.map(|reader| reader.deadline).min().filter(|earliest| *earliest < deadline);
        let response = match earliest {
            None => call.next_json::<ReceivedReads>().await,
            Some(earliest) => match timeout_at(earliest, call.next_json()).await {
                Ok(response) => response,
                Err(_) => {
                    for reader in readers.iter_mut().filter(|reader| reader.deadline == earliest) {
                        reader.end(Err(call.failure_so_far()));
                    }
                    continue;
                }
            },
        };

        let (ReceivedReads { results }, _) = response?;
        if results.len() == readers.len() {
            return Ok(results);
        }
        call.retry_lost(format!("invalid response: {} results for {} reads", results.len(), readers.len()));
    }
}

/// Sends the reads that have gathered in a lane. With an id, it does nothing if that gathering has left.
fn depart(shared: &Arc<Shared>, mut state: MutexGuard<'_, State>, key: &LaneKey, id: Option<u64>) {
    let Some(lane) = state.lanes.get_mut(key) else { return };
    let Some(gathering) = lane.gathering.take_if(|gathering| id.is_none_or(|id| id == gathering.id)) else {
        return;
    };
    lane.in_flight += 1;
    drop(state);

    // If no caller is left, this drops the `InFlight` again.
    let in_flight = InFlight { shared: shared.clone(), key: key.clone() };
    drop(gathering.departure.send((gathering.readers, in_flight)));
}

impl Reader {
    fn end(&mut self, result: ReadResult) {
        if let Some(sender) = self.result.take() {
            drop(sender.send(result));
        }
    }
}

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut state = self.shared.reads.0.lock();
        let lane = state.lanes.get_mut(&self.key).expect("a lane lasts while it has a request in flight");
        lane.in_flight -= 1;

        if lane.gathering.is_some() {
            depart(&self.shared, state, &self.key, None);
        } else if lane.in_flight == 0 {
            state.lanes.remove(&self.key);
        }
    }
}
