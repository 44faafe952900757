use std::future::poll_fn;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;

use super::*;
use crate::world::clock::MS;
use crate::world::seed::Seed;

/// Two machines with manually advanced time.
struct Fixture {
    network: SimNetwork,
    runtime: Runtime,
    now_ns: u64,
}

type Slot<T> = Arc<Mutex<Option<T>>>;

impl Fixture {
    fn new() -> Self {
        let network = SimNetwork::new(Seed(3).stream("net"), Trace::default());
        network.listen(2).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        Self { network, runtime: runtime.unwrap(), now_ns: 0 }
    }

    fn advance(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ns += MS;
            self.network.advance(self.now_ns);
            self.runtime.block_on(tokio::task::yield_now());
            self.runtime.block_on(tokio::time::advance(std::time::Duration::from_millis(1)));
        }
    }

    fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Slot<T> {
        let slot: Slot<T> = Arc::default();
        let filled = slot.clone();
        self.runtime.spawn(async move {
            let done = work.await;
            *filled.lock().unwrap() = Some(done);
        });
        slot
    }

    fn connected(&mut self) -> (Socket, Socket) {
        let network = self.network.clone();
        let near = self.spawn(network.connect(1, &address(2)));
        let far = self.spawn(async move { poll_fn(|context| network.poll_accept(2, context)).await });
        self.advance(5);
        let near = near.lock().unwrap().take().expect("connected").unwrap();
        let (far, from) = far.lock().unwrap().take().expect("accepted").unwrap();
        assert_eq!(from, 1);
        (near, far)
    }

    fn read(&self, mut end: Socket) -> Slot<(io::Result<Vec<u8>>, Socket)> {
        self.spawn(async move {
            let mut buffer = vec![0; 1 << 20];
            let read = end.read(&mut buffer).await.map(|count| buffer[..count].to_vec());
            (read, end)
        })
    }

    fn write(&self, mut end: Socket, bytes: &'static [u8]) -> Slot<(io::Result<()>, Socket)> {
        self.spawn(async move { (end.write_all(bytes).await, end) })
    }
}

fn taken<T>(slot: &Slot<T>) -> Option<T> {
    slot.lock().unwrap().take()
}

fn cut() -> Link {
    Link { cut: true, ..Link::default() }
}

#[test]
fn bytes_arrive_in_order_and_after_the_latency() {
    let mut fixture = Fixture::new();
    let slow = Link { latency_ns: 10 * MS, jitter_ns: 0, ..Link::default() };
    let (near, far) = fixture.connected();
    fixture.network.set_link(1, 2, slow);
    let near = fixture.write(near, b"one");
    fixture.advance(1);
    let (_, near) = taken(&near).unwrap();
    fixture.network.set_link(1, 2, Link { latency_ns: 0, ..slow });
    let _near = fixture.write(near, b"two");
    let read = fixture.read(far);
    fixture.advance(8);
    assert!(taken(&read).is_none(), "too early");
    fixture.advance(5);
    assert_eq!(taken(&read).unwrap().0.unwrap(), b"onetwo");
}

#[test]
fn large_segment_blocks_only_its_connection_until_the_link_heals() {
    let mut fixture = Fixture::new();
    let (near, far) = fixture.connected();
    let (other_near, other_far) = fixture.connected();
    fixture.network.set_link(1, 2, Link { packet_bytes_max: Some(4), ..Link::default() });

    let near = fixture.write(near, b"large");
    fixture.advance(1);
    let (_, near) = taken(&near).unwrap();
    let _writes = [fixture.write(near, b"tiny"), fixture.write(other_near, b"tiny")];
    let (read, other_read) = (fixture.read(far), fixture.read(other_far));
    fixture.advance(1000);
    assert!(taken(&read).is_none(), "a small segment has overtaken the large one");
    assert_eq!(taken(&other_read).unwrap().0.unwrap(), b"tiny");

    fixture.network.set_link(1, 2, Link::default());

    // A retransmission takes up to 200 ms.
    fixture.advance(210);
    assert_eq!(taken(&read).unwrap().0.unwrap(), b"largetiny");
}

