//! Adapts the simulated network to a node's transport.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use quorate_transport::peer::{SimulatedListener, SimulatedNet, SimulatedStream};

use super::SimNetwork;

/// One machine's interface to the simulated network.
#[derive(Debug)]
pub struct NodeNet {
    network: SimNetwork,
    number: u64,
}

impl NodeNet {
    /// The interface of machine `number`.
    pub fn new(network: SimNetwork, number: u64) -> Self {
        Self { network, number }
    }
}

impl SimulatedNet for NodeNet {
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>> {
        let connecting = self.network.connect(self.number, addr);
        Box::pin(async move { Ok(Box::new(connecting.await?) as Box<dyn SimulatedStream>) })
    }

    fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn SimulatedListener>> {
        self.network.listen(self.number)?;
        Ok(Box::new(Listener { network: self.network.clone(), number: self.number, addr }))
    }
}

struct Listener {
    network: SimNetwork,
    number: u64,
    addr: SocketAddr,
}

impl SimulatedListener for Listener {
    fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn SimulatedStream>>> {
        Box::pin(poll_fn(|context| {
            let accepted = self.network.poll_accept(self.number, context);
            accepted.map_ok(|(end, _)| Box::new(end) as Box<dyn SimulatedStream>)
        }))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.network.stop_listening(self.number);
    }
}
