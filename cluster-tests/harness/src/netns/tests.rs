//! Tests with real namespaces and packets.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::conditions::Links;
use super::link::{Conditions, Cut};
use super::*;

const NODE: u64 = 1;
/// A timeout that a healthy link never reaches, even on a busy machine.
const LONG: Duration = Duration::from_secs(10);
/// How long to wait to confirm that a cut link is silent.
const SILENCE: Duration = Duration::from_millis(500);

/// A network with one node that runs an echo program.
struct Echo {
    stream: TcpStream,
    program: Child,
    network: Network,
}

impl Echo {
    fn start() -> Self {
        available().unwrap();
        let mut network = Network::new(1).unwrap();
        network.add(NODE).unwrap();
        let listener = TcpListener::bind((network.address(CLIENTS), 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let script =
            format!("exec 3<>/dev/tcp/{}/{}; echo up >&3; cat <&3 >&3", address.ip(), address.port());
        let enter = network.enter(NODE);
        let mut program = Command::new(&enter[0]);
        program.args(&enter[1..]).args(["bash", "-c", &script]).stderr(Stdio::null());
        let program = program.spawn().unwrap();
        let (mut stream, from) = listener.accept().unwrap();
        assert_eq!(from.ip(), network.address(NODE));
        stream.set_read_timeout(Some(LONG)).unwrap();
        stream.set_nodelay(true).unwrap();
        let mut greeting = [0; 3];
        stream.read_exact(&mut greeting).unwrap();
        assert_eq!(&greeting, b"up\n");
        Self { stream, program, network }
    }

    /// Adds a fault with the id 7, by which a test can remove it.
    fn add_fault(&self, links: &[(End, End)], conditions: Conditions) {
        self.network
            .update_faults(|weather| weather.add(7, Links::from_iter(links.iter().copied()), conditions));
    }

    fn round_trip(&mut self) -> std::io::Result<Duration> {
        let started = Instant::now();
        self.stream.write_all(b"x")?;
        self.stream.read_exact(&mut [0])?;
        Ok(started.elapsed())
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        self.program.kill().unwrap();
        self.program.wait().unwrap();
    }
}

#[test]
#[ignore = "needs root, /dev/net/tun and ip"]
fn cut_link_is_silent_until_healed() {
    let mut echo = Echo::start();
    echo.round_trip().unwrap();
    for link in [(NODE, CLIENTS), (CLIENTS, NODE)] {
        echo.add_fault(&[link], Conditions::cut(Cut::Silent));
        echo.stream.set_read_timeout(Some(SILENCE)).unwrap();
        let failed = echo.round_trip().unwrap_err();
        assert!(matches!(failed.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{failed}");
        echo.network.update_faults(NetworkFaults::clear);
        echo.stream.set_read_timeout(Some(LONG)).unwrap();

        // TCP retransmits what the cut link dropped, so the echo arrives now.
        echo.stream.read_exact(&mut [0]).unwrap();
    }
}

#[test]
#[ignore = "needs root, /dev/net/tun and ip"]
fn delay_applies_to_one_direction() {
    let mut echo = Echo::start();
    let delay = Duration::from_millis(120);
    echo.add_fault(&[(NODE, CLIENTS)], Conditions { delay, ..Conditions::default() });

    // The fastest of ten round trips tolerates a busy machine. A delay in both directions would double it.
    let took: Duration = (0..10).map(|_| echo.round_trip().unwrap()).min().unwrap();
    assert!((delay..2 * delay).contains(&took), "{took:?}");

    echo.network.update_faults(|weather| weather.remove(7));
    let took: Duration = (0..10).map(|_| echo.round_trip().unwrap()).min().unwrap();
    assert!(took < delay, "{took:?}");
}

#[test]
#[ignore = "needs root, /dev/net/tun and ip"]
fn tcp_survives_loss_duplication_and_reordering() {
    let mut echo = Echo::start();
    let bad = Conditions { loss: 0.05, duplicate: 0.2, reorder: 0.2, ..Conditions::default() };
    echo.add_fault(&[(NODE, CLIENTS), (CLIENTS, NODE)], bad);
    let sent: Vec<u8> = (0..100_000u32).map(|i| (i % 251) as u8).collect();
    let mut back = vec![0; sent.len()];
    let mut writer = echo.stream.try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| writer.write_all(&sent).unwrap());
        echo.stream.read_exact(&mut back).unwrap();
    });
    assert_eq!(back, sent);
}

#[test]
#[ignore = "needs root, /dev/net/tun and ip"]
fn reset_closes_senders_connection() {
    let mut echo = Echo::start();
    echo.add_fault(&[(CLIENTS, NODE)], Conditions::cut(Cut::Reset));
    let failed = echo.round_trip().unwrap_err();
    assert_eq!(failed.kind(), ErrorKind::ConnectionReset);
}

#[test]
#[ignore = "needs root, /dev/net/tun and ip"]
fn dropping_network_removes_namespaces_and_devices() {
    let echo = Echo::start();
    let name = echo.network.name(NODE);
    let device = echo.network.device(CLIENTS);
    let names = |list: String| list.lines().filter(|line| line.split(' ').next() == Some(&name)).count();
    assert_eq!(names(shell::run("ip", &["netns", "list"], "").unwrap()), 1);
    drop(echo);
    assert_eq!(names(shell::run("ip", &["netns", "list"], "").unwrap()), 0);
    assert!(!shell::run("ip", &["link"], "").unwrap().contains(&device));
}
