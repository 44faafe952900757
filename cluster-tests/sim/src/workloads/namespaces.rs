//! The namespace workload: deletes, creates and reconfigures namespaces over HTTP, while clients use their
//! names at all nodes, including paused ones.
//!
//! Each namespace is created with limits that remove its keys at once, and then loses those limits. From the
//! success of that change until the next deletion begins, it is *stable*. Meanwhile every key that is
//! acknowledged must stay, and no key from before the last deletion may be visible.

use bytes::Bytes;
use hyper::{Method, Request, StatusCode};
use quorate_client::PeerClient as _;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::cluster::Cluster;
use crate::cluster::machine::Machine;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::simulation::{Simulation, Workload};
use crate::world::clock::{MS, SECOND};
use crate::world::seed::Seed;

/// The longest time for which a namespace stays stable, in ns.
const STABLE_NS_MAX: u64 = 3000 * MS;
/// The longest pause between two requests for one namespace, in ns.
const PAUSE_NS_MAX: u64 = 100 * MS;
/// The time limit for the final reads, in ns.
const FINAL_READ_TIMEOUT_NS: u64 = 60 * SECOND;

/// The state of the namespace workload.
pub(crate) struct NamespaceWorkload {
    random: StdRng,
    namespaces: Vec<Namespace>,
}

/// The change that a namespace waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Create,
    RemoveLimits,
    Stable {
        until_ns: u64,
    },
    Delete,
}

#[derive(Default)]
struct Namespace {
    name: &'static str,
    /// The database numbers that it gets in rotation. Without any, the cluster assigns one.
    databases: &'static [u16],
    /// How often it has been deleted, which selects its next database number.
    deletions: usize,
    phase: Phase,
    /// The pending request for the change. There is only one at a time, so an earlier attempt cannot undo a
    /// later change.
    change: Option<oneshot::Receiver<StatusCode>>,
    /// When its next request is due, in ns.
    next_ns: u64,
    /// The last key that was written. Keys are numbers, and each is written only once.
    next_key: u64,
    /// The keys that were acknowledged in this stable phase.
    kept: Vec<u64>,
    /// The keys that were acknowledged in the previous stable phase, before the last deletion.
    deleted: Vec<u64>,
    /// The keys that the final check has yet to find.
    unchecked: Vec<u64>,
    /// The requests that were sent in this stable phase and have no response yet.
    requests: Vec<KeyRequest>,
}

struct KeyRequest {
    method: Method,
    key: u64,
    node: u64,
    status: oneshot::Receiver<StatusCode>,
}

impl NamespaceWorkload {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        let mut namespaces = Vec::new();
        if plan.changes_namespaces {
            namespaces.push(Namespace { name: "sessions", ..Namespace::default() });
            namespaces.push(Namespace { name: "jobs", databases: &[20, 21, 21], ..Namespace::default() });
        }
        Self { random: seed.stream("namespaces"), namespaces }
    }

    /// Continues the final check. Returns whether it has found all keys.
    fn read_remaining(&mut self, machine: &Machine) -> bool {
        for namespace in self.namespaces.iter_mut().filter(|namespace| namespace.requests.is_empty()) {
            for key in namespace.unchecked.clone() {
                namespace.request(machine, Method::GET, key);
            }
        }
        self.namespaces.iter().all(|namespace| namespace.unchecked.is_empty())
    }
}

impl Workload for NamespaceWorkload {
    /// Sends any due requests to reachable machines.
    fn tick(&mut self, cluster: &mut Cluster) {
        if !cluster.clients_active {
            return;
        }
        let now_ns = cluster.now_ns;
        let machines = cluster.reachable();
        let random = &mut self.random;
        for namespace in self.namespaces.iter_mut().filter(|namespace| now_ns >= namespace.next_ns) {
            let Some(machine) = machines.choose(random) else { return };
            namespace.next_ns = now_ns + random.random_range(0..=PAUSE_NS_MAX);
            namespace.advance(now_ns, random);
            if matches!(namespace.phase, Phase::Stable { .. }) {
                namespace.use_keys(machine, random);
            } else if namespace.change.is_none() && machine.is_running() {
                namespace.begin_change(machine);
            }
        }
    }

    /// Checks the responses that have arrived.
    fn check_responses(&mut self) -> Result<(), Violation> {
        for namespace in &mut self.namespaces {
            for mut request in std::mem::take(&mut namespace.requests) {
                match request.status.try_recv() {
                    Ok(status) => namespace.check(&request, status)?,
                    Err(TryRecvError::Empty) => namespace.requests.push(request),
                    Err(TryRecvError::Closed) => {}
                }
            }
        }
        Ok(())
    }

