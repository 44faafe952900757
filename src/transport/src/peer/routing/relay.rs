//! The relay: copies bytes between two peers whose direct link is broken or slow.
//!
//! The two ends perform their usual handshake through it, and the relay never reads a frame. So the order of
//! calls, the meaning of `NotSent` and the sender of each response are as on a direct connection, and the
//! relay cannot confirm anything on behalf of either end. With TLS, each of the two hops is encrypted
//! separately.

use std::io;
use std::time::Duration;

use quorate_runtime::task_supervision::poll_only_when_woken;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::time::timeout;

use crate::limits::scaled;
use crate::peer::options::{READ_BUFFER_BYTES, RELAY_IDLE_TIMEOUT};
use crate::peer::wire::connection::CloseReason;
use crate::peer::wire::network_backend::PeerStream;

/// Copies both directions until one of them ends, or the CA of either end is removed. Unless an end has
/// closed its connection in order, the bytes that still wait here are discarded.
pub(crate) async fn splice(mut one: PeerStream, mut other: PeerStream, heartbeat: Duration) -> CloseReason {
    let idle_max = scaled(RELAY_IDLE_TIMEOUT, heartbeat);
    let (one_distrusted, other_distrusted) = (one.distrusted(), other.distrusted());
    one.set_discards_on_close(true);
    other.set_discards_on_close(true);
    let copy_both = async {
        let (from_one, to_one) = split(&mut one);
        let (from_other, to_other) = split(&mut other);
        tokio::select! {
            ended = copy(from_one, to_other, idle_max) => ended,
            ended = copy(from_other, to_one, idle_max) => ended,
        }
    };

    let ended = tokio::select! {
        biased;
        () = poll_only_when_woken(one_distrusted) => CloseReason::Distrusted,
        () = poll_only_when_woken(other_distrusted) => CloseReason::Distrusted,
        ended = copy_both => ended.map_or_else(CloseReason::from, |()| CloseReason::Closed),
    };
    if matches!(ended, CloseReason::Closed) {
        one.set_discards_on_close(false);
        other.set_discards_on_close(false);
    }
    ended
}

async fn copy(
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    idle_max: Duration,
) -> io::Result<()> {
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    loop {
        let forward = async {
            let bytes = input.read(&mut buffer).await?;
            output.write_all(&buffer[..bytes]).await?;
            output.flush().await?;
            io::Result::Ok(bytes)
        };
        if timeout(idle_max, forward).await?? == 0 {
            return Ok(());
        }
    }
}
