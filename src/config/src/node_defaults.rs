//! The defaults of `--id` and `--bootstrap-expect`, which depend on each other and on the data directory.
//!
//! A node that knows nothing of other nodes is a cluster of one. Any other node must not bootstrap by
//! default, because two clusters would accept writes, and must not guess its id, because ids must be unique.
//! With `--auto-id` the id is random, and the cluster rejects it in the unlikely case that it was used
//! before.

use std::ops::Range;

use quorate_primitives::NodeId;
use quorate_runtime::random;

use super::{Config, ConfigError};

/// The identity that a data directory contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredNode {
    /// The id of the node that created the directory.
    pub id: NodeId,
    /// Whether that node has bootstrapped or joined a cluster.
    pub in_cluster: bool,
}

/// The id of a single node that was started without `--id`.
const SINGLE_NODE_ID: NodeId = 1;
/// The ids that `--auto-id` chooses from: all numbers with nine digits.
const AUTO_IDS: Range<NodeId> = 100_000_000..1_000_000_000;

/// Sets the id and the expected number of nodes, unless `is_given` says that the user chose them.
///
/// # Errors
/// The node needs `--id` and has none, or has both `--id` and `--auto-id`.
pub fn apply(
    config: &mut Config,
    is_given: impl Fn(&str) -> bool,
    stored: Option<StoredNode>,
) -> Result<(), ConfigError> {
    if config.auto_id && is_given("id") {
        return Err(ConfigError::new("--id and --auto-id exclude each other; remove one of them"));
    }
    // A directory with another id than that of a single node, and no cluster yet, was created in order to
    // join other nodes. A restart without the flags must not make it a cluster of its own.
    let was_joining =
        !is_given("id") && stored.is_some_and(|node| !node.in_cluster && node.id != SINGLE_NODE_ID);
    if !is_given("bootstrap-expect") && config.seeds.is_empty() && !was_joining {
        config.bootstrap_expect = 1;
    }
    if !is_given("id") {
        let is_alone = config.seeds.is_empty() && config.bootstrap_expect == 1;
        let new_id = is_alone.then_some(SINGLE_NODE_ID).or_else(|| config.auto_id.then(random_id));
        config.id = stored.map(|node| node.id).or(new_id).ok_or_else(|| {
            ConfigError::new(format!(
                "--id is required: {} contains no node yet, and with --seeds or --bootstrap-expect this node will \
                 be one of several. Choose a number that no node of the cluster has ever had, such as --id 2; \
                 restarts read it from the data directory",
                config.data_dir.display()
            ))
        })?;
    }
    Ok(())
}

fn random_id() -> NodeId {
    AUTO_IDS.start + random::bits64() % (AUTO_IDS.end - AUTO_IDS.start)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::load;

    /// Returns the id and `bootstrap-expect`, the number of nodes that form a new cluster. With 0, the node
    /// only joins one. `stored` is what the data directory holds.
    fn resolve(flags: &[(&str, &str)], stored: Option<StoredNode>) -> Result<(NodeId, usize), ConfigError> {
        let flag = |name: &str| flags.iter().find(|flag| flag.0 == name).map(|flag| flag.1.to_owned());
        let mut config = load(None, |_| None, flag).unwrap().node;
        apply(&mut config, |name| flag(name).is_some(), stored)?;
        Ok((config.id, config.bootstrap_expect))
    }

    #[test]
    fn node_without_seeds_is_a_cluster_of_one() {
        assert_eq!(resolve(&[], None), Ok((1, 1)));
        assert_eq!(resolve(&[("id", "5")], None), Ok((5, 1)));
        assert_eq!(resolve(&[], Some(StoredNode { id: 1, in_cluster: false })), Ok((1, 1)));
    }

    #[test]
    fn auto_id_is_chosen_only_for_an_empty_directory() {
        let flags = [("auto-id", "yes"), ("seeds", "a:1")];
        assert!(AUTO_IDS.contains(&resolve(&flags, None).unwrap().0));
        assert_eq!(resolve(&flags, Some(StoredNode { id: 3, in_cluster: true })), Ok((3, 0)));
        assert!(resolve(&[("auto-id", "yes"), ("id", "2")], None).is_err());
    }

    #[test]
    fn node_that_expects_peers_never_bootstraps_alone() {
        assert_eq!(resolve(&[("id", "2"), ("seeds", "a:1")], None), Ok((2, 0)));
        assert_eq!(resolve(&[("id", "1"), ("bootstrap-expect", "0")], None), Ok((1, 0)));
        assert_eq!(resolve(&[], Some(StoredNode { id: 2, in_cluster: false })), Ok((2, 0)));
    }

    #[test]
    fn node_that_expects_peers_needs_an_id_only_at_its_first_start() {
        for flag in [("seeds", "a:1"), ("bootstrap-expect", "0")] {
            assert!(resolve(&[flag], None).unwrap_err().to_string().starts_with("--id is required"));
            assert_eq!(resolve(&[flag], Some(StoredNode { id: 3, in_cluster: true })), Ok((3, 0)));
        }
    }
}
