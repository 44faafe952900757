//! Detects that the destination cluster has lost the mirrored keys. A removal there is a newer write, so no
//! full copy would bring them back.
//!
//! The destination's change feed reports a flush. It cannot report one from before the mirror's start or
//! from a gap in the feed, and shows a flush in a transaction or a script as single deletions. So the mirror
//! also takes *samples*, in which it looks up the source's first keys in the destination.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{ChangeEvent, ChangeStream, ClientError, WatchOptions};
use quorate_primitives::key::LOCK_PREFIX;
use tokio::time::{Instant, sleep};

use crate::namespace::Presence;
use crate::{KeysPage, MirrorStats, MirroredNamespace, PROGRESS, caught_up_ns, retry_temporary};

/// A flush reaches the watches of all prefixes. This one spares the mirror the events of its own writes.
const UNUSED_PREFIX: &str = "\u{1}quorate mirror";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// A sample ends once it has this many keys that are present or removed, or this many pages.
const SAMPLE_KEYS: usize = 100;
const SAMPLE_PAGES_MAX: usize = 20;
/// Fewer removed keys than this may be ordinary deletions.
const REMOVED_KEYS_MIN: usize = 10;
/// A destination counts as emptied if it has more removed keys than this for each present one.
const REMOVED_PER_PRESENT_MAX: usize = 9;
/// How often, and at which interval, the mirror checks in vain whether a flush has reached the source.
const SOURCE_CHECKS_MAX: usize = 100;
const SOURCE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Compares the keys of two clusters, without reading their values.
#[derive(Debug)]
pub(super) struct FlushDetector {
    source: MirroredNamespace,
    destination: MirroredNamespace,
    prefix: String,
    /// The watch of the destination, from a position before the first sample.
    watch: WatchOptions,
}

/// How many of the source's first keys have each [`Presence`] in the destination.
#[derive(Debug, Default)]
pub(super) struct Sample {
    present: usize,
    removed: usize,
    absent: usize,
}

impl Sample {
    /// Returns whether the source has keys, and the destination has none of them.
    pub(super) fn lacks_every_key(&self) -> bool {
        self.present == 0 && self.removed + self.absent > 0
    }

    /// Returns whether a flush is likely, after a time in which none could be reported.
    pub(super) fn suggests_flush(&self) -> bool {
        (self.present == 0 && self.removed > 0) || self.is_emptied()
    }

    fn is_emptied(&self) -> bool {
        self.removed >= REMOVED_KEYS_MIN && self.removed > REMOVED_PER_PRESENT_MAX * self.present
    }
}

impl FlushDetector {
    pub(super) async fn new(
        source: MirroredNamespace,
        destination: MirroredNamespace,
        prefix: &str,
    ) -> Result<Self, ClientError> {
        let mut watch = WatchOptions::with_prefix(UNUSED_PREFIX);
        (watch.values, watch.progress) = (false, PROGRESS);

        let mut changes = destination.client().changes(watch.clone());
        changes.receive().await?;
        watch.after = changes.cursor().map(str::to_owned);
        Ok(Self { source, destination, prefix: prefix.to_owned(), watch })
    }

    /// Returns the stream for [`Self::next_flush`].
    pub(super) fn changes(&self) -> ChangeStream {
        self.destination.client().changes(self.watch.clone())
    }

    /// Waits for a flush of the destination. Meanwhile, `stats` learn up to when there was none.
    pub(super) async fn next_flush(
        &self,
        changes: &mut ChangeStream,
        stats: &MirrorStats,
    ) -> Result<(), ClientError> {
        let mut sampled_at = Instant::now();
        loop {
            let is_flushed = match changes.next().await? {
                ChangeEvent::Flushed { .. } => true,
                ChangeEvent::Reset => {
                    retry_temporary(|| self.destination.confirm()).await?;
                    retry_temporary(|| self.sample()).await?.suggests_flush()
                }
                _ if sampled_at.elapsed() >= SAMPLE_INTERVAL => {
                    let sample = retry_temporary(|| self.sample()).await?;
                    sampled_at = Instant::now();
                    sample.is_emptied()
                }
                _ => false,
            };
            if is_flushed {
                return Ok(());
            }

            if let Some(time_ns) = caught_up_ns(changes) {
                stats.confirm_destination(time_ns);
            }
        }
    }

