//! The messages of the peer handshake: each end identifies its node and cluster, and both check that they
//! may communicate. The dialling end sends a hello, and the accepting end responds with a welcome. This
//! module does no I/O.
//!
//! ```text
//! hello    magic [8] | version u16 | lane u8 | node u64 | cluster u128 | expected u64 | process u64
//!          | move count u64 | move ids
//! welcome  node u64 | cluster u128 | process u64 | move count u64 | version u16 | move ids
//! ```
//! Cluster 0 means "not in a cluster yet". `expected` is the node that the dialling end wants to reach, and
//! 0 means "any node at this address". `process` is the sender's process number. Magic and version come first
//! and are checked first, so that later versions may change the rest. Version 3 sends no
//! [move ids](super::moves), nor a version in its welcome, and ignores those of others.

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use quorate_primitives::version::{ClusterVersion, Gate, PROTOCOL_VERSION};
use quorate_primitives::{NodeId, mutant};

use super::moves::DirectoryMoves;
use crate::peer::Lane;
use crate::peer::context::TransportContext;

/// Builds before 0.1.0 used another magic number, so their versions cannot be mistaken for these.
const MAGIC: [u8; 8] = *b"QRPEER\r\n";
/// The next build can run at this build's version.
const NEWEST_SUPPORTED: u16 = PROTOCOL_VERSION + 1;

/// The reason why two nodes refuse each other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("not a Quorate peer")]
    Magic,
    /// [`version_in_refusal`] parses this text, also that of other builds, so it must not change.
    #[error("protocol version {theirs} is not supported; this node supports {oldest}..={NEWEST_SUPPORTED}")]
    Version { theirs: u16, oldest: u16 },
    #[error("cluster id mismatch: got {theirs:032x}, but this node belongs to {ours:032x}")]
    Cluster { theirs: u128, ours: u128 },
    #[error("the address belongs to node {is}, not node {expected}")]
    Node { is: NodeId, expected: NodeId },
    #[error("cannot relay to node {to}: {why}")]
    Relay { to: NodeId, why: String },
    #[error("node {0} has run in two processes at once, so its cluster refuses it")]
    Duplicated(NodeId),
    /// Contains the address of the other process.
    #[error("another process is already connected as this node, at {0}")]
    Incumbent(String),
    #[error(
        "node {node} has made its move number {count} with another data directory than that of this process"
    )]
    Outdated { node: NodeId, count: u64 },
    #[error("malformed handshake message")]
    Malformed,
}

impl From<TryGetError> for HandshakeError {
    fn from(_: TryGetError) -> Self {
        Self::Malformed
    }
}

/// Returns the protocol version of a peer that has refused this node for its version. The range in the text
/// of [`HandshakeError::Version`] ends with the one after it.
pub(crate) fn version_in_refusal(reason: &str) -> Option<u16> {
    let (_, newest_supported) = reason.strip_prefix("protocol version ")?.rsplit_once("..=")?;
    newest_supported.parse::<u16>().ok()?.checked_sub(1)
}

/// Refuses a peer whose build is older than `oldest`, or too new.
pub(crate) fn check_version(theirs: u16, oldest: u16) -> Result<(), HandshakeError> {
    if (oldest..=NEWEST_SUPPORTED).contains(&theirs) {
        Ok(())
    } else {
        Err(HandshakeError::Version { theirs, oldest })
    }
}

/// Refuses two nodes of different clusters. A node without a cluster may communicate with any other.
pub(crate) fn same_cluster(ours: u128, theirs: u128) -> Result<(), HandshakeError> {
    // A deliberate bug that tests can switch on. Ordinary builds omit it.
    mutant!(AcceptLostNode => return Ok(()));
    if ours != 0 && theirs != 0 && ours != theirs {
        return Err(HandshakeError::Cluster { theirs, ours });
    }
    Ok(())
}

/// The first message of the dialling end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The class of traffic that this connection will carry.
    pub(crate) lane: Lane,
    pub(crate) node: NodeId,
    pub(crate) cluster: u128,
    pub(crate) expected: NodeId,
    pub(crate) version: u16,
    /// A random number that distinguishes processes with the same node id.
    pub(crate) process: u64,
    pub(crate) moves: DirectoryMoves,
}

impl Hello {
    /// Returns this node's hello to `expected`.
    pub(crate) fn new(context: &TransportContext, lane: Lane, expected: NodeId) -> Self {
        let (node, cluster, process) = (context.node, context.cluster(), context.status.process);
        Self { lane, node, cluster, expected, version: PROTOCOL_VERSION, process, moves: context.moves.own() }
    }

    pub(crate) fn to_bytes(self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_slice(&MAGIC);
        out.put_u16_le(self.version);
        out.put_u8(self.lane as u8);
        out.put_u64_le(self.node);
        out.put_u128_le(self.cluster);
        out.put_u64_le(self.expected);
        out.put_u64_le(self.process);
        out.put_u64_le(self.moves.latest.count);
        self.moves.put_ids(&mut out);
        out.freeze()
    }

