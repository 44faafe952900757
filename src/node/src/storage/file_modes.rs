//! Keeps the other users of the machine from reading a node's files, which contain values and password
//! hashes. The owner's group keeps its access, which backup jobs use.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use quorate_config::Config;

use super::identity::is_own_entry;

/// The file with the hashes of the configured credentials, as JSON. It exists only once there has been one.
pub(crate) const CREDENTIALS_FILE: &str = "configured-credentials";

/// The permission bits of users that are neither the owner nor in the group.
pub const OTHERS: u32 = 0o007;
/// The mode of a new directory, before the umask applies.
pub const DIRECTORY_MODE: u32 = 0o777 & !OTHERS;
/// The mode of a new file, before the umask applies.
pub(super) const FILE_MODE: u32 = 0o666 & !OTHERS;

/// Takes all access from others to what the node has created in its data directory. That directory may be the
/// user's, and contain other files, which stay as they are. A failure is only logged, because some file
/// systems have no modes.
pub fn deny_others(config: &Config) {
    let dir = &config.data_dir;
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let own = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_own_entry));
    let dump = config.dbfilename.iter().map(|name| dir.join(name));

    for path in own.map(|entry| entry.path()).chain(dump).chain([dir.join(CREDENTIALS_FILE)]) {
        if let Err(error) = deny_in(dir, &path) {
            let path = path.display();
            tracing::warn!(%path, %error, "other users of this machine may be able to read this; run chmod -R o= on it");
        }
    }
}

/// Restricts an entry of `parent`, and everything in it.
fn deny_in(parent: &Path, path: &Path) -> io::Result<()> {
    let deny = || {
        let metadata = fs::metadata(path)?;
        let mode = metadata.permissions().mode();
        if mode & OTHERS == 0 {
            return Ok(());
        }

        // The directory comes last, so that the next start repeats an interrupted call.
        let mut result = Ok(());
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                if !entry.file_type()?.is_symlink() {
                    result = result.and(deny_in(path, &entry.path()));
                }
            }

            // The user has made a directory that is linked or mounted here.
            if path.is_symlink() || metadata.dev() != fs::metadata(parent)?.dev() {
                return result;
            }
        }
        result.and(fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)))
    };

    // The stores delete files meanwhile.
    deny().or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