#[test]
fn cut_link_delays_only_its_direction() {
    let mut fixture = Fixture::new();
    let (near, far) = fixture.connected();
    fixture.network.set_link(1, 2, cut());
    let near = fixture.write(near, b"late");
    let far = fixture.write(far, b"free");
    fixture.advance(100);
    let near = taken(&near).unwrap().1;
    let far = taken(&far).unwrap().1;
    let back = fixture.read(near);
    let there = fixture.read(far);
    fixture.advance(100);
    assert_eq!(taken(&back).unwrap().0.unwrap(), b"free");
    assert!(taken(&there).is_none());
    fixture.network.set_link(1, 2, Link::default());
    fixture.advance(250);
    assert_eq!(taken(&there).unwrap().0.unwrap(), b"late");
}

#[test]
fn a_writer_waits_once_the_window_is_full() {
    let mut fixture = Fixture::new();
    let (near, far) = fixture.connected();

    // The window has 256 KiB.
    let writing = fixture.write(near, &[7; 1 << 20]);
    // Delivered data is acknowledged even if it is not read, so cut the return link to keep the window full.
    fixture.network.set_link(2, 1, cut());
    fixture.advance(100);
    assert!(taken(&writing).is_none());
    fixture.network.set_link(2, 1, Link::default());
    fixture.advance(300);
    assert!(taken(&writing).is_some());
    drop(far);
}

#[test]
fn connect_is_refused_without_listener_and_hangs_without_power() {
    let mut fixture = Fixture::new();
    let refused = fixture.spawn(fixture.network.connect(1, &address(3)));
    fixture.advance(5);
    assert_eq!(taken(&refused).unwrap().err().unwrap().kind(), io::ErrorKind::ConnectionRefused);

    // Machine 2 loses power.
    fixture.network.crash(2, true);
    let silence = fixture.spawn(fixture.network.connect(1, &address(2)));
    fixture.advance(500);
    assert!(taken(&silence).is_none());
    fixture.network.power_on(2);
    fixture.network.listen(2).unwrap();
    fixture.advance(5);
    assert!(taken(&silence).unwrap().is_ok());
}

#[test]
fn killed_peer_is_detected_but_powered_off_peer_is_not() {
    for power_lost in [false, true] {
        let mut fixture = Fixture::new();
        let (near, far) = fixture.connected();
        fixture.network.crash(2, power_lost);
        drop(far);
        let read = fixture.read(near);
        fixture.advance(500);
        let detected =
            taken(&read).map(|(read, _)| read.is_err() || read.is_ok_and(|bytes| bytes.is_empty()));
        assert_eq!(detected, (!power_lost).then_some(true));
    }
}

#[test]
fn a_half_open_connection_is_reset_when_the_machine_is_back() {
    let mut fixture = Fixture::new();
    let (near, _far) = fixture.connected();

    // Machine 2 loses power, which leaves its connections half-open.
    fixture.network.crash(2, true);
    let near = fixture.write(near, b"hello?");
    fixture.advance(100);
    let read = fixture.read(taken(&near).unwrap().1);
    fixture.advance(400);
    assert!(taken(&read).is_none());
    fixture.network.power_on(2);
    fixture.advance(300);
    assert!(taken(&read).unwrap().0.is_err());
}

#[test]
fn a_broken_connection_fails_at_both_ends() {
    let mut fixture = Fixture::new();
    let (near, far) = fixture.connected();
    assert!(fixture.network.reset_one(&mut Seed(1).stream("reset")));
    let near = fixture.read(near);
    let far = fixture.write(far, b"x");
    fixture.advance(2);
    assert!(taken(&near).unwrap().0.is_err() && taken(&far).unwrap().0.is_err());
}

#[test]
fn refusing_link_resets_connections_and_refuses_new_ones() {
    let mut fixture = Fixture::new();
    let (near, far) = fixture.connected();
    fixture.network.set_link(1, 2, Link { refuses: true, ..Link::default() });
    let near = fixture.read(near);
    let far = fixture.read(far);
    let refused = fixture.spawn(fixture.network.connect(1, &address(2)));
    fixture.advance(5);
    assert!(taken(&near).unwrap().0.is_err() && taken(&far).unwrap().0.is_err());
    assert_eq!(taken(&refused).unwrap().err().unwrap().kind(), io::ErrorKind::ConnectionRefused);
    fixture.network.set_link(1, 2, Link::default());
    let welcome = fixture.spawn(fixture.network.connect(1, &address(2)));
    fixture.advance(5);
    assert!(taken(&welcome).unwrap().is_ok());
}
