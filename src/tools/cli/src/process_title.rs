//! Removes secrets from the process's title, which every user of the machine can read with `ps`.
//!
//! The title is the memory that has the arguments, so call these functions once the arguments are parsed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;

use quorate_cli_io::output::warn;
use quorate_config::settings::SETTINGS;
use quorate_primitives::redact::redact_url;

/// The index of `arg_start` among the fields of `/proc/self/stat` that follow the name. See proc_pid_stat(5).
const ARGUMENTS_START_FIELD: usize = 45;

/// Hides the first argument that has or announces a secret, and all after it.
pub(crate) fn hide_secrets() {
    let mut arguments = std::env::args_os().enumerate().skip(1);
    if let Some((first, _)) = arguments.find(|(_, argument)| is_secret(&argument.to_string_lossy())) {
        hide_from(first);
    }
}

/// Hides all arguments, as Redis does. Many of its directives can have a secret.
pub(crate) fn hide_arguments() {
    hide_from(1);
}

fn is_secret(argument: &str) -> bool {
    let flag = argument.strip_prefix("--").and_then(|flag| flag.split('=').next());
    SETTINGS.iter().any(|setting| setting.is_secret() && flag == Some(setting.name))
        || redact_url(argument) != argument
}

fn hide_from(first: usize) {
    // Each argument ends with a zero byte.
    let sizes = || std::env::args_os().map(|argument| argument.len() + 1);
    let (kept, hidden): (usize, usize) = (sizes().take(first).sum(), sizes().skip(first).sum());

    if hidden > 0
        && let Err(error) = zero_arguments(kept, hidden)
    {
        warn(&format!(
            "other users can see the arguments of this process, which could not be hidden: {error}"
        ));
    }
}

fn zero_arguments(offset: usize, len: usize) -> io::Result<()> {
    let stat = fs::read("/proc/self/stat")?;
    let stat = String::from_utf8_lossy(&stat);
    let field =
        stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(ARGUMENTS_START_FIELD));
    let start: u64 = field.and_then(|field| field.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;

    File::options().write(true).open("/proc/self/mem")?.write_all_at(&vec![0; len], start + offset as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_and_urls_with_credentials_are_secret() {
        for argument in ["--requirepass", "--acl-users=user a on >b", "--to=redis://:b@c", "https://a/?key=b"]
        {
            assert!(is_secret(argument), "{argument}");
        }
        for argument in ["serve", "--id=1", "--root-token-file=token", "--endpoint=https://a:7070"] {
            assert!(!is_secret(argument), "{argument}");
        }
    }
}