    /// Reads every acknowledged key once more.
    fn check_final_state(&mut self, sim: &mut Simulation, node: u64) -> Result<(), Violation> {
        for namespace in &mut self.namespaces {
            namespace.unchecked = namespace.kept.clone();
        }
        let mut checked = Ok(());
        sim.until("the keys of the changed namespaces are read", FINAL_READ_TIMEOUT_NS, |cluster| {
            checked = self.check_responses();
            checked.is_err() || self.read_remaining(&cluster.machines[&node])
        })?;
        checked
    }
}

impl Namespace {
    /// Enters the next phase if the change has succeeded, or the stable phase is over.
    fn advance(&mut self, now_ns: u64, random: &mut StdRng) {
        let status = match self.change.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return,
            response => response.and_then(Result::ok),
        };
        self.change = None;
        self.phase = match (self.phase, status) {
            (Phase::Create, Some(StatusCode::OK)) => Phase::RemoveLimits,
            (Phase::RemoveLimits, Some(StatusCode::OK)) => {
                Phase::Stable { until_ns: now_ns + random.random_range(0..=STABLE_NS_MAX) }
            }
            (Phase::Stable { until_ns }, _) if now_ns >= until_ns => {
                self.requests.clear();
                self.deleted = std::mem::take(&mut self.kept);
                self.deletions += 1;
                Phase::Delete
            }
            // An earlier attempt may have deleted the name.
            (Phase::Delete, Some(StatusCode::OK | StatusCode::NOT_FOUND)) => Phase::Create,
            (phase, _) => phase,
        };
    }

    fn begin_change(&mut self, machine: &Machine) {
        let path = format!("/v1/namespaces/{}", self.name);
        let db = self.databases.iter().cycle().nth(self.deletions);
        let limits =
            json!({ "db": db, "eviction": "lru", "keys_max": 1, "ttl_max_ms": 50, "idle_ttl_ms": 50 });
        self.change = Some(match self.phase {
            Phase::Create => send(machine, Method::PUT, path, limits.to_string()),
            Phase::Delete => send(machine, Method::DELETE, path, String::new()),
            Phase::RemoveLimits | Phase::Stable { .. } => send(machine, Method::PUT, path, "{}".to_owned()),
        });
    }

    fn use_keys(&mut self, machine: &Machine, random: &mut StdRng) {
        self.next_key += 1;
        self.request(machine, Method::PUT, self.next_key);
        let keys = [self.kept.last(), self.kept.choose(random), self.deleted.choose(random)];
        for key in keys.map(Option::<&u64>::copied).into_iter().flatten() {
            self.request(machine, Method::GET, key);
        }
    }

    fn request(&mut self, machine: &Machine, method: Method, key: u64) {
        let body = if method == Method::PUT { r#"{"value":1}"# } else { "" };
        let status = send(machine, method.clone(), format!("/v1/kv/{}/{key}", self.name), body.to_owned());
        self.requests.push(KeyRequest { method, key, node: machine.number, status });
    }

    fn check(&mut self, request: &KeyRequest, status: StatusCode) -> Result<(), Violation> {
        let KeyRequest { method, key, node, .. } = request;
        let expected = match *method {
            Method::PUT => StatusCode::CREATED,
            _ if self.deleted.contains(key) => StatusCode::NOT_FOUND,
            _ => StatusCode::OK,
        };
        // A server error or a 429 can be caused by the injected faults. Other checks cover availability.
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Ok(());
        }
        if status != expected {
            let detail =
                format!("{method} {}/{key} at node {node} returned {status}, not {expected}", self.name);
            return Err(Violation::new("namespace", detail));
        }
        if method == Method::PUT {
            self.kept.push(*key);
        }
        self.unchecked.retain(|other| other != key);
        Ok(())
    }
}

/// Sends an HTTP request. The receiver is closed if the node stops first.
fn send(machine: &Machine, method: Method, path: String, body: String) -> oneshot::Receiver<StatusCode> {
    let (sender, status) = oneshot::channel();
    let request = Request::builder().method(method).uri(path).body(Bytes::from(body));
    let request = request.expect("the paths of a simulation are valid");
    if let Some(http) = machine.http() {
        machine.spawn(|_| async move {
            if let Ok(response) = http.send(request).await {
                let _ = sender.send(response.status());
            }
        });
    }
    status
}
