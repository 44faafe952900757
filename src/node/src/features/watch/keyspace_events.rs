//! Publishes keyspace events to Redis Pub/Sub subscribers. Each namespace's settings select the event
//! classes.
//!
//! Each group's leader publishes the events for its keys. Followers keep the latest ones, and publish them
//! after an election, because the old leader may not have. By the positions of the events, each node drops
//! repeated ones and notices missing ones.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_group::{EntryEvents, KeyEventFeed};
use quorate_primitives::GroupId;
use quorate_state::map::KeyEvent;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::features::resp_bridge::RespBridge;
use crate::limits::{
    KEY_EVENTS_BATCH_BYTES_MAX, KEY_EVENTS_BATCH_MAX, KEY_EVENTS_PAUSE, KEY_EVENTS_PAUSE_MAX,
    KEY_EVENTS_RETAINED_BYTES_MAX, KEY_EVENTS_RETAINED_MAX, KEY_EVENTS_TRIM_INTERVAL,
};
use crate::metadata::ClusterMetadata;
use crate::requests::Requests;
use crate::{ChannelMessage, KeyEventBatch, KeyEventPosition, KeyNotification, RedisCommands};

/// The number that the last notification of each log entry gets. A follower thus knows that notification's
/// position without building and counting the entry's notifications.
const LAST: u32 = u32::MAX;

/// The events of one group that this node has not published.
#[derive(Default)]
struct GroupEvents {
    /// The events of each log entry, and when this task received them. If an entry's `events` are `None`,
    /// they were lost because the node's queue was full.
    entries: VecDeque<(EntryEvents, Instant)>,
    bytes: usize,
    /// The position of the last notification before `entries`.
    previous: KeyEventPosition,
    /// Whether this node led the group in the previous iteration. A new leader sends a batch even without
    /// events, from whose position the nodes notice missed ones.
    was_leader: bool,
}

/// Publishes the events of the groups that this node leads. Never returns.
pub async fn publish_keyspace_events(requests: Arc<Requests>, resp_bridge: Arc<RespBridge>) {
    let feed = &requests.router.storage.replicas.deps().key_events;
    let mut roles = requests.router.storage.replicas.deps().roles.subscribe();
    let mut groups: BTreeMap<GroupId, GroupEvents> = BTreeMap::new();

    loop {
        let taken = tokio::select! {
            taken = feed.take() => taken,
            Ok(()) = roles.changed() => Vec::new(),
            () = sleep(KEY_EVENTS_TRIM_INTERVAL), if groups.values().any(|events| !events.entries.is_empty()) => Vec::new(),
        };

        let subscribers = resp_bridge.redis();
        let (Some(metadata), Some(subscribers)) = (requests.router.metadata(), subscribers) else { continue };
        let is_published = |event: &KeyEvent| metadata.publishes(event);
        for entry in taken {
            if entry.events.as_ref().is_none_or(|events| events.iter().any(is_published)) {
                groups.entry(entry.group).or_default().push(entry);
            }
        }

        let pause_until = Instant::now() + KEY_EVENTS_PAUSE_MAX;
        let publisher = Publisher { metadata: &metadata, subscribers: &*subscribers, feed, pause_until };
        for (&group, events) in &mut groups {
            let leads = requests.router.storage.leads(group);
            if !leads {
                events.trim();
            } else if !events.was_leader || !events.entries.is_empty() {
                publisher.publish(group, events).await;
            }
            events.was_leader = leads;
        }

        groups.retain(|&group, _| {
            metadata.has_keyspace_events() && requests.router.storage.replicas.get(group).is_some()
        });
    }
}

fn bytes_of(entry: &EntryEvents) -> usize {
    entry.events.iter().flatten().map(KeyEvent::bytes).sum()
}

impl GroupEvents {
    fn push(&mut self, entry: EntryEvents) {
        self.bytes += bytes_of(&entry);
        self.entries.push_back((entry, Instant::now()));
    }

    fn pop(&mut self) -> Option<EntryEvents> {
        let (entry, _) = self.entries.pop_front()?;
        self.bytes -= bytes_of(&entry);
        self.previous = KeyEventPosition { term: entry.term, index: entry.index, number: LAST };
        Some(entry)
    }

    /// Drops the events that the leader has probably published.
    fn trim(&mut self) {
        while self.entries.front().is_some_and(|(entry, applied_at)| {
            self.bytes > KEY_EVENTS_RETAINED_BYTES_MAX
                || applied_at.elapsed() > KEY_EVENTS_RETAINED_MAX
                || entry.events.is_none()
        }) {
            self.pop();
        }
    }
}

struct Publisher<'a> {
    metadata: &'a ClusterMetadata,
    subscribers: &'a dyn RedisCommands,
    /// The node's queue of new events. Once it is half full (`is_filling`), subscribers no longer delay
    /// them.
    feed: &'a KeyEventFeed,
    /// The time after which slow subscribers no longer delay the events.
    pause_until: Instant,
}

