//! Converts a panic while the log is applied into an error that identifies the command. The error still stops
//! the replica, because its map may be partly changed.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_primitives::GroupId;
use quorate_state::command::Command;

use crate::repair::{CommandAddress, is_skippable};
use crate::types::LogId;

/// Remembers the command that is being applied.
#[derive(Debug)]
pub(super) struct ApplyTracker {
    group: GroupId,
    current: Option<CurrentCommand>,
}

#[derive(Debug)]
struct CurrentCommand {
    address: CommandAddress,
    name: &'static str,
    /// Whether an operator may skip the command.
    is_skippable: bool,
}

impl ApplyTracker {
    /// Records that the command at this position of an entry is applied next, or that no command is.
    pub(super) fn record(&mut self, entry: LogId, command: Option<(usize, &Command)>) {
        let Some((position, command)) = command else {
            self.current = None;
            return;
        };
        let address = CommandAddress::new(self.group, entry, position);
        self.current = Some(CurrentCommand {
            address,
            name: Command::NAMES[command.kind_index()],
            is_skippable: is_skippable(self.group, command),
        });
        #[cfg(any(test, feature = "simulation"))]
        crate::panic_injection::seeded_panic(command);
    }
}

/// Runs `apply`, which reports its progress to the tracker.
pub(super) fn catch_apply_panic<T>(
    group: GroupId,
    apply: impl FnOnce(&mut ApplyTracker) -> T,
) -> io::Result<T> {
    let mut tracker = ApplyTracker { group, current: None };
    let panic = match catch_unwind(AssertUnwindSafe(|| apply(&mut tracker))) {
        Ok(applied) => return Ok(applied),
        Err(panic) => panic,
    };
    let message = panic.downcast_ref::<String>().map(String::as_str);
    let message = message.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
    Err(io::Error::other(match tracker.current {
        Some(CurrentCommand { address, name, is_skippable }) => {
            let CommandAddress { index, position, .. } = address;
            let remedy = match is_skippable {
                true => format!(
                    "if it stops every replica, run `quorate repair --skip-command {address}` on all of them"
                ),
                false => "this command cannot be skipped; report the bug".to_owned(),
            };
            format!(
                "group {group}: command {position} ({name}) of log entry {index} panicked: {message}; {remedy}"
            )
        }
        None => format!(
            "group {group}: applying the log panicked: {message}; run `quorate repair --replay {group}` to find the entry"
        ),
    }))
}
