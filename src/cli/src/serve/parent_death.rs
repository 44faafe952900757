//! Terminates a node started by `demo` when its parent process dies.

use rustix::process::{Signal, getppid, set_parent_process_death_signal};

use crate::error::{Exit, Failure};

/// Makes the kernel kill this process when its parent ends. The parent must be `parent`.
///
/// The kernel watches the parent's thread that started this process. `demo` starts nodes from its main
/// thread, which lives as long as the process.
pub(super) fn exit_with_parent(parent: i32) -> Result<(), Failure> {
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(std::io::Error::from)?;
    // The parent may have died before the line above took effect.
    if getppid().map(|pid| pid.as_raw_nonzero().get()) == Some(parent) {
        return Ok(());
    }
    let detail = format!("process {parent} is not the parent of this one");
    Err(Failure::new(Exit::Error, "The parent is gone", detail))
}