impl Publisher<'_> {
    async fn publish(&self, group: GroupId, events: &mut GroupEvents) {
        let mut batch = KeyEventBatch { group, previous: events.previous, ..KeyEventBatch::default() };
        let mut bytes = 0;

        while let Some(EntryEvents { term, index, events: emitted, .. }) = events.pop() {
            let Some(emitted) = emitted else {
                self.send(&mut batch).await;
                batch.previous = events.previous;
                batch.is_after_loss = true;
                continue;
            };

            let mut messages = emitted
                .iter()
                .flat_map(|event| {
                    self.metadata.messages_about(event).into_iter().map(move |message| (event, message))
                })
                .zip(0..)
                .collect::<Vec<_>>()
                .into_iter();
            while let Some(((event, message), number)) = messages.next() {
                let number = if messages.len() == 0 { LAST } else { number };
                let position = KeyEventPosition { term, index, number };
                batch.events.push(KeyNotification { position, key: event.key.clone(), message });
                bytes += event.bytes();
                if batch.events.len() >= KEY_EVENTS_BATCH_MAX || bytes >= KEY_EVENTS_BATCH_BYTES_MAX {
                    self.send(&mut batch).await;
                    bytes = 0;
                }
            }
        }

        self.send(&mut batch).await;
    }

    /// Sends a batch, and replaces it with the empty one that follows it.
    async fn send(&self, batch: &mut KeyEventBatch) {
        let previous = batch.events.last().map_or(batch.previous, |last| last.position);
        let next = KeyEventBatch { group: batch.group, previous, ..KeyEventBatch::default() };
        // While a subscriber has a backlog, pause. A burst of events then waits here, where it is stored
        // once, instead of overflowing the queue of each subscriber.
        while self.subscribers.publish_key_events(std::mem::replace(batch, next.clone())).await
            && Instant::now() < self.pause_until
            && !self.feed.is_filling()
        {
            sleep(KEY_EVENTS_PAUSE).await;
        }
        yield_now().await;
    }
}

impl ClusterMetadata {
    /// Returns whether an event's class is enabled, with `K` (keyspace channels) or `E` (keyevent
    /// channels), as in Redis's `notify-keyspace-events`.
    fn publishes(&self, event: &KeyEvent) -> bool {
        let events = self.key_events_of(event.key.namespace());
        events.has(event.class.letter()) && (events.has('K') || events.has('E'))
    }

    fn messages_about(&self, event: &KeyEvent) -> Vec<ChannelMessage> {
        let namespace = event.key.namespace();
        let events = self.key_events_of(namespace);
        if !events.has(event.class.letter()) {
            return Vec::new();
        }
        let key = event.key.user_key();
        let name = event.name.as_bytes();
        let message = |kind: &str, about: &[u8], text: &[u8]| {
            let channel = [format!("__{kind}@{namespace}__:").as_bytes(), about].concat();
            (Bytes::from(channel), Bytes::copy_from_slice(text))
        };
        let by_key = events.has('K').then(|| message("keyspace", key, name));
        let by_name = events.has('E').then(|| message("keyevent", name, key));
        by_key.into_iter().chain(by_name).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_config::namespace::NamespaceSettings;
    use quorate_primitives::key::Key;
    use quorate_state::map::EventClass;

    use super::*;
    use crate::metadata::testing::bootstrap;

    #[test]
    fn event_classes_fall_back_to_the_default_namespace() {
        let mut metadata = bootstrap(1, 1).initial_metadata();
        let event = |namespace| KeyEvent {
            key: Key::new(namespace, b"k").unwrap(),
            class: EventClass::Generic,
            name: "del".into(),
        };
        assert!(metadata.messages_about(&event(0)).is_empty() && !metadata.has_keyspace_events());
        let settings = |events: &str| NamespaceSettings {
            key_events: Some(events.parse().unwrap()),
            ..NamespaceSettings::default()
        };

        // These are the flags of Redis's `notify-keyspace-events`: `K` and `E` are the two channels, `g` is
        // the class of `del`, and `$` that of string commands. Namespace 4 sets none.
        metadata.settings.insert(0, settings("KEg"));
        metadata.settings.insert(3, settings("KE$"));
        metadata.settings.insert(4, NamespaceSettings::default());
        let both = |number: u8| {
            let text = |text: String| Bytes::from(text);
            vec![
                (text(format!("__keyspace@{number}__:k")), Bytes::from("del")),
                (text(format!("__keyevent@{number}__:del")), Bytes::from("k")),
            ]
        };
        assert_eq!(
            [0, 3, 4].map(|number| metadata.messages_about(&event(number))),
            [both(0), vec![], both(4)]
        );
    }
}
