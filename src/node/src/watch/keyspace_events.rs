//! Tells the subscribers of the Redis protocol what happens to keys. A namespace's settings say which events it tells of.
//!
//! Events are messages like others: whoever is subscribed gets them, at most once. Each group's leader tells of its keys.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::key::{NUMBERED_NAMESPACES, NamespaceId};
use quorate_state::map::KeyEvent;

use crate::cluster::ClusterDoc;
use quorate_common::namespace::KeyEventLetters;
use crate::{ChannelMessage, Cluster, RedisCommands};

impl Cluster {
    /// Tells of events, for ever.
    pub(crate) async fn tell_key_events(
        self: Arc<Self>,
        redis: Arc<Mutex<Option<Arc<dyn RedisCommands>>>>,
    ) {
        let feed = &self.storage.replicas.deps().key_events;
        loop {
            let events = feed.take().await;
            let Some(doc) = self.doc() else { continue };
            let is_led = |group| self.storage.replicas.get(group).is_some_and(|replica| replica.leads());
            let led = events.into_iter().filter(|(group, _)| is_led(*group)).flat_map(|(_, events)| events);
            let mut messages = Vec::new();
            for event in led {
                messages.extend(
                    doc.messages_about(&event).into_iter().map(|message| (event.key.clone(), message)),
                );
            }
            let subscribers = redis.lock().clone().filter(|_| !messages.is_empty());
            if let Some(subscribers) = subscribers {
                subscribers.publish_key_events(messages).await;
            }
        }
    }
}

impl ClusterDoc {
    /// Returns whether any namespace tells of events.
    pub(crate) fn tells_of_events(&self) -> bool {
        self.settings
            .values()
            .any(|settings| settings.key_events.as_ref().is_some_and(|events| events.are_any()))
    }

    /// Returns which events a namespace tells of.
    pub(crate) fn key_events_of(&self, namespace: NamespaceId) -> KeyEventLetters {
        self.setting_of(namespace, |settings| settings.key_events.clone()).unwrap_or_default()
    }

    /// Returns the messages about an event, as Redis sends them.
    fn messages_about(&self, event: &KeyEvent) -> Vec<ChannelMessage> {
        let namespace = event.key.namespace();
        let events = self.key_events_of(namespace);
        if !events.has(event.class.letter()) {
            return Vec::new();
        }
        let named = || self.namespaces.iter().find(|(_, id)| **id == namespace).map(|(name, _)| name.clone());
        let database = if namespace < NUMBERED_NAMESPACES { None } else { named() };
        let database = database.unwrap_or_else(|| namespace.to_string());
        let (key, name) = (event.key.user_key(), event.name.as_bytes());
        let message = |kind: &str, about: &[u8], text: &[u8]| {
            let channel = [format!("__{kind}@{database}__:").as_bytes(), about].concat();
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
    use quorate_state::map::EventClass;

    use crate::metadata::tests::founding;
    use quorate_common::namespace::NamespaceSettings;

    use super::*;

    #[test]
    fn a_namespace_tells_what_its_settings_or_those_of_the_default_one_say() {
        let mut doc = founding(1, 1).document();
        let event = |namespace| KeyEvent {
            key: Key::new(namespace, b"k").unwrap(),
            class: EventClass::Generic,
            name: "del",
        };
        assert!(doc.messages_about(&event(0)).is_empty() && !doc.tells_of_events());
        let settings = |events: &str| NamespaceSettings {
            key_events: Some(events.parse().unwrap()),
            ..NamespaceSettings::default()
        };
        doc.settings.insert(0, settings("KEg"));
        doc.settings.insert(3, settings("KE$"));
        doc.settings.insert(4, NamespaceSettings::default());
        let both = |number: u8| {
            let text = |text: String| Bytes::from(text);
            vec![
                (text(format!("__keyspace@{number}__:k")), Bytes::from("del")),
                (text(format!("__keyevent@{number}__:del")), Bytes::from("k")),
            ]
        };
        assert_eq!([0, 3, 4].map(|number| doc.messages_about(&event(number))), [both(0), vec![], both(4)]);
    }
}