    pub(crate) fn from_bytes(mut body: Bytes) -> Result<Self, HandshakeError> {
        let mut magic = [0; MAGIC.len()];
        body.try_copy_to_slice(&mut magic)?;
        if magic != MAGIC {
            return Err(HandshakeError::Magic);
        }
        let version = body.try_get_u16_le()?;
        check_version(version, ClusterVersion::PREVIOUS.0)?;

        let lane = match body.try_get_u8()? {
            0 => Lane::Control,
            1 => Lane::Bulk,
            2 => Lane::Liveness,
            _ => return Err(HandshakeError::Malformed),
        };
        let node = body.try_get_u64_le()?;
        let cluster = body.try_get_u128_le()?;
        let expected = body.try_get_u64_le()?;
        let process = body.try_get_u64_le()?;
        let moves = DirectoryMoves::read_ids(body.try_get_u64_le()?, body)?;
        Ok(Self { lane, node, cluster, expected, version, process, moves })
    }

    /// Checks on the accepting node whether it may communicate with the sender of this hello.
    pub(crate) fn accept(&self, node: NodeId, cluster: u128) -> Result<(), HandshakeError> {
        if self.expected != 0 && self.expected != node {
            return Err(HandshakeError::Node { is: node, expected: self.expected });
        }
        same_cluster(cluster, self.cluster)
    }
}

/// The accepting end's response to a valid hello.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Welcome {
    pub(crate) node: NodeId,
    pub(crate) cluster: u128,
    pub(crate) process: u64,
    pub(crate) moves: DirectoryMoves,
    /// The sender's protocol version.
    pub(crate) version: u16,
}

impl Welcome {
    pub(crate) fn to_bytes(self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64_le(self.node);
        out.put_u128_le(self.cluster);
        out.put_u64_le(self.process);
        out.put_u64_le(self.moves.latest.count);
        if ClusterVersion(self.version).has(Gate::VERSION_IN_WELCOME) {
            out.put_u16_le(self.version);
            self.moves.put_ids(&mut out);
        }
        out.freeze()
    }

    pub(crate) fn from_bytes(mut body: Bytes) -> Result<Self, HandshakeError> {
        let node = body.try_get_u64_le()?;
        let cluster = body.try_get_u128_le()?;
        let process = body.try_get_u64_le()?;
        let move_count = body.try_get_u64_le()?;
        let version = if body.is_empty() { ClusterVersion::V3.0 } else { body.try_get_u16_le()? };
        Ok(Self { node, cluster, process, moves: DirectoryMoves::read_ids(move_count, body)?, version })
    }

