//! Operations asked as the Redis protocol asks most of them: reads in place, and plain `SET`s.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::Node;
use quorate_common::trace::Protocol;
use quorate_state::command::PlainSet;
use quorate_base::key::DEFAULT_NAMESPACE;
use quorate_state::map::KeyRef;
use tokio::time::Instant;

use crate::request::{Judged, ask, is_read, judge_write, read};
use crate::client::AskedWay;
use crate::near_cache::NearOfNode;
use quorate_checker::history::{Input, Outcome, Output, Seen};

type Asked = [(String, Input)];

/// Carries operations out at one node, in the way that was asked for if there is such a call.
pub(crate) async fn ask_either(
    node: &Node,
    asked: Vec<(String, Input)>,
    timeout: Duration,
    (way, near): (AskedWay, NearOfNode),
) -> Vec<Judged> {
    let told = match way {
        AskedWay::Fully => None,
        AskedWay::Tersely => ask_tersely(node, &asked, timeout).await,
        AskedWay::Near => near.ask(node, &asked, timeout).await,
    };
    match told {
        Some(judged) => judged,
        None => ask(node.clone(), asked, timeout).await,
    }
}

/// Carries operations out at one node. `None`: there is no such call for these, or it left some.
async fn ask_tersely(node: &Node, asked: &Asked, timeout: Duration) -> Option<Vec<Judged>> {
    let reads = asked.iter().all(|(_, input)| is_read(input));
    if reads { get(node, asked).await } else { set(node, asked, timeout).await }
}

/// Reads, all of one consistency.
async fn get(node: &Node, asked: &Asked) -> Option<Vec<Judged>> {
    let (name, input) = asked.first()?;
    let slots = keys(asked).map(|key| key.slot());
    let replica = node.led_replica(slots, read(name, input).consistency).await?;
    let mut seen = Vec::new();
    node.read_in_place(&replica, Protocol::Resp, keys(asked), |value| {
        let value = value.map(|value| String::from_utf8_lossy(value).into_owned());
        seen.push(done(Output::Read(value.map(|value| Seen { value, version: None }))));
        true
    });
    (seen.len() == asked.len()).then_some(seen)
}

/// Sets values that never expire.
async fn set(node: &Node, asked: &Asked, timeout: Duration) -> Option<Vec<Judged>> {
    let value = |(_, input): &(String, Input)| match input {
        Input::Set { value, ttl_ms: None } => Some(Bytes::copy_from_slice(value.as_bytes())),
        _ => None,
    };
    let values: Vec<Bytes> = asked.iter().map(value).collect::<Option<_>>()?;
    let sets: Vec<_> = keys(asked).zip(&values).map(|(key, value)| PlainSet { key, value }).collect();
    let written = node.write_many(&sets, Instant::now() + timeout).await;
    Some(asked.iter().zip(written).map(|((_, input), written)| judge_write(input, written)).collect())
}

fn keys(asked: &Asked) -> impl Iterator<Item = KeyRef<'_>> + Clone {
    asked.iter().map(|(name, _)| {
        KeyRef::new(DEFAULT_NAMESPACE, name.as_bytes()).expect("keys of a simulation are short")
    })
}

fn done(output: Output) -> Judged {
    Judged { outcome: Outcome::Ok, output: Some(output), ..Judged::failed(String::new()) }
}
