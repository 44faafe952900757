//! The Pub/Sub subscriber of the Redis workloads, and the check of what it receives. It compares the
//! received messages with the `PUBLISH` commands in the clients' histories.

use quorate_checker::pubsub::{self, Anomaly, Published, Subscription};
use quorate_test_resp::Value;

use super::command::{CHANNEL, Command};
use super::connection::Connection;
use super::model::elements;
use super::{Records, Shared};
use crate::cluster::redis_server::Server;

/// Records the messages of the channel until the connection ends.
pub(super) async fn subscribe(server: Server, shared: Shared) -> Option<()> {
    // There is one subscriber at a time, so the previous connection has ended.
    if let Some(previous) = shared.lock().subscriptions.last_mut() {
        previous.is_disconnected = true;
    }
    let mut connection = Connection::open(&server).await?;
    let Value::Push(_) = connection.request(&format!("SUBSCRIBE {CHANNEL}")).await? else { return None };
    let subscribed_ns = shared.lock().stamp();
    shared.lock().subscriptions.push(Subscription {
        subscribed_ns,
        received: Vec::new(),
        is_disconnected: false,
    });
    loop {
        let Value::Push(parts) = connection.receive().await? else { panic!("a reply without a request") };
        let message = parts[2].bulk_text().unwrap_or_default().to_owned();
        let mut state = shared.lock();
        state.trace.event(format!("subscriber at node {}: {message}", server.node.id()));
        state.subscriptions.last_mut()?.received.push(message);
    }
}

/// Describes a message that was invented, repeated, reordered or missed. A crash may lose messages with its
/// node, so missed ones are allowed if any node `has_crashed`.
pub(super) fn anomaly(state: &Records, has_crashed: bool) -> Option<String> {
    let mut published = Vec::new();
    let mut publishers = 0..;
    for history in &state.rounds {
        for calls in &history.connections {
            let connection = publishers.next()?;
            for call in calls {
                // As documented, the messages of a transaction can be overtaken after their node was
                // suspected to have failed. With faults, each transaction or script therefore counts as a
                // publisher of its own.
                let is_ordered = !history.rules.has_faults || call.command.nested().is_empty();
                let publisher = if is_ordered { connection } else { publishers.next()? };
                for (message, is_acknowledged) in messages(&call.command, call.reply.as_ref()) {
                    published.push(Published { publisher, message, called_ns: call.called, is_acknowledged });
                }
            }
        }
    }
    let mut anomalies =
        state.subscriptions.iter().flat_map(|subscription| pubsub::check(&published, subscription));
    let (anomaly, message) = anomalies.find(|(anomaly, _)| !has_crashed || *anomaly != Anomaly::Missed)?;
    Some(format!("{anomaly:?}: message {message}"))
}

/// Returns the messages that a command may have published, and whether it certainly has.
fn messages(command: &Command, reply: Option<&Value>) -> Vec<(String, bool)> {
    match (command, reply) {
        (_, Some(Value::Error(error))) if error.starts_with("UNKNOWN") => messages(command, None),
        (_, Some(Value::Error(_) | Value::Null)) => Vec::new(),
        (Command::Publish(message), _) => vec![(message.clone(), reply.is_some())],
        _ => {
            let mut replies = reply.map(elements).unwrap_or_default().iter();
            command.nested().iter().flat_map(|nested| messages(nested, replies.next())).collect()
        }
    }
}
