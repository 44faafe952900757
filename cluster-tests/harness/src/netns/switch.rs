//! The virtual switch between the namespaces: a TUN device at each endpoint, and a thread that forwards,
//! delays or drops each packet according to the [`NetworkFaults`].
//!
//! The devices exist only while their files are open, so none can outlive this process.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_tun::Tun;

use super::conditions::{End, NetworkFaults};
use super::link::{Delivery, Flow};
use super::tcp_reset;

/// The maximum packet size of a device.
pub(super) const MTU: i32 = 1500;
/// The maximum number of delayed packets that wait for their time, and of those in the channel before them.
/// Further ones are dropped.
const IN_FLIGHT_MAX: usize = 16_384;
/// Shortest IPv4 packet.
const HEADER: usize = 20;

/// A packet that arrives later.
#[derive(Debug)]
struct DelayedPacket {
    due: Instant,
    to: End,
    packet: Vec<u8>,
}

/// The switch port of one endpoint.
struct Port {
    device: Arc<Tun>,
    reader: AbortHandle,
}

struct Shared {
    /// Maps an endpoint to the last byte of its address.
    address_of: fn(End) -> u8,
    /// The endpoints, by the last byte of their address.
    ports: Mutex<BTreeMap<u8, (End, Port)>>,
    links: Mutex<LinkStates>,
    /// The channel to `deliver_later`.
    later: mpsc::Sender<DelayedPacket>,
    epoch: Instant,
}

/// The state that decides each packet's delivery.
struct LinkStates {
    faults: NetworkFaults,
    flows: BTreeMap<(End, End), Flow>,
    random: StdRng,
}

