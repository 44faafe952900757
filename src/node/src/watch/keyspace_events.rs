//! Publishes keyspace events to Redis Pub/Sub subscribers. Each namespace's settings select the event
//! classes.
//!
//! Like other Pub/Sub messages, events are delivered at most once, to current subscribers only. Each group's
//! leader publishes the events for its keys.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::key::NamespaceId;
use quorate_common::namespace::KeyspaceEventFlags;
use quorate_state::map::KeyEvent;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::limits::{
    KEY_EVENTS_BATCH_BYTES_MAX, KEY_EVENTS_BATCH_MAX, KEY_EVENTS_PAUSE, KEY_EVENTS_PAUSE_MAX,
};
use crate::metadata::ClusterMetadata;
use crate::routing::Requests;
use crate::{ChannelMessage, RedisCommands};

pub(crate) async fn publish_keyspace_events(
    requests: Arc<Requests>,
    redis: Arc<Mutex<Option<Arc<dyn RedisCommands>>>>,
) {
    let feed = &requests.storage.replicas.deps().key_events;
    loop {
        let events = feed.take().await;
        let Some(metadata) = requests.metadata() else { continue };
        let is_led = |group| requests.storage.leads(group);
        let led = events.into_iter().filter(|(group, _)| is_led(*group)).flat_map(|(_, events)| events);
        let led: Vec<KeyEvent> = led.collect();
        let Some(subscribers) = redis.lock().clone() else { continue };
        let deadline = Instant::now() + KEY_EVENTS_PAUSE_MAX;
        let mut rest = &led[..];
        while !rest.is_empty() {
            let (batch, later) = rest.split_at(batch_len(rest));
            rest = later;
            let mut messages = Vec::new();
            for event in batch {
                messages.extend(
                    metadata.messages_about(event).into_iter().map(|message| (event.key.clone(), message)),
                );
            }
            if messages.is_empty() {
                continue;
            }
            // A burst waits here, where it is stored once, instead of overflowing the subscribers' queues.
            while subscribers.publish_key_events(std::mem::take(&mut messages)).await
                && Instant::now() < deadline
                && !feed.is_filling()
            {
                sleep(KEY_EVENTS_PAUSE).await;
            }
            yield_now().await;
        }
    }
}

/// Returns how many of these events form the next broadcast.
fn batch_len(events: &[KeyEvent]) -> usize {
    let mut bytes = 0;
    let fits = |event: &&KeyEvent| {
        let has_capacity = bytes < KEY_EVENTS_BATCH_BYTES_MAX;
        bytes += event.bytes();
        has_capacity
    };
    events.iter().take(KEY_EVENTS_BATCH_MAX).take_while(fits).count()
}

impl ClusterMetadata {
    pub(crate) fn has_keyspace_events(&self) -> bool {
        self.settings
            .values()
            .any(|settings| settings.key_events.as_ref().is_some_and(|events| events.is_enabled()))
    }

    pub(crate) fn key_events_of(&self, namespace: NamespaceId) -> KeyspaceEventFlags {
        self.setting_of(namespace, |settings| settings.key_events.clone()).unwrap_or_default()
    }

    fn messages_about(&self, event: &KeyEvent) -> Vec<ChannelMessage> {
        let namespace = event.key.namespace();
        let events = self.key_events_of(namespace);
        if !events.has(event.class.letter()) {
            return Vec::new();
        }
        let (key, name) = (event.key.user_key(), event.name.as_bytes());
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
    use quorate_base::key::Key;
    use quorate_common::namespace::NamespaceSettings;
    use quorate_state::map::EventClass;

    use super::*;
    use crate::metadata::tests::bootstrap;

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
