//! Tests of when calls end and when peers are dialled. They run in virtual time, so all times are exact.
//!
//! Node 1 is a real transport. The tests play node 2 by hand, so that it can stop reading or die.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::super::identity::handshake::Welcome;
use super::super::options::{BACKOFF_MAX, REDIAL_FOR, Tuning};
use super::super::wire::connection::FrameReader;
use super::super::wire::frame::{FrameKind, PeerFrame};
use super::super::wire::memory_net::MemoryNet;
use super::super::{CallError, Lane, SimulatedListener, SimulatedNet as _, SimulatedStream, Transport};
use super::harness::{HELLO, LONG, call, echo, start_on};

const MS: Duration = Duration::from_millis(1);
/// The largest frame that node 2 reads.
const SMALL_FRAME_BYTES_MAX: usize = 4 << 10;

fn address(node: u8) -> SocketAddr {
    ([10, 0, 0, node], 4200).into()
}

/// Returns node 1, which knows the address of node 2.
async fn start_caller(network: &MemoryNet) -> Transport {
    let one = start_on(network.net(), 1, address(1), Tuning::default(), echo()).await;
    one.set_peer(2, &address(2).to_string());
    one
}

/// Calls node 2 on the control lane. Returns the result, and the time that it took.
async fn timed_call(one: &Transport) -> (Result<Bytes, CallError>, Duration) {
    let started = Instant::now();
    (call(one, 2, "x").await, started.elapsed())
}

/// Node 2's end of a connection.
struct Accepted {
    stream: Box<dyn SimulatedStream>,
    reader: FrameReader,
}

impl Accepted {
    async fn welcome(listener: &mut dyn SimulatedListener) -> Self {
        let mut this = Self { stream: listener.accept().await.unwrap(), reader: FrameReader::default() };
        this.read(FrameKind::Hello).await.unwrap();

        let welcome = Welcome {
            node: 2,
            cluster: 0,
            process: HELLO.process,
            moves: HELLO.moves,
            version: HELLO.version,
        };
        this.write(PeerFrame::control(FrameKind::Welcome, welcome.to_bytes())).await;
        this
    }

    /// Returns the next frame of this kind, or `None` at a large frame or at the end of the connection.
    async fn read(&mut self, kind: FrameKind) -> Option<PeerFrame> {
        loop {
            let frame = self.reader.read(&mut self.stream, SMALL_FRAME_BYTES_MAX).await.ok()?;
            if frame.kind == kind {
                return Some(frame);
            }
        }
    }

    async fn write(&mut self, frame: PeerFrame) {
        self.stream.write_all(&frame.to_bytes()).await.unwrap();
    }

    /// Echoes calls up to the first large one. Then it stops reading, but keeps the connection open.
    async fn echo_small_calls(mut self) {
        while let Some(call) = self.read(FrameKind::Call).await {
            self.write(PeerFrame { kind: FrameKind::Response, ..call }).await;
        }
        pending().await
    }
}

/// Serves all connections of a listener in the background.
fn serve_small_calls(mut listener: Box<dyn SimulatedListener>) {
    tokio::spawn(async move {
        loop {
            tokio::spawn(Accepted::welcome(&mut *listener).await.echo_small_calls());
        }
    });
}

#[tokio::test(start_paused = true)]
async fn stalled_lane_does_not_block_the_other() {
    let network = MemoryNet::default();
    serve_small_calls(network.listen(address(2)).unwrap());
    let one = start_caller(&network).await;

    let body = Bytes::from(vec![0; 1 << 20]);
    let stalled = join_all((0..2).map(|_| one.call(2, Lane::Bulk, 0, body.clone(), LONG)));
    let beside = async {
        // Virtual time advances only when all tasks wait, so the large calls have filled their connection.
        sleep(MS).await;
        timed_call(&one).await
    };

    tokio::select! {
        biased;
        _ = stalled => panic!("the small call has waited for the large ones"),
        small = beside => assert_eq!(small, (Ok(Bytes::from("x")), Duration::ZERO)),
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_peer_dies_is_lost_at_once() {
    let network = MemoryNet::default();
    let mut listener = network.listen(address(2)).unwrap();
    let one = start_caller(&network).await;

    let die = async move {
        let mut accepted = Accepted::welcome(&mut *listener).await;
        accepted.read(FrameKind::Call).await.unwrap();
        sleep(10 * MS).await;
    };
    let ((result, took), ()) = tokio::join!(timed_call(&one), die);

    assert!(matches!(result, Err(CallError::Lost(_))), "{result:?}");
    assert_eq!(took, 10 * MS);
}

#[tokio::test(start_paused = true)]
async fn calls_fail_after_the_dial_timeout_without_a_welcome() {
    let network = MemoryNet::default();
    let _listener = network.listen(address(2)).unwrap();
    let one = start_caller(&network).await;

    // A call whose own timeout ends during the dial was not sent either.
    let short = one.call(2, Lane::Control, 0, Bytes::new(), MS);
    let (short, (long, took)) = tokio::join!(short, timed_call(&one));

    for result in [short, long] {
        assert!(matches!(result, Err(CallError::NotSent(_))), "{result:?}");
    }
    assert_eq!(took, Tuning::default().dial);
}

#[tokio::test(start_paused = true)]
async fn unused_peer_is_not_redialled_until_called() {
    let network = MemoryNet::default();
    let one = start_caller(&network).await;
    assert!(matches!(call(&one, 2, "x").await, Err(CallError::NotSent(_))));

    // The link notices that it is unused at the end of a backoff.
    sleep(REDIAL_FOR + 2 * BACKOFF_MAX).await;
    let mut listener = network.listen(address(2)).unwrap();
    assert!(timeout(REDIAL_FOR, listener.accept()).await.is_err(), "the peer was dialled without a call");

    // Once idle, the link makes calls wait for a new connection instead of failing them at once.
    serve_small_calls(listener);
    assert_eq!(timed_call(&one).await, (Ok(Bytes::from("x")), Duration::ZERO));
}
