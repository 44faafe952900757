//! Fragmentation of large frames, so that other frames on the same connection can overtake them. This
//! module only splits and reassembles frames, and does no I/O.
//!
//! ```text
//! begin      kind u8 | length u32      the kind and the body length of the large frame
//! fragment   the next bytes of its body
//! ```
//! Both kinds of frame have the service and the call number of the large frame. Fragments of several frames
//! may alternate.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::frame::{FrameError, FrameKind, PeerFrame};
use crate::limits::{FRAME_BYTES_MAX, PEER_FRAGMENTED_BYTES_MAX};
use crate::peer::options::FRAGMENT_BYTES;

/// Returns the frame that announces the fragments of `frame`.
pub(crate) fn begin(frame: &PeerFrame) -> PeerFrame {
    let mut body = vec![frame.kind as u8];
    body.extend_from_slice(&(frame.body.len() as u32).to_le_bytes());
    PeerFrame { kind: FrameKind::BeginFragments, service: frame.service, call: frame.call, body: body.into() }
}

/// Removes the next fragment from the body of `frame`, without copying it.
pub(crate) fn split_next(frame: &mut PeerFrame) -> PeerFrame {
    let body = frame.body.split_to(frame.body.len().min(FRAGMENT_BYTES));
    PeerFrame { kind: FrameKind::Fragment, service: frame.service, call: frame.call, body }
}

/// The large frames of one connection that have partly arrived.
#[derive(Debug, Default)]
pub(crate) struct Reassembly {
    /// The incomplete frames, by call number.
    frames: BTreeMap<u64, PartialFrame>,
    /// The sum of the announced lengths.
    bytes: usize,
}

#[derive(Debug)]
struct PartialFrame {
    kind: FrameKind,
    len: usize,
    body: Vec<u8>,
}

impl Reassembly {
    /// Returns the frame that `frame` completes, which is `frame` itself if it is not fragmented.
    pub(crate) fn add(&mut self, frame: PeerFrame) -> Result<Option<PeerFrame>, FrameError> {
        match frame.kind {
            FrameKind::BeginFragments => self.begin(&frame).map(|()| None),
            FrameKind::Fragment => self.append(frame),
            _ => Ok(Some(frame)),
        }
    }

    fn begin(&mut self, frame: &PeerFrame) -> Result<(), FrameError> {
        let &[kind, a, b, c, d] = &frame.body[..] else { return Err(FrameError::BadFragment) };
        let kind = FrameKind::from_wire(kind).ok_or(FrameError::UnknownKind(kind))?;
        let len = u32::from_le_bytes([a, b, c, d]) as usize;
        let max = FRAME_BYTES_MAX.min(PEER_FRAGMENTED_BYTES_MAX - self.bytes);
        if len > max {
            return Err(FrameError::TooLarge { bytes: len, max });
        }
        if len <= FRAGMENT_BYTES || self.frames.contains_key(&frame.call) {
            return Err(FrameError::BadFragment);
        }
        self.bytes += len;
        self.frames.insert(frame.call, PartialFrame { kind, len, body: Vec::with_capacity(len) });
        Ok(())
    }

    fn append(&mut self, fragment: PeerFrame) -> Result<Option<PeerFrame>, FrameError> {
        let PeerFrame { service, call, body, .. } = fragment;
        let mut partial = self.frames.remove(&call).ok_or(FrameError::BadFragment)?;
        if body.len() > partial.len - partial.body.len() {
            return Err(FrameError::BadFragment);
        }
        partial.body.extend_from_slice(&body);
        if partial.body.len() < partial.len {
            self.frames.insert(call, partial);
            return Ok(None);
        }
        self.bytes -= partial.len;
        Ok(Some(PeerFrame { kind: partial.kind, service, call, body: Bytes::from(partial.body) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(call: u64, len: usize) -> PeerFrame {
        PeerFrame { kind: FrameKind::Response, service: 3, call, body: vec![7; len].into() }
    }

    #[test]
    fn inconsistent_fragments_are_rejected() {
        let mut large = frame(1, 2 * FRAGMENT_BYTES - 1);
        let announcement = begin(&large);
        let fragment = split_next(&mut large);
        assert_eq!(Reassembly::default().add(fragment.clone()), Err(FrameError::BadFragment));

        let mut reassembly = Reassembly::default();
        assert_eq!(reassembly.add(announcement.clone()), Ok(None));
        assert_eq!(reassembly.add(announcement), Err(FrameError::BadFragment));
        assert_eq!(reassembly.add(fragment.clone()), Ok(None));
        assert_eq!(reassembly.add(fragment), Err(FrameError::BadFragment), "one byte too many");
    }

    #[test]
    fn announced_lengths_are_limited_in_total() {
        let mut reassembly = Reassembly::default();
        let announcement = begin(&frame(0, PEER_FRAGMENTED_BYTES_MAX / 4));
        let accepted =
            (0..5).filter(|&call| reassembly.add(PeerFrame { call, ..announcement.clone() }).is_ok());
        assert_eq!(accepted.count(), 4);
    }
}
