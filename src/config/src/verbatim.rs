//! Finds values that were written for a shell, but have reached the node without one. Performs no I/O.
//!
//! Configuration files, `docker run --env-file` and Kubernetes pass a value on verbatim, with its quotes, its
//! `~` or its final newline. The node never corrects such a value, because an existing node may depend on it.

use std::path::{Component, Path};

use crate::Config;

/// Straight quotes, and those that a word processor substitutes for them.
const QUOTES: [char; 6] = ['"', '\'', '\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}'];

/// A part of a value that its author probably expected to be removed or replaced. The message continues a
/// sentence that begins with the name of the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Leftover {
    /// The value is in quotes.
    #[error("includes its quotes, which tools such as `docker run --env-file` keep; remove them")]
    Quotes,
    /// A path begins with `~`.
    #[error("begins with `~`, which only a shell expands; write the absolute path")]
    Tilde,
    /// A path names an environment variable.
    #[error("has a variable that was not expanded; write the absolute path")]
    Variable,
    /// A password ends with a line break.
    #[error("ends with a newline, which clients must send too; write it with `printf %s` instead of `echo`")]
    Newline,
    /// A password begins with a byte order mark.
    #[error("begins with a byte order mark, which clients must send too; save its file without one")]
    ByteOrderMark,
}

/// Returns the leftover in a name or a password, if it has one.
pub fn in_text(text: &str) -> Option<Leftover> {
    if text.ends_with(['\n', '\r']) {
        Some(Leftover::Newline)
    } else if text.starts_with('\u{feff}') {
        Some(Leftover::ByteOrderMark)
    } else {
        text.strip_prefix(QUOTES)?.ends_with(QUOTES).then_some(Leftover::Quotes)
    }
}

/// Returns the leftover in a path, if it has one.
pub fn in_path(path: &Path) -> Option<Leftover> {
    let first = path.components().find(|part| *part != Component::CurDir)?.as_os_str().to_string_lossy();

    // Other dollar signs occur in real names, such as those of Windows shares.
    let begins_name = |rest: &str| rest.starts_with(|c: char| matches!(c, '{' | '(' | 'A'..='Z'));
    let has_variable = first.starts_with('$') || path.to_string_lossy().split('$').skip(1).any(begins_name);

    if first.starts_with(QUOTES) {
        Some(Leftover::Quotes)
    } else if first.starts_with('~') {
        Some(Leftover::Tilde)
    } else {
        has_variable.then_some(Leftover::Variable)
    }
}

/// Returns a warning for each name, password or optional file with a leftover. None shows a password.
pub fn warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(leftover) = config.requirepass.as_ref().and_then(|password| in_text(password.expose())) {
        warnings.push(format!("the password of --requirepass {leftover}"));
    }

    let names = [
        ("--zone", config.zone.as_str()),
        ("--cluster-name", config.cluster_name.as_deref().unwrap_or_default()),
        ("--sentinel-master-name", config.sentinel_master_name.as_str()),
    ];
    for (flag, name) in names {
        warnings.extend(in_text(name).map(|leftover| format!("{flag} {name} {leftover}")));
    }

    let imports = config.import_files.iter().map(|path| ("--import-files", path));
    let dump = config.dbfilename.iter().map(|path| ("--dbfilename", path));
    let socket = config.unixsocket.iter().map(|path| ("--unixsocket", path));
    for (flag, path) in imports.chain(dump).chain(socket) {
        warnings.extend(in_path(path).map(|leftover| format!("{flag} {} {leftover}", path.display())));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_values_have_no_leftover() {
        for text in ["", "\"", "it's", "'tis", "pass word ", "~$ecret"] {
            assert_eq!(in_text(text), None, "{text}");
        }
        for path in ["", ".", "data~", "/srv/~old/data", "/mnt/c$/data", "../bob's"] {
            assert_eq!(in_path(Path::new(path)), None, "{path}");
        }
    }

    #[test]
    fn variable_is_found_anywhere_in_a_path() {
        for path in ["$dir", "/home/$USER/data", "/data/node-$HOSTNAME", "/data/${id}", "/data/$(POD)"] {
            assert_eq!(in_path(Path::new(path)), Some(Leftover::Variable), "{path}");
        }
    }
}
