//! Frames, the units that peers exchange, and their encoding. This module does no I/O.
//!
//! ```text
//! length u32 | kind u8 | service u8 | call u64 | body    (little-endian; length counts what follows it)
//! ```
//! `service` is the kind of a call, which the layer above assigns. `call` is the number that matches a
//! response to its call.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::peer::Service;

/// The bytes of the length, the kind, the service and the call number.
pub(crate) const HEADER_BYTES: usize = LENGTH_BYTES + 1 + 1 + 8;
const LENGTH_BYTES: usize = 4;

/// The kind of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameKind {
    /// The first frame of the dialling end.
    Hello,
    /// The accepting end agrees to the connection.
    Welcome,
    /// The accepting end refuses the connection. The body gives the reason as text.
    Refuse,
    Call,
    Response,
    /// The call with the same number will get no response. The body gives the reason as text.
    Dropped,
    /// Shows that an idle connection still exists.
    Keepalive,
    /// The notice that the sender joined the cluster named in the body.
    Cluster,
    /// Announces a large frame that is sent in fragments.
    BeginFragments,
    Fragment,
    /// The sender's periodic status message.
    Status,
    /// Shows that calls on this connection can get a response. It is sent when a status message requests
    /// it.
    Pong,
    /// Replaces `Hello` if the dialling end wants to be relayed to the node whose id is the call number.
    RelayHello,
    /// Replaces `Hello` if the accepting end is to make the calls on this connection.
    ReverseHello,
    /// Replaces `Hello` if the dialling end only wants to know which process listens at the address.
    IdentityQuery,
    /// The response to `IdentityQuery`.
    Identity,
    /// Requests proof that the process at the other end still runs. The call number identifies the request.
    Challenge,
    /// The response to the `Challenge` with the same call number.
    ChallengeResponse,
    /// Lists the nodes that have run in two processes. It replaces `Welcome` if the dialling end is one of
    /// them.
    DuplicatedNodes,
    /// A call that tests the connection. The transport itself responds, with the same body.
    Echo,
    /// Requests a new connection in place of this one, because a certificate has changed.
    Reopen,
    /// Replaces `Welcome` if another process with the dialling end's id is connected and running. The body
    /// gives the address of that process as text.
    Incumbent,
    /// Replaces `Welcome` if the dialling end's node has since moved with another data directory. The call
    /// number is the move count of that directory.
    Outdated,
}

impl FrameKind {
    const ALL: [Self; 23] = [
        Self::Hello,
        Self::Welcome,
        Self::Refuse,
        Self::Call,
        Self::Response,
        Self::Dropped,
        Self::Keepalive,
        Self::Cluster,
        Self::BeginFragments,
        Self::Fragment,
        Self::Status,
        Self::Pong,
        Self::RelayHello,
        Self::ReverseHello,
        Self::IdentityQuery,
        Self::Identity,
        Self::Challenge,
        Self::ChallengeResponse,
        Self::DuplicatedNodes,
        Self::Echo,
        Self::Reopen,
        Self::Incumbent,
        Self::Outdated,
    ];

    pub(crate) fn from_wire(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&kind| kind as u8 == byte)
    }
}

/// One frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerFrame {
    pub(crate) kind: FrameKind,
    pub(crate) service: Service,
    pub(crate) call: u64,
    pub(crate) body: Bytes,
}

/// The reason why received bytes are not a valid frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("a frame of {bytes} bytes, at most {max} are allowed")]
    TooLarge { bytes: usize, max: usize },
    #[error("an HTTP response, so this is an HTTP port; use the node's peer port (--peer, 7170 by default)")]
    HttpResponse,
    #[error("a Redis error, so this is a Redis port; use the node's peer port (--peer, 7170 by default)")]
    RedisError,
    #[error("a TLS message, but this node uses no TLS with its peers; give all nodes the same TLS settings")]
    TlsRecord,
    #[error(
        "text that begins with \"{}\", so it is not a Quorate peer; nodes must use each other's peer ports \
         (--peer), and clients the HTTP or Redis port",
        .0.escape_ascii()
    )]
    Text([u8; LENGTH_BYTES]),
    #[error("a frame shorter than its header")]
    TooShort,
    #[error("a frame of unknown kind {0}")]
    UnknownKind(u8),
    #[error("a fragment that does not match its announcement")]
    BadFragment,
    #[error("a malformed status message")]
    BadStatus,
    #[error("a malformed {0:?} frame")]
    BadBody(FrameKind),
}

impl PeerFrame {
    /// Returns a frame of the transport itself, whose service and call number are 0.
    pub(crate) fn control(kind: FrameKind, body: Bytes) -> Self {
        Self { kind, service: 0, call: 0, body }
    }

