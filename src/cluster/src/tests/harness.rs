//! The requests that these tests send to the nodes of a [`TestCluster`].

use std::net::SocketAddr;
use std::time::Duration;

use quorate_api::error::Result;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Read, RequestContext, WriteOk};
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Set};
use quorate_state::map::ValuePart;

use super::fakes::{key, within};
use crate::ClusterNode;
use crate::testing::free_addresses;
pub(super) use crate::testing::{LONG, POLL, TestCluster, until};

/// Returns three unused addresses.
pub(super) async fn new_addresses() -> Vec<String> {
    free_addresses(3).await.iter().map(SocketAddr::to_string).collect()
}

pub(super) fn set(name: &str, value: impl Into<bytes::Bytes>) -> Command {
    Command::Set(Set {
        key: key(name),
        value: value.into(),
        content: Content::Octets,
        expiry: Expiry::Never,
        condition: Condition::None,
    })
}

pub(super) fn delete(name: &str) -> Command {
    Command::Delete(Delete { key: key(name), condition: Condition::None })
}

pub(super) async fn write(node: &ClusterNode, command: Command) -> Result<WriteOk> {
    node.write(command, RequestContext::internal(within(Duration::from_secs(5)))).await
}

/// Reads a key's value through a node.
pub(super) async fn read(
    node: &ClusterNode,
    name: &str,
    consistency: Consistency,
) -> Result<Option<bytes::Bytes>> {
    let read = Read { key: key(name), consistency, max_staleness: None, part: ValuePart::Full };
    let found = node.read(read, RequestContext::internal(within(Duration::from_secs(5)))).await?;
    Ok(found.entry.map(|entry| entry.value))
}