    /// Checks on the dialling node whether it reached the node it expected.
    pub(crate) fn accept(&self, hello: &Hello, cluster: u128) -> Result<(), HandshakeError> {
        if hello.expected != 0 && hello.expected != self.node {
            return Err(HandshakeError::Node { is: self.node, expected: hello.expected });
        }
        same_cluster(cluster, self.cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::super::moves::tests::{moved, pending};
    use super::*;

    const HELLO: Hello = Hello {
        lane: Lane::Bulk,
        node: 3,
        cluster: 77,
        expected: 1,
        version: PROTOCOL_VERSION,
        process: 5,
        moves: DirectoryMoves::without_ids(4),
    };
    const WELCOME: Welcome =
        Welcome { node: 1, cluster: 77, process: 6, moves: DirectoryMoves::without_ids(2), version: 3 };

    #[test]
    fn hello_and_welcome_round_trip_and_reject_truncation() {
        assert_eq!(Hello::from_bytes(HELLO.to_bytes()), Ok(HELLO));
        let welcome = Welcome { cluster: u128::MAX, version: PROTOCOL_VERSION, ..WELCOME };
        assert_eq!(Welcome::from_bytes(welcome.to_bytes()), Ok(welcome));
        for cut in 0..HELLO.to_bytes().len() {
            assert_eq!(Hello::from_bytes(HELLO.to_bytes().slice(..cut)), Err(HandshakeError::Malformed));
        }
    }

    /// An older build reads only the beginning, so that must be the message that it would send itself.
    #[test]
    fn move_ids_follow_the_messages_of_older_builds() {
        let moves = pending(moved(3, 30), 40);
        let hello = Hello { moves, ..HELLO };
        assert!(hello.to_bytes().starts_with(&HELLO.to_bytes()));
        assert_eq!(Hello::from_bytes(hello.to_bytes()), Ok(hello));

        let older = Welcome { moves: HELLO.moves, version: PROTOCOL_VERSION, ..WELCOME };
        let welcome = Welcome { moves, ..older };
        assert!(welcome.to_bytes().starts_with(&older.to_bytes()));
        assert_eq!(Welcome::from_bytes(welcome.to_bytes()), Ok(welcome));

        for cut in HELLO.to_bytes().len() + 1..hello.to_bytes().len() {
            assert_eq!(Hello::from_bytes(hello.to_bytes().slice(..cut)), Err(HandshakeError::Malformed));
        }
    }

    #[test]
    fn adjacent_protocol_versions_are_accepted() {
        let before = PROTOCOL_VERSION - 1;
        let after = PROTOCOL_VERSION + 1;
        for (theirs, expected) in [
            (before - 1, Err(HandshakeError::Version { theirs: before - 1, oldest: before })),
            (before, Ok(Hello { version: before, ..HELLO })),
            (PROTOCOL_VERSION, Ok(HELLO)),
            (after, Ok(Hello { version: after, ..HELLO })),
            (after + 1, Err(HandshakeError::Version { theirs: after + 1, oldest: before })),
        ] {
            let mut wire = HELLO.to_bytes().to_vec();

            // The version follows the eight bytes of the magic number.
            wire[8..10].copy_from_slice(&u16::to_le_bytes(theirs));
            assert_eq!(Hello::from_bytes(wire.into()), expected);
        }
    }

    /// Nodes of adjacent releases exchange these bytes, so they must not change.
    #[test]
    fn handshake_of_released_versions_is_stable() {
        let hello = Hello { version: 3, ..HELLO };
        let wire = [
            &b"QRPEER\r\n"[..],
            &[3, 0],                                            // version
            &[1],                                               // lane
            &[3, 0, 0, 0, 0, 0, 0, 0],                          // node
            &[77, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], // cluster
            &[1, 0, 0, 0, 0, 0, 0, 0],                          // expected node
            &[5, 0, 0, 0, 0, 0, 0, 0],                          // process
            &[4, 0, 0, 0, 0, 0, 0, 0],                          // moves
        ]
        .concat();
        assert_eq!(hello.to_bytes(), wire);

        // The hello of version 4 differs only in its number. That of version 3 is refused by name.
        let of_version_4 = [&wire[..8], &[4, 0], &wire[10..]].concat();
        assert_eq!(Hello::from_bytes(of_version_4.into()), Ok(Hello { version: 4, ..HELLO }));
        assert_eq!(Hello::from_bytes(wire.into()), Err(HandshakeError::Version { theirs: 3, oldest: 4 }));

        let wire =
            [&1_u64.to_le_bytes()[..], &77_u128.to_le_bytes(), &6_u64.to_le_bytes(), &2_u64.to_le_bytes()]
                .concat();
        assert_eq!(WELCOME.to_bytes(), wire);
        assert_eq!(Welcome::from_bytes(wire.into()), Ok(WELCOME));
    }

    #[test]
    fn refusal_reveals_the_version_of_its_sender() {
        let ours = HandshakeError::Version { theirs: 99, oldest: PROTOCOL_VERSION }.to_string();
        assert_eq!(version_in_refusal(&ours), Some(PROTOCOL_VERSION));

        let of_version_1 = "protocol version 3 is not supported; this node supports 0..=2";
        assert_eq!(version_in_refusal(of_version_1), Some(1));
        assert_eq!(version_in_refusal(&HandshakeError::Magic.to_string()), None);
    }

    #[test]
    fn prerelease_build_is_refused_whatever_its_version() {
        for version in [1, 2, 26] {
            let mut wire = Hello { version, ..HELLO }.to_bytes().to_vec();

            // The magic number of the builds before 0.1.0.
            wire[..8].copy_from_slice(b"quorate\0");
            assert_eq!(Hello::from_bytes(wire.into()), Err(HandshakeError::Magic));
        }
    }

    #[test]
    fn magic_and_version_are_checked_first() {
        let theirs = PROTOCOL_VERSION + 2;
        let mut wire = HELLO.to_bytes().to_vec();
        wire[8..10].copy_from_slice(&theirs.to_le_bytes());

        // Only the magic number and the version remain.
        wire.truncate(10);
        assert_eq!(
            Hello::from_bytes(wire.clone().into()),
            Err(HandshakeError::Version { theirs, oldest: PROTOCOL_VERSION - 1 })
        );
        wire[0] = b'q';
        assert_eq!(Hello::from_bytes(wire.into()), Err(HandshakeError::Magic));
    }

    #[test]
    fn clusters_must_be_the_same_once_both_have_one() {
        // The arguments are the accepting node and its cluster. Cluster 0 means that a node has none yet.
        assert!(HELLO.accept(1, 77).is_ok() && HELLO.accept(1, 0).is_ok());
        assert_eq!(HELLO.accept(1, 78), Err(HandshakeError::Cluster { theirs: 77, ours: 78 }));
        assert!(Hello { cluster: 0, ..HELLO }.accept(1, 78).is_ok());
        assert!(Welcome { cluster: 78, ..WELCOME }.accept(&HELLO, 77).is_err());
    }

    #[test]
    fn the_node_must_be_the_one_expected_if_any() {
        assert_eq!(HELLO.accept(2, 77), Err(HandshakeError::Node { is: 2, expected: 1 }));
        assert!(Hello { expected: 0, ..HELLO }.accept(2, 77).is_ok());
        assert!(Welcome { node: 2, ..WELCOME }.accept(&HELLO, 77).is_err());
    }
}
