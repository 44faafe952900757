//! Clears the `PATH` of this process, so that sled cannot run the slow `sync` program.

#![allow(unsafe_code, reason = "the environment can only be changed while no other thread reads it")]

/// Makes every program that is started by its name fail to start. Does nothing if the process has other
/// threads.
///
/// sled runs `sync` twice whenever it opens a database, and ignores a failure. That command waits for the
/// dirty pages of all processes and disks, and the log's syncs wait for it
/// (`docs/design/storage.md#stalls-of-the-log`).
pub fn clear_search_path() {
    if std::fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1) {
        // SAFETY: this is the only thread, so no other can start meanwhile. An empty value would stand for
        // the working directory.
        unsafe { std::env::set_var("PATH", "/dev/null") };
    }
}