    pub(crate) fn wire_bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }

    pub(crate) fn put_header(&self, out: &mut BytesMut) {
        let length = self.wire_bytes() - LENGTH_BYTES;
        out.put_u32_le(
            u32::try_from(length).expect("frames are checked against FRAME_BYTES_MAX when queued"),
        );
        out.put_u8(self.kind as u8);
        out.put_u8(self.service);
        out.put_u64_le(self.call);
    }

    /// Encodes the whole frame. This is for the few frames that do not go through a queue.
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.wire_bytes());
        self.put_header(&mut out);
        out.put_slice(&self.body);
        out.freeze()
    }
}

/// The result of [`split`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Split {
    Frame(PeerFrame),
    /// The buffer needs at least this many more bytes.
    More(usize),
}

/// Splits the first frame off `buffer` without copying its body. The length is checked as soon as it has
/// arrived, so a frame that is too large costs nothing.
pub(crate) fn split(buffer: &mut BytesMut, frame_bytes_max: usize) -> Result<Split, FrameError> {
    let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() else {
        return Ok(Split::More(HEADER_BYTES - buffer.len()));
    };
    let bytes = LENGTH_BYTES.saturating_add(u32::from_le_bytes(*length) as usize);
    if bytes > frame_bytes_max {
        let too_large = FrameError::TooLarge { bytes, max: frame_bytes_max };
        return Err(other_protocol(*length).unwrap_or(too_large));
    }
    if bytes < HEADER_BYTES {
        return Err(FrameError::TooShort);
    }
    if buffer.len() < bytes {
        return Ok(Split::More(bytes - buffer.len()));
    }
    let mut rest = buffer.split_to(bytes).freeze();
    rest.advance(LENGTH_BYTES);
    let kind = rest.get_u8();
    let kind = FrameKind::from_wire(kind).ok_or(FrameError::UnknownKind(kind))?;
    Ok(Split::Frame(PeerFrame { kind, service: rest.get_u8(), call: rest.get_u64_le(), body: rest }))
}

/// Recognises the first bytes of another protocol, which read as the length of a very large frame.
fn other_protocol(start: [u8; LENGTH_BYTES]) -> Option<FrameError> {
    let is_text = start.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    match &start {
        b"HTTP" => Some(FrameError::HttpResponse),
        [b'-', ..] if is_text => Some(FrameError::RedisError),
        // A TLS record begins with its type, here an alert or a handshake, and the major version 3.
        [0x15 | 0x16, 3, ..] => Some(FrameError::TlsRecord),
        _ => is_text.then_some(FrameError::Text(start)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_protocols_are_named() {
        let cases: [(&[u8], &str); 6] = [
            (b"HTTP/1.1 400", "an HTTP port"),
            (b"-ERR unknown", "a Redis port"),
            (b"\x16\x03\x01\x02\x00", "the same TLS settings"),
            (b"SSH-2.0", r#"begins with "SSH-""#),
            (b"*1\r\n$4", r#"begins with "*1\r\n""#),
            (b"\0\0\0\x7f", "a frame of 2130706436 bytes"),
        ];

        for (start, expected) in cases {
            let error = split(&mut BytesMut::from(start), 1024).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    fn frame(body: &'static [u8]) -> PeerFrame {
        PeerFrame { kind: FrameKind::Call, service: 7, call: u64::MAX - 1, body: Bytes::from_static(body) }
    }

    #[test]
    fn frames_are_reassembled_from_any_split() {
        let wire = [frame(b"one").to_bytes(), frame(b"").to_bytes()].concat();
        for cut in 0..wire.len() {
            let mut buffer = BytesMut::from(&wire[..cut]);
            let mut found = Vec::new();
            for part in [&wire[cut..], &[]] {
                while let Split::Frame(frame) = split(&mut buffer, 100).unwrap() {
                    found.push(frame);
                }
                buffer.extend_from_slice(part);
            }
            assert_eq!(found, [frame(b"one"), frame(b"")], "cut at {cut}");
        }
    }

    #[test]
    fn every_kind_survives_the_wire() {
        for kind in FrameKind::ALL {
            let sent = PeerFrame::control(kind, Bytes::from_static(b"x"));
            let mut buffer = BytesMut::from(&sent.to_bytes()[..]);
            assert_eq!(split(&mut buffer, 100), Ok(Split::Frame(sent)));
        }
    }

    #[test]
    fn size_limit_is_checked_from_the_length_prefix() {
        let wire = frame(b"body").to_bytes();
        let max = wire.len();
        assert!(matches!(split(&mut BytesMut::from(&wire[..]), max), Ok(Split::Frame(_))));

        // Only the four bytes of the length have arrived.
        let mut start = BytesMut::from(&wire[..4]);
        assert_eq!(split(&mut start, max - 1), Err(FrameError::TooLarge { bytes: max, max: max - 1 }));
    }

    #[test]
    fn malformed_frames_are_rejected() {
        assert_eq!(split(&mut BytesMut::from(&[0, 0, 0, 0][..]), 100), Err(FrameError::TooShort));
        let mut wire = frame(b"").to_bytes().to_vec();

        // The kind follows the four bytes of the length.
        wire[4] = 200;
        assert_eq!(split(&mut BytesMut::from(&wire[..]), 100), Err(FrameError::UnknownKind(200)));
    }
}
