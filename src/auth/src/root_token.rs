//! Reads the file of the root token. This is the only part of this crate that reads from a disk.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quorate_config::{Secret, text_file};

use crate::limits::{ROOT_TOKEN_BYTES_MIN, TOKEN_BYTES_MAX};

/// The mode bits of a file that give access to all users of the machine.
const OTHERS: u32 = 0o007;

/// The reason why the file provides no root token.
#[derive(Debug, thiserror::Error)]
pub enum RootTokenError {
    /// The file cannot be read.
    #[error("the file cannot be read: {0}")]
    Io(#[from] io::Error),
    /// All users of the machine can read or change the file.
    #[error("the file is accessible to all users (mode {0:o}); run chmod 600 on it")]
    OpenToOthers(u32),
    /// The content of the file is not a token.
    #[error(
        "the file must contain one line of {ROOT_TOKEN_BYTES_MIN} to {TOKEN_BYTES_MAX} visible ASCII \
         characters, such as the output of `head -c 32 /dev/urandom | base64`"
    )]
    Malformed,
}

/// Reads the root token: the text of the file without surrounding white space.
///
/// # Errors
/// The I/O error if the file cannot be read, [`RootTokenError::OpenToOthers`] if its permissions are too
/// wide, and [`RootTokenError::Malformed`] if the token is too short, too long or not printable ASCII without
/// spaces.
pub fn read(path: &Path) -> Result<Secret, RootTokenError> {
    let mode = std::fs::metadata(path)?.permissions().mode();
    if mode & OTHERS != 0 {
        return Err(RootTokenError::OpenToOthers(mode & 0o777));
    }
    let text = text_file::read_to_string(path)?;
    let token = text.trim();
    let fits = (ROOT_TOKEN_BYTES_MIN..=TOKEN_BYTES_MAX).contains(&token.len());
    match fits && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(Secret::new(token)),
        false => Err(RootTokenError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str, mode: u32) -> Result<Secret, RootTokenError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        std::fs::set_permissions(file.path(), PermissionsExt::from_mode(mode)).unwrap();
        read(file.path())
    }

    #[test]
    fn accepts_a_long_enough_line() {
        let line = "x".repeat(ROOT_TOKEN_BYTES_MIN);
        assert_eq!(file(&format!("{line}\n"), 0o600).unwrap().expose(), line);
        assert!(file(&line, 0o440).is_ok(), "a group may read it: that is how Kubernetes mounts secrets");
    }

    #[test]
    fn rejects_short_malformed_or_world_readable_files() {
        let line = "x".repeat(ROOT_TOKEN_BYTES_MIN);
        assert!(matches!(file(&line, 0o644), Err(RootTokenError::OpenToOthers(0o644))));

        // 513 is one more than `TOKEN_BYTES_MAX`.
        for bad in [&line[1..], &format!("{line} x"), &format!("{line}\n{line}"), &"x".repeat(513), ""] {
            assert!(matches!(file(bad, 0o600), Err(RootTokenError::Malformed)), "{bad}");
        }
        assert!(matches!(read(Path::new("/nonexistent")), Err(RootTokenError::Io(_))));
    }
}
