//! The model of one Pub/Sub channel while no node fails: a subscriber receives every message that is
//! published after it has subscribed, once and in the order of its publisher, until it is disconnected.

use std::collections::{BTreeMap, BTreeSet};

/// One `PUBLISH`. Each publisher sends its next message only after the reply to the previous one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The publishing connection.
    pub publisher: usize,
    /// The text, which is unique in the history.
    pub message: String,
    /// When the command was sent, in ns.
    pub called_ns: u64,
    /// Whether it got a reply. Otherwise subscribers may miss the message.
    pub is_acknowledged: bool,
}

/// The life of one subscribed connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// When the subscription was confirmed, in ns.
    pub subscribed_ns: u64,
    /// The messages in the order of their arrival.
    pub received: Vec<String>,
    /// Whether the server closed the connection. If so, the subscriber may lack the messages after the last
    /// one that it received from each publisher.
    pub is_disconnected: bool,
}

/// What is wrong with a message at a subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Anomaly {
    /// No client published it.
    Invented,
    /// It arrived twice.
    Repeated,
    /// It arrived after a later message of its publisher.
    Reordered,
    /// It never arrived, although the subscriber stayed connected or received a later message of its
    /// publisher.
    Missed,
}

/// Checks a subscription against all messages of its channel, which are in the order of their calls. Returns
/// each message that has an anomaly.
pub fn check<'a>(published: &'a [Published], subscription: &'a Subscription) -> Vec<(Anomaly, &'a str)> {
    let indexes: BTreeMap<&str, usize> = published.iter().map(|one| one.message.as_str()).zip(0..).collect();
    let mut anomalies = Vec::new();
    let mut received = BTreeSet::new();
    // The index of the latest message that has arrived from each publisher.
    let mut latest: BTreeMap<usize, usize> = BTreeMap::new();

    for message in subscription.received.iter().map(String::as_str) {
        let Some(&index) = indexes.get(message) else {
            anomalies.push((Anomaly::Invented, message));
            continue;
        };
        let latest = latest.entry(published[index].publisher).or_insert(index);
        if !received.insert(index) {
            anomalies.push((Anomaly::Repeated, message));
        } else if index < *latest {
            anomalies.push((Anomaly::Reordered, message));
        }
        *latest = index.max(*latest);
    }

    // A subscriber that was disconnected may lack a publisher's last messages, but not one that precedes a
    // message that it received.
    for (index, one) in published.iter().enumerate() {
        let is_expected = one.is_acknowledged && one.called_ns >= subscription.subscribed_ns;
        let is_overtaken = latest.get(&one.publisher).is_some_and(|latest| *latest > index);
        if is_expected && !received.contains(&index) && (is_overtaken || !subscription.is_disconnected) {
            anomalies.push((Anomaly::Missed, one.message.as_str()));
        }
    }

    anomalies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_anomaly_is_found_and_a_disconnect_excuses_only_the_end() {
        // Publisher 0 sends a, b and c. Publisher 1 sends x before the subscription, and y without a reply.
        let calls = [(1, "x", true), (0, "a", true), (0, "b", true), (1, "y", false), (0, "c", true)];
        let published: Vec<_> = (0..)
            .zip(calls)
            .map(|(called_ns, (publisher, message, is_acknowledged))| Published {
                publisher,
                message: message.to_owned(),
                called_ns,
                is_acknowledged,
            })
            .collect();
        for (received, is_disconnected, expected) in [
            ("abc", false, vec![]),
            ("xaybc", false, vec![]),
            ("a", true, vec![]),
            ("ab", false, vec![(Anomaly::Missed, "c")]),
            ("ac", true, vec![(Anomaly::Missed, "b")]),
            ("acb", false, vec![(Anomaly::Reordered, "b")]),
            ("abbc", false, vec![(Anomaly::Repeated, "b")]),
            ("abcz", false, vec![(Anomaly::Invented, "z")]),
        ] {
            let received = received.chars().map(String::from).collect();
            let subscription = Subscription { subscribed_ns: 1, received, is_disconnected };
            assert_eq!(check(&published, &subscription), expected, "{subscription:?}");
        }
    }
}
