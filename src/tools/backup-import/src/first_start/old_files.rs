//! Handles the Redis data files that remain in a node's data directory, so that a backup job or an operator
//! does not mistake them for the node's data. A new node renames them. A node that already has data refuses
//! to start beside a file that it does not know.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, Path, PathBuf};

use quorate_cli_io::error::Failure;
use quorate_config::Config;
use quorate_node::storage::{IdentityFile, dump_fingerprint};
use quorate_primitives::durable;
use tracing::{info, warn};

/// The extension that a file of Redis gets when the node takes its place.
const KEPT: &str = "before-quorate";

/// Returns the files in the data directory that a new node would import, or that a save would replace.
fn existing_files(config: &Config) -> BTreeSet<PathBuf> {
    let is_inside = |name: &&PathBuf| name.components().all(|part| matches!(part, Component::Normal(_)));
    let names = config.import_files.iter().chain(&config.dbfilename).filter(is_inside);
    names.map(|name| config.data_dir.join(name)).filter(|path| path.is_file()).collect()
}

/// Renames the data files of Redis. A file that cannot be renamed, such as a mount point, has its
/// fingerprint recorded in the node's identity file in `node_dir` instead. May be repeated after a crash.
pub(super) fn set_aside(config: &Config, node_dir: &Path) -> Result<(), Failure> {
    let mut known = BTreeSet::new();
    for file in existing_files(config) {
        // A manifest in a directory of its own is renamed with that directory, which holds the files that
        // it lists.
        let is_manifest = file.extension().is_some_and(|extension| extension == "manifest");
        let moved = file.parent().filter(|dir| is_manifest && *dir != config.data_dir).unwrap_or(&file);
        let mut kept = moved.with_added_extension(KEPT);
        while kept.exists() {
            kept.add_extension(KEPT);
        }
        match fs::rename(moved, &kept) {
            Ok(()) => {
                durable::sync_name(&kept)?;
                info!(file = %kept.display(), "renamed the data of Redis, which gets no further writes")
            }
            Err(error) => {
                warn!(file = %moved.display(), %error, "cannot rename the data of Redis; it is outdated from now on");
                known.insert(dump_fingerprint(&file)?);
            }
        }
    }
    if known.is_empty() {
        return Ok(());
    }
    let recorded = IdentityFile::open(node_dir, config.id).and_then(|mut file| file.set_known_dumps(known));
    recorded.map_err(|error| super::failed(format!("{error:#}")))
}

/// Fails if a node that has its own data finds a file that Redis would load instead.
pub(super) fn refuse_foreign(config: &Config) -> Result<(), Failure> {
    let identity = IdentityFile::read(&config.data_dir).map_err(super::unusable)?;
    let known = identity.map(|identity| identity.known_dumps).unwrap_or_default();
    let remedy = "To replace the data of a single node with this file's, delete node.json, log and snapshots from its \
        data directory. In a cluster, use `quorate import`";
    for file in existing_files(config) {
        // The node can always read the files that it has written, so an unreadable file is not its own.
        if !dump_fingerprint(&file).is_ok_and(|fingerprint| known.contains(&fingerprint)) {
            let detail = format!(
                "{} is not the latest dump of this node, which has its own data and would not load it. To keep that \
                 data, move the file away. {remedy}",
                file.display()
            );
            return Err(Failure::error("The data directory has a new file of Redis", detail));
        }
        info!(file = %file.display(), "the node has its own data, and does not load this file. {remedy}");
    }
    Ok(())
}
