//! A transport for tests in virtual time, whose nodes follow a script.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::{HeaderMap, Method, Request, Response};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::ClusterClock;
use crate::pool::PoolAccess;
use crate::{Client, ClientOptions, PeerClient, PeerError, Resolver, ResponseBody, headers};

/// The cluster time at which every test starts.
pub(super) const START_MS: u64 = 1_000_000;

/// A request that a node has received.
#[derive(Debug, Clone)]
pub(super) struct Sent {
    pub(super) method: Method,
    /// The host of the URL. For the address 10.0.0.N of a name, it is `NAME/N`.
    pub(super) host: String,
    pub(super) path: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// The virtual time since the start of the test.
    pub(super) at_ms: u64,
    /// How many requests, other than probes (requests for `/readyz`), came before this one.
    pub(super) number: usize,
}

/// What a node does with a request. The delay of `After` is in ms.
#[derive(Debug, Clone)]
pub(super) enum Reply {
    Respond { status: u16, headers: Vec<(&'static str, String)>, body: String, stays_open: bool },
    After(u64, Box<Reply>),
    Fail(PeerError),
    Silence,
}

impl Reply {
    pub(super) fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        if let Self::Respond { headers, .. } = &mut self {
            headers.push((name, value.to_string()));
        }
        self
    }

    pub(super) fn after_ms(self, delay: u64) -> Self {
        Self::After(delay, Box::new(self))
    }
}

pub(super) fn respond(status: u16, body: &str) -> Reply {
    Reply::Respond { status, headers: Vec::new(), body: body.to_owned(), stays_open: false }
}

/// Returns a stream that is silent after these events.
pub(super) fn events(body: &str) -> Reply {
    Reply::Respond { status: 200, headers: Vec::new(), body: body.to_owned(), stays_open: true }
}

pub(super) fn refuse(status: u16, name: &str, outcome: &str) -> Reply {
    respond(status, &format!(r#"{{"type":"/problems/{name}","outcome":"{outcome}"}}"#))
}

pub(super) fn unreachable() -> Reply {
    Reply::Fail(PeerError::Unreachable("refused".into()))
}

pub(super) fn lost() -> Reply {
    Reply::Fail(PeerError::NoResponse("reset".into()))
}

/// Scripted nodes. Each responds to probes, and belongs to the cluster `ours` unless its name is `foreign`.
/// The transport has a resolver only if a host ends in `.test`.
pub(super) struct FakeNodes {
    script: Box<dyn Fn(&Sent) -> Reply + Send + Sync>,
    started: Instant,
    /// How far the client's wall clock has been stepped, in ms.
    wall_offset_ms: Mutex<i64>,
    requests: Mutex<Vec<Sent>>,
    pub(super) probes: Mutex<Vec<Sent>>,
    /// The hosts that do something else with a probe than to respond with 200.
    probe_replies: Mutex<BTreeMap<String, Reply>>,
    has_names: bool,
    /// For each name, the duration of a lookup in ms, and the last bytes of its addresses.
    names: Mutex<BTreeMap<String, (u64, Vec<u8>)>>,
    /// The name and the start of each lookup, such as `x.test@0`.
    pub(super) lookups: Mutex<Vec<String>>,
}

impl fmt::Debug for FakeNodes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("FakeNodes")
    }
}

impl FakeNodes {
    /// Returns a client with a token for these hosts.
    pub(super) fn start(
        hosts: &[&str],
        script: impl Fn(&Sent) -> Reply + Send + Sync + 'static,
    ) -> (Client, Arc<Self>) {
        Self::start_with(hosts, &ClientOptions::default(), script)
    }

    pub(super) fn start_with(
        hosts: &[&str],
        options: &ClientOptions,
        script: impl Fn(&Sent) -> Reply + Send + Sync + 'static,
    ) -> (Client, Arc<Self>) {
        let (requests, probes) = (Mutex::default(), Mutex::default());
        let nodes = Arc::new(Self {
            script: Box::new(script),
            started: Instant::now(),
            wall_offset_ms: Mutex::new(0),
            requests,
            probes,
            probe_replies: Mutex::default(),
            has_names: hosts.iter().any(|host| host.ends_with(".test")),
            names: Mutex::default(),
            lookups: Mutex::default(),
        });
        let endpoints = hosts.iter().map(|host| format!("http://{host}:80")).collect();
        let mut client = Client::assemble(endpoints, nodes.clone(), options);

        // The wall clock must follow the virtual time, or every pause would outdate the cluster time.
        let clock = nodes.clone();
        let wall_ms = move || (START_MS + clock.now_ms()).saturating_add_signed(*clock.wall_offset_ms.lock());
        Arc::get_mut(&mut client.shared).unwrap().clock = ClusterClock::with_wall_clock(wall_ms);
        (client.token(Some("Bearer secret".parse().unwrap())), nodes)
    }

