//! The registry of a listener's client connections, used by `CLIENT LIST` and `CLIENT KILL`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, AtomicUsize};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_auth::{Caller, DEFAULT_USER};
use quorate_commands::protocol::Value;
use quorate_node::routing::{Ending, Presence};
use quorate_primitives::time::BootTime;
use quorate_runtime::client_memory::{ClientAccount, ClientMemory};
use quorate_runtime::clock::boot_ms;
use tokio::sync::watch;

use crate::command_table;

/// Sentinel for a connection that has not sent a command yet.
const NO_COMMAND: usize = usize::MAX;

/// The kind of listener that accepted a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// The standalone port. It behaves like a single Redis server: any node serves any key.
    Standalone,
    /// The cluster port. It behaves like a Redis Cluster node, and redirects clients to a slot's leader.
    Cluster,
}

/// The state of one client connection that other connections can see.
#[derive(Debug)]
pub(crate) struct RespClient {
    /// The connection id. The standalone and the cluster port count separately, and never reuse an id.
    pub(crate) id: u64,
    /// The client's end of the connection.
    pub(crate) addr: SocketAddr,
    /// The server's end of the connection.
    pub(crate) local: SocketAddr,
    pub(crate) name: Mutex<Bytes>,
    /// The user of the connection, or `None` while it is not authenticated.
    pub(crate) caller: Mutex<Option<Caller>>,
    /// Accounts for the connection's buffer memory.
    pub(crate) account: Arc<ClientAccount>,
    /// The state of the connection.
    pub(crate) presence: Arc<Presence>,
    /// Name and version of the client library, as reported by the client.
    pub(crate) library: Mutex<[Bytes; 2]>,
    /// The RESP version: 2 or 3.
    pub(crate) protocol: AtomicI64,
    pub(crate) database: AtomicU16,
    /// The number of commands queued for `EXEC`, or negative outside a transaction.
    pub(crate) queued: AtomicI64,
    /// Whether the connection has keys under `WATCH`.
    pub(crate) is_watching: AtomicBool,
    /// Subscription counts: channels, patterns and shard channels.
    pub(crate) subscriptions: [AtomicUsize; 3],
    /// Whether [`Self::unless_gone`] is running work for this client. The connection then watches its
    /// socket, so that a reset cancels that work.
    is_computing: AtomicBool,
    /// Delivers the reply of `CLIENT UNBLOCK` to a blocked command. Has a receiver only while a command is
    /// blocked.
    unblocked: watch::Sender<Option<Value>>,
    /// When the client connected, and when it last sent commands, in ms since the machine booted.
    connected_ms: BootTime,
    last_ms: AtomicU64,
    /// The last command's index in the command table, or `NO_COMMAND`.
    last_command: AtomicUsize,
}

impl RespClient {
    pub(crate) fn is_allowed(&self, check: impl FnOnce(&Caller) -> bool) -> bool {
        self.caller.lock().as_ref().is_some_and(check)
    }

    /// Returns the name of the connection's user, which is `default` while it is not authenticated.
    pub(crate) fn user(&self) -> String {
        self.caller.lock().as_ref().map_or(DEFAULT_USER, |caller| caller.name()).to_owned()
    }

    /// Returns whether two connections have the same ACL rules, so that either may see the keys of the
    /// other.
    pub(crate) fn has_permissions_of(&self, other: &Self) -> bool {
        let other = other.caller.lock().clone();
        other.is_some_and(|other| self.is_allowed(|caller| caller.selectors() == other.selectors()))
    }

    /// Returns an unrestricted client that belongs to no listener.
    #[cfg(test)]
    pub(crate) fn for_test() -> Arc<Self> {
        let addr = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Clients::new(Arc::default()).register(addr, addr);
        *client.caller.lock() = Some(Caller::unchecked(quorate_auth::User::open_default()));
        client
    }

    /// Records client activity. `index` is the last command's index in the command table.
    pub(crate) fn record_command(&self, index: Option<usize>, now_ms: BootTime) {
        self.last_ms.store(now_ms.as_ms(), Relaxed);
        self.last_command.store(index.unwrap_or(NO_COMMAND), Relaxed);
    }

    /// Closes the connection once the commands that it is currently executing have finished.
    pub(crate) fn close(&self) {
        self.presence.record(Ending::Killed);
    }

    pub(crate) fn is_computing(&self) -> bool {
        self.is_computing.load(Relaxed)
    }

    /// Returns whether no reply can reach the client any more.
    pub(crate) fn is_gone(&self) -> bool {
        self.presence.has(Ending::Killed) || self.presence.has(Ending::Broken)
    }

