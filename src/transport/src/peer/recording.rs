//! Compares the frames of the peer transport with their [recording](quorate_recording).

use bytes::{Bytes, BytesMut};
use quorate_primitives::version::PROTOCOL_VERSION;
use quorate_recording::{Recording, json, show};

use super::Lane;
use super::health::status::{Schedule, Status};
use super::identity::duplicate::ProcessIdentity;
use super::identity::handshake::{Hello, Welcome};
use super::identity::moves::DirectoryMoves;
use super::identity::moves::tests::{moved, pending};
use super::identity::quarantine::{self, ChallengeResponse, DuplicatedNodes};
use super::options::FRAGMENT_BYTES;
use super::routing::routes::Route;
use super::wire::fragment;
use super::wire::frame::{FrameKind, PeerFrame, Split, split};
use crate::limits::FRAME_BYTES_MAX;

/// Records an example of each kind of frame that a node accepts.
fn kinds(recording: &mut Recording) {
    for kind in (0..=u8::MAX).filter_map(FrameKind::from_wire) {
        let frame = PeerFrame { kind, service: 24, call: 300, body: "body".into() };
        let bytes = frame.to_bytes();
        recording.case(&format!("{kind:?} frame"), "header", show(&bytes));
        assert_eq!(split(&mut BytesMut::from(bytes), FRAME_BYTES_MAX), Ok(Split::Frame(frame)));
    }
}

fn handshakes(recording: &mut Recording) {
    for (name, lane) in [("control", Lane::Control), ("bulk", Lane::Bulk), ("liveness", Lane::Liveness)] {
        // The recorded version is fixed, so that raising the version does not count as a changed format.
        let hello = Hello {
            lane,
            node: 2,
            cluster: 77,
            expected: 1,
            version: PROTOCOL_VERSION,
            process: 5,
            moves: DirectoryMoves::without_ids(4),
        };
        recording.case("Hello frame", name, show(&Hello { version: 3, ..hello }.to_bytes()));
        assert_eq!(Hello::from_bytes(hello.to_bytes()), Ok(hello));
    }

    let moves = DirectoryMoves::without_ids(2);
    let welcome = Welcome { node: 1, cluster: 77, process: 6, moves, version: 3 };
    for (name, welcome) in [("body", welcome), ("body with a version", Welcome { version: 4, ..welcome })] {
        recording.case("Welcome frame", name, show(&welcome.to_bytes()));
        assert_eq!(Welcome::from_bytes(welcome.to_bytes()), Ok(welcome));
    }

    let identity = ProcessIdentity { node: 1, cluster: 77, process: 6, moves, is_serving: true };
    recording.case("Identity frame", "body", show(&identity.to_bytes()));
    assert_eq!(ProcessIdentity::from_bytes(identity.to_bytes()), Ok(identity));
}

fn move_ids(recording: &mut Recording) {
    let moves = pending(moved(3, 8), 9);
    let hello =
        Hello { lane: Lane::Control, node: 2, cluster: 77, expected: 1, version: 4, process: 5, moves };
    let welcome = Welcome { node: 1, cluster: 77, process: 6, moves, version: 4 };
    let identity = ProcessIdentity { node: 1, cluster: 77, process: 6, moves, is_serving: true };

    recording.case("Hello frame", "body with move ids", show(&hello.to_bytes()));
    recording.case("Welcome frame", "body with move ids", show(&welcome.to_bytes()));
    recording.case("Identity frame", "body with move ids", show(&identity.to_bytes()));
    assert_eq!(ProcessIdentity::from_bytes(identity.to_bytes()), Ok(identity));
}

fn statuses(recording: &mut Recording) {
    let link = json!({
        "route": {"Relay": 3}, "direct_ms": 4, "round_trip_ms": 5, "is_monitored": true, "is_narrow": false,
        "awaits_burst": true, "overdue_echoes": 6
    });
    let mut status = json!({
        "sent": {"process": 1, "uptime_us": 2}, "echo": [{"process": 3, "uptime_us": 4}, 5], "excused": 6,
        "flags": {"is_stalled": true, "wants_full_rate": false, "wants_pong": true, "arrived": [7, 8]},
        "acknowledged": {"links": 9, "report": 10}, "versions": {"links": 11, "report": 12},
        "links": {"2": link}, "report": "report"
    });
    let first = status.clone();

    // One sample cannot distinguish three flags.
    status["flags"]["is_stalled"] = false.into();
    status["links"]["2"]["is_monitored"] = false.into();
    recording.binary::<Status>("Status frame", &[first, status]);
    recording.binary::<Schedule>("Schedule after a status", &[json!({"is_quick": true, "is_extra": false})]);
    recording.variants::<Route>("Route");
}

#[test]
fn each_frame_matches_its_recording() {
    let mut recording = Recording::new(concat!(env!("CARGO_MANIFEST_DIR"), "/recordings/frames.txt"));
    kinds(&mut recording);
    handshakes(&mut recording);
    move_ids(&mut recording);
    statuses(&mut recording);

    let response = json!({"challenge": 300, "process": 6, "address": "a:2"});
    recording.case("Challenge frame", "number", show(&quarantine::challenge(300).to_bytes()));
    recording.binary::<ChallengeResponse>("ChallengeResponse frame", &[response]);
    recording.binary::<DuplicatedNodes>("DuplicatedNodes frame", &[json!({"2": ["a:2", "b:2"]})]);

    // A receiver refuses the announcement of a frame that fits into one fragment, so both must agree on
    // the size of a fragment.
    let body = Bytes::from(vec![7; FRAGMENT_BYTES + 1]);
    let large = PeerFrame { kind: FrameKind::Response, service: 24, call: 300, body };
    recording.case("BeginFragments frame", "smallest", show(&fragment::begin(&large).to_bytes()));
    recording.check();
}
