//! Lets a user without privileges create network namespaces, by restarting the process as root of a new
//! user namespace.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::Context;

use super::{Network, shell};
use crate::binary;

/// The arguments of `unshare` that run a command as root of new namespaces. `ip netns` needs a writable
/// `/run`.
const UNSHARE: [&str; 8] = [
    "--map-root-user",
    "--net",
    "--mount",
    "--",
    "sh",
    "-c",
    r#"mount -t tmpfs tmpfs /run && exec "$@""#,
    "sh",
];
/// Succeeds if networks work, and if the new `/run` hides neither this binary nor the temporary directory.
const PROBE: &str =
    r#"ip netns add probe && ip tuntap add mode tun && nsenter -V && test -x "$0" -a -d "${TMPDIR:-/tmp}""#;

/// Enables this process to create networks. For a user other than root, it restarts the process with the same
/// arguments in a user namespace, so call it before doing any work.
///
/// # Errors
/// If the system does not allow it. The process is then unchanged.
pub fn acquire_privileges() -> anyhow::Result<()> {
    std::fs::File::options().read(true).write(true).open("/dev/net/tun").context("/dev/net/tun")?;
    if rustix::process::geteuid().is_root() {
        super::available()?;
        // Root in a container may lack the capabilities.
        return Network::new(0)?.add(1);
    }
    let program = std::env::current_exe().context("find this binary")?;
    let path = program.to_string_lossy();
    let probe = [&UNSHARE[..], &["sh", "-c", PROBE, &path]].concat();
    shell::run("unshare", &probe, "")
        .ok()
        .context("they need unshare, nsenter and ip, and either root or unprivileged user namespaces")?;
    let error = Command::new("unshare")
        .args(UNSHARE)
        .arg(&program)
        .args(std::env::args_os().skip(1))
        .env("QUORATE_BIN", binary::quorate()?)
        .exec();
    Err(error).context("restart in a user namespace")
}
