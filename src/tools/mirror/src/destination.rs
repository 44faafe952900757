//! The interface between a mirror and the store that it writes to.
//!
//! The mirror passes on the *state* of each changed key: its current value, or the fact that it is gone.
//! States have an internal format of the server, which this library passes on without decoding it.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use quorate_client::{ClientError, ResponseBody};
use serde::Deserialize;
use tokio::time::timeout;

use crate::MirrorStats;

/// How long a transfer waits for the source to send more data, and for another cluster to accept a part.
pub(crate) const PART_TIMEOUT: Duration = Duration::from_secs(20);
const PART_BYTES_MAX: usize = 16 << 20;

/// A store that a [`Mirror`](super::Mirror) writes to. The mirror calls the methods concurrently, and repeats
/// a call after a temporary error.
pub trait MirrorDestination: Send + Sync {
    /// The error of the destination, or of the source.
    type Error: MirrorError;

    /// Whether the destination has writers of its own, and accepts a state only if it is newer than the one
    /// that it has. Otherwise the destination is an exact copy: it gets the states of each key in order,
    /// including expiries and evictions.
    const RESOLVES_CONFLICTS: bool;

    /// Runs beside the mirror, and stops it with an error if a store has changed so that the copy would be
    /// lost or stay incomplete. A destination whose owner watches for that returns at once.
    fn watch(&self, _stats: &MirrorStats) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }

    /// Returns the cursor of the change feed that an earlier run has saved. Without one, the mirror starts
    /// with a full copy.
    fn saved_cursor(&self) -> impl Future<Output = Result<Option<String>, Self::Error>> + Send {
        async { Ok(None) }
    }

    /// Saves a cursor up to which all changes are mirrored. If that fails, a restarted mirror only repeats
    /// some work.
    fn save_cursor(&self, _cursor: String) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Returns a page of the destination's keys with this prefix.
    fn keys(
        &self,
        prefix: &str,
        cursor: Option<&str>,
    ) -> impl Future<Output = Result<KeysPage, Self::Error>> + Send;

    /// Applies the states of keys with small values.
    fn merge(&self, states: &KeyStates) -> impl Future<Output = Result<MergedStates, Self::Error>> + Send;

    /// Applies the state of one key, whose value may have any size.
    fn merge_parts(
        &self,
        parts: StateParts,
    ) -> impl Future<Output = Result<MergedStates, Self::Error>> + Send;
}

/// An error that a mirror can classify.
pub trait MirrorError: From<ClientError> + Display + Send {
    /// Returns what the error affects.
    fn scope(&self) -> MirrorErrorScope;
}

/// What an error affects, which decides how a mirror continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorErrorScope {
    /// The same request may succeed later.
    Temporary,
    /// Other keys may succeed where this request has failed.
    Key,
    /// The mirror must stop.
    Mirror,
}

impl MirrorError for ClientError {
    fn scope(&self) -> MirrorErrorScope {
        match self {
            _ if self.is_temporary() => MirrorErrorScope::Temporary,
            // These statuses can be caused by one key: it is invalid, too large, or does not fit into the
            // destination.
            Self::Rejected(problem) if matches!(problem.status, 400 | 413 | 422 | 500 | 507) => {
                MirrorErrorScope::Key
            }
            _ => MirrorErrorScope::Mirror,
        }
    }
}

/// A page of key names.
#[derive(Debug, Default)]
pub struct KeysPage {
    /// The keys.
    pub keys: Vec<Bytes>,
    /// The cursor of the next page, or `None` after the last one.
    pub cursor: Option<String>,
}

/// The result of merging key states.
#[derive(Debug, Default, Clone, Copy, Deserialize)]
pub struct MergedStates {
    /// The number of states that the destination applied.
    pub applied: u64,
    /// The number of states that the destination skipped because it had newer ones.
    pub stale: u64,
}

/// The states of a batch of keys.
#[derive(Debug)]
pub struct KeyStates {
    /// The states, as the source has encoded them.
    pub encoded: Bytes,
    /// The keys that were read. One that has no entry in `encoded` does not exist at the source.
    pub keys: Vec<Bytes>,
    /// The source read the states between these two times of the local wall clock, in Unix ms.
    pub read_ms: RangeInclusive<u64>,
}

/// The state of one key, which arrives in parts of limited size. There are no parts if the key does not
/// exist.
#[derive(Debug)]
pub struct StateParts {
    /// The key.
    pub key: Bytes,
    /// The source read the state between these two times of the local wall clock, in Unix ms.
    pub read_ms: RangeInclusive<u64>,
    body: ResponseBody,
    received: BytesMut,
}

impl StateParts {
    pub(crate) fn new(key: Bytes, body: ResponseBody, read_ms: RangeInclusive<u64>) -> Self {
        Self { key, read_ms, body, received: BytesMut::new() }
    }

    /// Returns the next part, or `None` after the last one.
    ///
    /// # Errors
    /// If the transfer was interrupted.
    pub async fn next_part(&mut self) -> Result<Option<Bytes>, ClientError> {
        let Self { body, received, .. } = self;
        let broken = |detail: String| ClientError::NoResponse {
            endpoint: "the source".into(),
            detail,
            is_write: false,
        };

        loop {
            // Each part follows its length in four little-endian bytes.
            let len = received.first_chunk::<4>().map(|len| u32::from_le_bytes(*len) as usize);
            match len {
                Some(len) if len > PART_BYTES_MAX => {
                    return Err(broken(format!("invalid part of {len} bytes")));
                }
                Some(len) if received.len() >= size_of::<u32>() + len => {
                    received.advance(size_of::<u32>());
                    return Ok(Some(received.split_to(len).freeze()));
                }
                _ => {}
            }

            match timeout(PART_TIMEOUT, body.frame()).await {
                Ok(Some(Ok(frame))) => received.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Ok(Some(Err(error))) => return Err(broken(error.to_string())),
                Ok(None) if received.is_empty() => return Ok(None),
                Ok(None) | Err(_) => {
                    return Err(broken("the transfer of a large value was interrupted".into()));
                }
            }
        }
    }
}