/// The switch. Dropping it stops its thread and removes its devices.
pub(super) struct Switch {
    shared: Arc<Shared>,
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Switch {
    /// Starts a switch without endpoints. `address_of` returns the last byte of an endpoint's address.
    pub(super) fn start(seed: u64, address_of: fn(End) -> u8) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (later, receiver) = mpsc::channel(IN_FLIGHT_MAX);
        let links = LinkStates {
            faults: NetworkFaults::default(),
            flows: BTreeMap::new(),
            random: StdRng::seed_from_u64(seed),
        };
        let shared = Arc::new(Shared {
            address_of,
            ports: Mutex::default(),
            links: Mutex::new(links),
            later,
            epoch: Instant::now(),
        });
        let handle = runtime.handle().clone();
        handle.spawn(deliver_later(shared.clone(), receiver));
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            // The wait also ends if the sender is dropped.
            let _ = runtime.block_on(stopped);
        };
        let thread = std::thread::Builder::new().name("switch".to_owned()).spawn(run)?;
        Ok(Self { shared, handle, stop: Some(stop), thread: Some(thread) })
    }

    /// Creates the device of a new endpoint, in this process's namespace.
    pub(super) fn attach(&self, end: End, device: &str) -> anyhow::Result<()> {
        let _context = self.handle.enter();
        let made = Tun::builder().name(device).mtu(MTU).build();
        let made = made.map_err(|error| anyhow!("make the device {device}: {error:?}"))?;
        let device = Arc::new(made.into_iter().next().context("no device was made")?);
        let reader =
            self.handle.spawn(forward_packets(self.shared.clone(), end, device.clone())).abort_handle();
        self.shared.ports().insert((self.shared.address_of)(end), (end, Port { device, reader }));
        Ok(())
    }

    /// Removes an endpoint and its device.
    pub(super) fn detach(&self, end: End) {
        if let Some((_, port)) = self.shared.ports().remove(&(self.shared.address_of)(end)) {
            port.reader.abort();
        }
    }

    /// Modifies the active network faults.
    pub(super) fn update_faults<T>(&self, change: impl FnOnce(&mut NetworkFaults) -> T) -> T {
        change(&mut self.shared.links().faults)
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.stop.take();
        self.shared.ports().clear();
        if let Some(thread) = self.thread.take() {
            // An error means that the thread panicked, which has already been reported.
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Ignores poisoning: the panic has already been reported, and updates never leave the state
    /// inconsistent.
    fn ports(&self) -> MutexGuard<'_, BTreeMap<u8, (End, Port)>> {
        self.ports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn links(&self) -> MutexGuard<'_, LinkStates> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forwards, delays, drops or resets one packet.
    fn route(&self, from: End, packet: &[u8]) {
        let Some(to) = self.destination(packet) else { return };
        match self.decide(from, to, packet) {
            Delivery::Lost => {}
            Delivery::Refused => {
                if let Some(reset) = tcp_reset::reset_for(packet) {
                    self.deliver(from, &reset);
                }
            }
            Delivery::Passes { after, again } => {
                self.send(to, packet, after);
                if let Some(after) = again {
                    self.send(to, packet, after);
                }
            }
        }
    }

    /// Returns the destination endpoint of an IPv4 packet. Other packets, such as the kernel's IPv6 traffic,
    /// have none.
    fn destination(&self, packet: &[u8]) -> Option<End> {
        // The IP version is in the high half of byte 0, and the destination address in bytes 16 to 19.
        let is_ipv4 = packet.len() >= HEADER && packet[0] >> 4 == 4;
        let to: [u8; 4] = packet.get(16..20)?.try_into().ok()?;
        self.ports().get(&Ipv4Addr::from(to).octets()[3]).filter(|_| is_ipv4).map(|(end, _)| *end)
    }

    fn decide(&self, from: End, to: End, packet: &[u8]) -> Delivery {
        let mut links = self.links();
        let LinkStates { faults, flows, random } = &mut *links;
        let conditions = faults.conditions(from, to);
        if let Some((source, destination)) = tcp_reset::ports(packet)
            && (conditions.blocked_port == Some(destination)
                || conditions.forgotten_port.is_some_and(|port| port == source || port == destination))
        {
            return Delivery::Lost;
        }
        conditions.pass(flows.entry((from, to)).or_default(), self.epoch.elapsed(), packet.len(), random)
    }

    fn send(&self, to: End, packet: &[u8], after: Duration) {
        if after.is_zero() {
            return self.deliver(to, packet);
        }
        // If too many packets are in flight, drop this one, like a router with a full queue.
        let _ =
            self.later.try_send(DelayedPacket { due: Instant::now() + after, to, packet: packet.to_vec() });
    }

    /// Writes a packet to an endpoint's device. It is lost if the endpoint is removed or not up yet.
    fn deliver(&self, to: End, packet: &[u8]) {
        if let Some((_, port)) = self.ports().get(&(self.address_of)(to)) {
            let _ = port.device.try_send(packet);
        }
    }
}

/// Routes the packets that an endpoint sends, until its device is removed.
async fn forward_packets(shared: Arc<Shared>, from: End, device: Arc<Tun>) {
    let mut buffer = vec![0; MTU as usize];
    while let Ok(length) = device.recv(&mut buffer).await {
        shared.route(from, &buffer[..length]);
    }
}

/// Delivers delayed packets when they are due. Packets that are due at the same time keep their order.
async fn deliver_later(shared: Arc<Shared>, mut receiver: mpsc::Receiver<DelayedPacket>) {
    let mut waiting: BTreeMap<(Instant, u64), DelayedPacket> = BTreeMap::new();
    let mut count = 0;
    loop {
        let next = waiting.first_key_value().map_or_else(Instant::now, |((due, _), _)| *due);
        tokio::select! {
            delayed = receiver.recv(), if waiting.len() < IN_FLIGHT_MAX => {
                let Some(delayed) = delayed else { return };
                count += 1;
                waiting.insert((delayed.due, count), delayed);
            }
            () = tokio::time::sleep_until(next.into()), if !waiting.is_empty() => {
                if let Some((_, delayed)) = waiting.pop_first() {
                    shared.deliver(delayed.to, &delayed.packet);
                }
            }
        }
    }
}
