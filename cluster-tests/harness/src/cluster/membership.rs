//! Adds nodes to a test cluster and removes them.

use anyhow::Context;

use super::memory_limit::MemoryLimit;
use super::{Cluster, ClusterNode};
use crate::ports::{self, ListenAddresses};

impl Cluster {
    /// Allocates addresses and storage for one more node under a new id, without starting it.
    pub(crate) fn provision(&mut self) -> anyhow::Result<u64> {
        self.last_id += 1;
        let id = self.last_id;
        let ListenAddresses { http, peer, resp } = match &mut self.network {
            None => ListenAddresses {
                http: ports::free()?,
                peer: ports::free()?,
                resp: [ports::free()?, ports::free()?],
            },
            Some(network) => {
                network.add(id)?;
                network.listeners(id)
            }
        };
        let disk = self.make_disk(id)?;
        let clocks = self.make_clocks(id)?;
        let name = format!("quorate-{}-{id}", std::process::id());
        let limit = self.options.memory_limit.map(|bytes| MemoryLimit::new(&name, bytes)).transpose()?;
        self.nodes.insert(id, ClusterNode { http, peer, resp, process: None, limit, disk, clocks });
        if self.options.names {
            self.write_hosts()?;
        }
        Ok(id)
    }

    /// Permanently removes a node: kills its process and deletes its disk and network namespace.
    ///
    /// # Errors
    /// The node does not exist, or its network namespace cannot be deleted.
    pub fn discard(&mut self, id: u64) -> anyhow::Result<()> {
        self.nodes.remove(&id).with_context(|| format!("there is no node {id}"))?;
        self.network.as_mut().map_or(Ok(()), |network| network.remove(id))
    }

    /// Starts a new node, which joins through the others, and waits until it is ready.
    ///
    /// # Errors
    /// The node's ports, network, disk or memory limit cannot be set up, or [`Self::restart`] fails.
    pub async fn add_node(&mut self) -> anyhow::Result<u64> {
        let id = self.provision()?;
        self.restart(id).await?;
        Ok(id)
    }
}
