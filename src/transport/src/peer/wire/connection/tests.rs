//! How frames are packed, cut and sent.

use super::*;
use crate::peer::options::Tuning;
use crate::peer::wire::network_backend::Net;

#[tokio::test]
async fn frames_of_all_sizes_round_trip() {
    let sizes = [0, 1, COPY_BYTES_MAX, COPY_BYTES_MAX + 1, 3 * COPY_BYTES_MAX, 5, 100_000, 0];
    let frames: Vec<_> = sizes
        .iter()
        .zip(0..)
        .map(|(&size, call)| {
            let body = Bytes::from(vec![call as u8; size]);
            PeerFrame { kind: FrameKind::Call, service: 1, call, body }
        })
        .collect();
    let mut pack = Pack::default();
    for frame in frames.iter().cloned() {
        pack.add(frame);
    }
    pack.seal();
    assert_eq!(pack.remaining(), frames.iter().map(PeerFrame::wire_bytes).sum::<usize>());
    let (mut near, mut far) = tokio::io::duplex(1000);
    let writing = tokio::spawn(async move { near.write_all_buf(&mut pack).await });
    let mut reader = FrameReader::default();
    for frame in frames {
        assert_eq!(reader.read(&mut far, FRAME_BYTES_MAX).await.unwrap(), frame);
    }
    writing.await.unwrap().unwrap();
    assert!(matches!(reader.read(&mut far, FRAME_BYTES_MAX).await, Err(CloseReason::Closed)));
}

/// A connection end that sends one frame and receives none.
struct Once {
    frame: parking_lot::Mutex<Option<PeerFrame>>,
    wake: Notify,
}

impl ConnectionEnd for Once {
    fn wake(&self) -> &Notify {
        &self.wake
    }

    fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), CloseReason> {
        batch.extend(self.frame.lock().take());
        Ok(())
    }

    fn keepalive(&self) {}

    fn record_contact(&self, _: usize) {}

    fn receive(&self, frame: PeerFrame) -> Result<(), CloseReason> {
        Err(CloseReason::Unexpected(frame.kind))
    }
}

/// Like TLS, this writer buffers until it is flushed.
#[tokio::test]
async fn buffered_writer_is_flushed_after_each_batch() {
    let frame = PeerFrame { kind: FrameKind::Call, service: 1, call: 1, body: Bytes::from_static(b"body") };
    let end = Once { frame: parking_lot::Mutex::new(Some(frame.clone())), wake: Notify::new() };
    let context = TransportContext::new(1, Net::Tcp, crate::limits::HEARTBEAT_DEFAULT, Tuning::default());
    let (near, mut far) = tokio::io::duplex(1000);
    let (mut input, output) = tokio::io::split(near);
    let mut output = tokio::io::BufWriter::new(output);
    let mut ours = FrameReader::default();
    let mut theirs = FrameReader::default();
    tokio::select! {
        ended = drive_both(&mut input, &mut output, &mut ours, &end, &context) => panic!("{ended}"),
        read = theirs.read(&mut far, FRAME_BYTES_MAX) => assert_eq!(read.unwrap(), frame),
    }
}
