//! A test hook that makes a command panic on every replica, to test the repair procedure.

use std::sync::LazyLock;

use quorate_state::command::Command;

/// Panics if the command uses the key that the environment variable `SEEDED_PANIC_KEY` names.
pub(crate) fn seeded_panic(command: &Command) {
    static KEY: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("SEEDED_PANIC_KEY").ok());
    if let Some(name) = &*KEY {
        assert!(command.keys().all(|key| key.user_key() != name.as_bytes()), "seeded panic");
    }
}