    /// Returns the requests other than probes.
    pub(super) fn requests(&self) -> Vec<Sent> {
        self.requests.lock().clone()
    }

    /// Returns the host and the virtual time of each request, such as `a@0 b@300`.
    pub(super) fn timeline(&self) -> String {
        timeline(&self.requests.lock())
    }

    pub(super) fn probe_timeline(&self) -> String {
        timeline(&self.probes.lock())
    }

    /// Sets what a host does with probes. With `None`, it is ready.
    pub(super) fn set_probe_reply(&self, host: &str, reply: Option<Reply>) {
        match reply {
            Some(reply) => self.probe_replies.lock().insert(host.to_owned(), reply),
            None => self.probe_replies.lock().remove(host),
        };
    }

    /// Gives a name the addresses 10.0.0.N. Without any, its lookups fail.
    pub(super) fn set_addresses(&self, name: &str, lookup_ms: u64, last_bytes: &[u8]) {
        self.names.lock().insert(name.to_owned(), (lookup_ms, last_bytes.to_vec()));
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Moves the client's wall clock, but not its monotonic clock.
    pub(super) fn step_wall_clock(&self, step_ms: i64) {
        *self.wall_offset_ms.lock() += step_ms;
    }

    fn reply_to(&self, request: &Request<Bytes>) -> Reply {
        let mut host = request.uri().host().unwrap().to_owned();
        if let Some(IpAddr::V4(address)) = request.extensions().get::<PoolAccess>().unwrap().pool.address {
            host = format!("{host}/{}", address.octets()[3]);
        }

        let sent = Sent {
            method: request.method().clone(),
            host,
            path: request.uri().path_and_query().unwrap().to_string(),
            headers: request.headers().clone(),
            body: request.body().clone(),
            at_ms: self.now_ms(),
            number: self.requests.lock().len(),
        };
        if sent.path != "/readyz" {
            self.requests.lock().push(sent.clone());
            return (self.script)(&sent);
        }

        let cluster_id = if sent.host == "foreign" { "theirs" } else { "ours" };
        let ready = respond(200, "").with("x-quorate-cluster-time-ms", START_MS + sent.at_ms);
        let reply = self.probe_replies.lock().get(&sent.host).cloned();
        self.probes.lock().push(sent);
        reply.unwrap_or(ready.with("x-quorate-cluster-id", cluster_id))
    }
}

fn timeline(requests: &[Sent]) -> String {
    let steps: Vec<_> = requests.iter().map(|sent| format!("{}@{}", sent.host, sent.at_ms)).collect();
    steps.join(" ")
}

impl Sent {
    pub(super) fn valid_until_ms(&self) -> Option<u64> {
        headers::parse(&self.headers, &headers::VALID_UNTIL)
    }
}

impl Resolver for FakeNodes {
    fn look_up(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        self.lookups.lock().push(format!("{host}@{}", self.now_ms()));
        let (lookup_ms, last_bytes) = self.names.lock()[host].clone();
        Box::pin(async move {
            sleep(Duration::from_millis(lookup_ms)).await;
            if last_bytes.is_empty() {
                return Err(io::Error::other("unknown name"));
            }
            Ok(last_bytes.into_iter().map(|last| IpAddr::from([10, 0, 0, last])).collect())
        })
    }
}

impl PeerClient for FakeNodes {
    fn resolver(&self) -> Option<&dyn Resolver> {
        self.has_names.then_some(self)
    }

    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<ResponseBody>, PeerError>> {
        Box::pin(async move {
            let mut reply = self.reply_to(&request);
            loop {
                match reply {
                    Reply::Silence => return std::future::pending().await,
                    Reply::Fail(error) => return Err(error),
                    Reply::After(delay, then) => {
                        sleep(Duration::from_millis(delay)).await;
                        reply = *then;
                    }
                    Reply::Respond { status, headers, body, stays_open } => {
                        let mut response = Response::builder().status(status);
                        for (name, value) in headers {
                            response = response.header(name, value);
                        }
                        let end = stream::pending().take(usize::from(stays_open));
                        let frames = stream::iter([Ok(Frame::data(Bytes::from(body)))]).chain(end);
                        return Ok(response.body(StreamBody::new(frames).boxed_unsync()).unwrap());
                    }
                }
            }
        })
    }
}
