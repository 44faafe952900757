//! An in-memory network for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use parking_lot::Mutex;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

use crate::peer::{Net, SimulatedListener, SimulatedNet, SimulatedStream};

/// The bytes that each direction of a connection buffers before a write waits.
const PIPE_BYTES: usize = 64 << 10;
/// The most connections that wait to be accepted. Every peer of a large cluster may connect in the same
/// instant.
const BACKLOG_MAX: usize = 1024;

/// A simulated network. Clones are the same network.
#[derive(Debug, Clone, Default)]
pub struct MemoryNet {
    listeners: Arc<Mutex<BTreeMap<String, mpsc::Sender<DuplexStream>>>>,
    names: Arc<Mutex<BTreeMap<String, BTreeSet<SocketAddr>>>>,
}

impl MemoryNet {
    /// Returns this network in the form in which a node takes it.
    pub fn net(&self) -> Net {
        Net::Simulated(Arc::new(self.clone()))
    }

    /// Adds an address to a name such as `nodes:4200`.
    pub fn add_to_name(&self, name: &str, addr: SocketAddr) {
        self.names.lock().entry(name.to_owned()).or_default().insert(addr);
    }
}

impl SimulatedNet for MemoryNet {
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>> {
        let addr = self.resolve(addr).first().map_or_else(|| addr.to_owned(), SocketAddr::to_string);
        let (near, far) = duplex(PIPE_BYTES);
        let sent = self.listeners.lock().get(&addr).is_some_and(|listener| listener.try_send(far).is_ok());
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        ready(if sent { Ok(Box::new(near) as _) } else { Err(refused()) }).boxed()
    }

    fn resolve(&self, name: &str) -> BTreeSet<SocketAddr> {
        self.names.lock().get(name).cloned().unwrap_or_default()
    }

    fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn SimulatedListener>> {
        let mut all = self.listeners.lock();
        if all.get(&addr.to_string()).is_some_and(|listener| !listener.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (sender, arriving) = mpsc::channel(BACKLOG_MAX);
        all.insert(addr.to_string(), sender);
        Ok(Box::new(MemoryListener { addr, arriving }))
    }
}

struct MemoryListener {
    addr: SocketAddr,
    arriving: mpsc::Receiver<DuplexStream>,
}

impl SimulatedListener for MemoryListener {
    fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn SimulatedStream>>> {
        let arrived = async { self.arriving.recv().await.ok_or_else(|| io::ErrorKind::NotConnected.into()) };
        arrived.map(|stream: io::Result<_>| Ok(Box::new(stream?) as _)).boxed()
    }
}