    pub(super) async fn sample(&self) -> Result<Sample, ClientError> {
        let mut sample = Sample::default();
        let mut cursor = None;
        for _ in 0..SAMPLE_PAGES_MAX {
            let page = self.source_keys(cursor.as_deref()).await?;
            for (_, presence) in self.destination.presence(&page.keys).await? {
                match presence {
                    Presence::Present | Presence::Unknown => sample.present += 1,
                    Presence::Removed => sample.removed += 1,
                    Presence::Absent => sample.absent += 1,
                }
            }

            cursor = page.cursor;
            if cursor.is_none() || sample.present + sample.removed >= SAMPLE_KEYS {
                break;
            }
        }
        Ok(sample)
    }

    /// Returns whether any key of the source is [removed](Presence::Removed) in the destination.
    pub(super) async fn has_removed_key(&self) -> Result<bool, ClientError> {
        let mut cursor = None;
        loop {
            let page = self.source_keys(cursor.as_deref()).await?;
            let found = self.destination.presence(&page.keys).await?;
            if found.iter().any(|(_, presence)| *presence == Presence::Unknown) {
                let detail = "the destination was flushed, and its nodes cannot report whether it may be refilled; \
                              upgrade them, or also delete its namespace `mirrors`";
                return Err(ClientError::Invalid(detail.into()));
            }
            let has_removed_key = found.iter().any(|(_, presence)| *presence == Presence::Removed);

            cursor = page.cursor;
            if has_removed_key || cursor.is_none() {
                return Ok(has_removed_key);
            }
        }
    }

    /// Waits until the source has no key that the destination lacks. Returns `false` if such keys remain,
    /// and have stopped getting fewer.
    pub(super) async fn await_source_flush(&self) -> Result<bool, ClientError> {
        let mut cursor = None;
        loop {
            let page = retry_temporary(|| self.source_keys(cursor.as_deref())).await?;

            let (mut keys, mut checks) = (page.keys, 0);
            loop {
                let lacking = retry_temporary(|| self.only_in_source(&keys)).await?;
                if lacking.is_empty() {
                    break;
                }
                checks = if lacking.len() < keys.len() { 0 } else { checks + 1 };
                if checks == SOURCE_CHECKS_MAX {
                    return Ok(false);
                }
                keys = lacking;
                sleep(SOURCE_CHECK_INTERVAL).await;
            }

            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(true);
            }
        }
    }

    async fn only_in_source(&self, keys: &[Bytes]) -> Result<Vec<Bytes>, ClientError> {
        let found = self.destination.presence(keys).await?.into_iter();
        let lacking = found.filter(|(_, presence)| matches!(presence, Presence::Removed | Presence::Absent));
        let lacking: Vec<Bytes> = lacking.map(|(key, _)| key).collect();

        let found = self.source.presence(&lacking).await?.into_iter();
        Ok(found.filter_map(|(key, presence)| (presence == Presence::Present).then_some(key)).collect())
    }

    /// Returns a page of the source's keys. It has no locks, because those outlive a flush in their cluster.
    async fn source_keys(&self, cursor: Option<&str>) -> Result<KeysPage, ClientError> {
        let mut page = self.source.keys(&self.prefix, cursor).await?;
        page.keys.retain(|key| !key.starts_with(LOCK_PREFIX));
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_deletions_are_not_taken_for_a_flush() {
        for (present, removed, after_gap, while_watching) in [
            (0, 0, false, false),
            (1, 9, false, false),
            (0, 1, true, false),
            (10, 90, false, false),
            (9, 91, true, true),
        ] {
            let sample = Sample { present, removed, absent: 50 };
            assert_eq!(
                (sample.suggests_flush(), sample.is_emptied()),
                (after_gap, while_watching),
                "{sample:?}"
            );
        }
    }
}