    /// Runs work that only produces a reply. Returns `None` as soon as the connection is closed or broken.
    pub(crate) async fn unless_gone<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.is_computing.store(true, Relaxed);
        let result = tokio::select! {
            biased;
            () = self.presence.await_any(&[Ending::Killed, Ending::Broken]) => None,
            result = work => Some(result),
        };
        self.is_computing.store(false, Relaxed);
        result
    }

    /// Waits until another client unblocks this connection, and returns the reply for the blocked command.
    pub(crate) async fn unblocked(&self) -> Value {
        let mut unblocked = self.unblocked.subscribe();

        // The channel may still contain the reply to an earlier blocked command.
        unblocked.mark_unchanged();
        match unblocked.changed().await {
            Ok(()) => unblocked.borrow().clone().unwrap_or(Value::NullArray),
            Err(_) => std::future::pending().await,
        }
    }

    pub(crate) fn age_seconds(&self) -> u64 {
        boot_ms().ms_since(self.connected_ms) / 1000
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.unblocked.receiver_count() > 0
    }

    pub(crate) fn is_subscriber(&self) -> bool {
        self.subscriptions.iter().any(|count| count.load(Relaxed) > 0)
    }

    /// Unblocks the connection with `reply`. Returns whether it was blocked.
    pub(crate) fn unblock(&self, reply: Value) -> bool {
        self.unblocked.send(Some(reply)).is_ok()
    }

    /// Returns the connection's line of `CLIENT LIST`. Its `fd` and `redir` fields are always -1.
    pub(crate) fn info_line(&self) -> String {
        let Self { id, addr, local, .. } = self;
        let idle = boot_ms().ms_since(BootTime::from_ms(self.last_ms.load(Relaxed))) / 1000;
        let queued = self.queued.load(Relaxed);

        // Redis's flags: blocked, in `MULTI`, Pub/Sub subscriber, or none of these.
        let flags = match queued {
            _ if self.is_blocked() => "b",
            0.. => "x",
            _ if self.is_subscriber() => "P",
            _ => "N",
        };
        let [channels, patterns, shards] = self.subscriptions.each_ref().map(|count| count.load(Relaxed));
        let [library, version] = self.library.lock().clone();

        let mut line = format!("id={id} addr={addr} laddr={local} fd=-1 name={}", text(&self.name.lock()));
        // Writing to a string cannot fail.
        let _ = write!(
            line,
            " age={} idle={idle} flags={flags} db={} sub={channels} psub={patterns} ssub={shards} multi={queued}",
            self.age_seconds(),
            self.database.load(Relaxed),
        );
        let _ = write!(
            line,
            " cmd={} user={} redir=-1 resp={}",
            command_table::name_of(self.last_command.load(Relaxed)),
            self.user(),
            self.protocol.load(Relaxed)
        );
        let _ = writeln!(line, " lib-name={} lib-ver={}", text(&library), text(&version));
        line
    }
}

fn text(bytes: &Bytes) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// All open connections of a listener.
#[derive(Debug)]
pub(crate) struct Clients {
    memory: Arc<ClientMemory>,
    open: Mutex<BTreeMap<u64, Arc<RespClient>>>,
    last_id: AtomicU64,
}

impl Clients {
    pub(crate) fn new(memory: Arc<ClientMemory>) -> Self {
        Self { memory, open: Mutex::default(), last_id: AtomicU64::new(0) }
    }

    pub(crate) fn register(&self, addr: SocketAddr, local: SocketAddr) -> Arc<RespClient> {
        let client = Arc::new(RespClient {
            id: self.last_id.fetch_add(1, Relaxed) + 1,
            addr,
            local,
            name: Mutex::default(),
            caller: Mutex::new(None),
            account: self.memory.open_account(),
            presence: Arc::default(),
            library: Mutex::default(),
            protocol: AtomicI64::new(quorate_commands::protocol::encode::RespVersion::Resp2.number()),
            database: AtomicU16::new(0),
            queued: AtomicI64::new(-1),
            is_watching: AtomicBool::new(false),
            subscriptions: [const { AtomicUsize::new(0) }; 3],
            is_computing: AtomicBool::new(false),
            unblocked: watch::Sender::new(None),
            connected_ms: boot_ms(),
            last_ms: AtomicU64::new(boot_ms().as_ms()),
            last_command: AtomicUsize::new(NO_COMMAND),
        });
        self.open.lock().insert(client.id, client.clone());
        client
    }

    /// Unregisters a connection, and closes it once the commands that it is currently executing have
    /// finished.
    pub(crate) fn kill(&self, client: &RespClient) {
        self.unregister(client.id);
        client.close();
    }

    pub(crate) fn unregister(&self, id: u64) {
        self.open.lock().remove(&id);
    }

    /// Returns every connection that the server has not closed, the oldest first.
    pub(crate) fn all(&self) -> Vec<Arc<RespClient>> {
        self.open.lock().values().filter(|client| !client.presence.has(Ending::Killed)).cloned().collect()
    }
}
