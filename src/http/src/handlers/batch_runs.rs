//! Divides one group's operations of a batch into *runs*, which execute one after the other. A run has only
//! reads or only writes, and a run of writes takes one log entry.
//!
//! The operations on each key keep their order, and so do all writes. Otherwise a read may run before or
//! after the writes of other keys, so a new run begins only where one key needs it. That is where the key is
//! read between two of its writes. If the value is small, that read goes through the log with the writes
//! instead, as a *logged read*.

use std::collections::BTreeMap;

use quorate_primitives::key::Key;
use quorate_state::command::Command;

use crate::limits::{BATCH_LOGGED_BYTES_MAX, BATCH_LOGGED_VALUE_BYTES_MAX};

/// What an operation does with its key.
#[derive(Debug, Clone, Copy)]
pub(super) enum KeyUse<'a> {
    /// A read that must not go through the log.
    Read,
    /// A read that may go through the log.
    LoggableRead,
    Write(&'a Command),
    /// An operation whose result is stored in an idempotency record, which takes a write.
    Stored,
}

/// Operations that execute as one request to the node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Run {
    /// Whether the operations go through the log.
    pub(super) is_logged: bool,
    /// The positions of the operations, in ascending order.
    pub(super) positions: Vec<usize>,
}

/// What the earlier operations have done with a key. The runs are numbered from 0, and the odd ones write.
#[derive(Debug, Default)]
struct KeyState {
    /// The run of the key's latest operation.
    run: usize,
    is_written: bool,
    /// The position of the key's last write in the batch.
    last_write: Option<usize>,
    /// The size of the value that the batch has last set, if any.
    set_bytes: Option<usize>,
    /// The most that the later writes have added to the value.
    added_bytes: usize,
}

/// Returns the runs in the order of their execution. `stored_bytes` estimates the size of a key's value
/// before the batch, if that is possible.
pub(super) fn divide(
    operations: &[(&Key, KeyUse<'_>)],
    stored_bytes: impl Fn(&Key) -> Option<usize>,
) -> Vec<Run> {
    let mut keys: BTreeMap<&Key, KeyState> = BTreeMap::new();
    for (position, &(key, key_use)) in operations.iter().enumerate() {
        if matches!(key_use, KeyUse::Write(_) | KeyUse::Stored) {
            keys.entry(key).or_default().last_write = Some(position);
        }
    }

    let mut runs: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    let mut write_run = None;
    let mut logged_bytes = 0;
    for (position, &(key, key_use)) in operations.iter().enumerate() {
        let state = keys.entry(key).or_default();
        let is_written_later = state.last_write.is_some_and(|last| last > position);

        let is_logged = match key_use {
            KeyUse::Write(_) | KeyUse::Stored => true,
            KeyUse::LoggableRead if state.is_written && is_written_later => {
                let bytes = state.set_bytes.or_else(|| stored_bytes(key));
                bytes.is_some_and(|bytes| reserve(&mut logged_bytes, bytes + state.added_bytes))
            }
            KeyUse::Read | KeyUse::LoggableRead => false,
        };

        state.run = if is_logged {
            *write_run.insert((state.run | 1).max(write_run.unwrap_or(1)))
        } else if is_written_later {
            state.run.next_multiple_of(2)
        } else {
            // Nothing waits for this read, so it follows all earlier writes.
            write_run.map_or(0, |run| run + 1)
        };
        runs.entry(state.run).or_default().push(position);

        if let KeyUse::Write(command) = key_use {
            state.record_write(command);
        }
    }

    runs.into_iter().map(|(number, positions)| Run { is_logged: number % 2 == 1, positions }).collect()
}

impl KeyState {
    fn record_write(&mut self, command: &Command) {
        self.is_written = true;
        if command.is_unconditional_set() {
            self.set_bytes = Some(command.bytes());
            self.added_bytes = 0;
        } else {
            self.added_bytes += command.bytes();
        }
    }
}

/// Adds the size of a value to `total`, unless it or the sum is too large for the log.
fn reserve(total: &mut usize, bytes: usize) -> bool {
    let fits = bytes <= BATCH_LOGGED_VALUE_BYTES_MAX && *total + bytes <= BATCH_LOGGED_BYTES_MAX;
    if fits {
        *total += bytes;
    }
    fits
}

#[cfg(test)]
mod tests {
    use quorate_state::command::{Condition, Content, Expiry, Set};

    use super::*;

    /// Divides operations such as `Wa ra`, where `W` sets a value of `bytes`, `r` is a read that may be
    /// logged, and `R` is one that may not. Returns the positions in each run.
    fn runs(operations: &str, bytes: usize) -> Vec<Vec<usize>> {
        let parse = |operation: &str| {
            let key = Key::new(0, &operation.as_bytes()[1..]).unwrap();
            let (content, expiry, condition) = (Content::Octets, Expiry::Never, Condition::None);
            let set = Set { key: key.clone(), value: vec![0; bytes].into(), content, expiry, condition };
            (operation.as_bytes()[0], key, Command::Set(set))
        };
        let parsed: Vec<_> = operations.split(' ').map(parse).collect();

        let mut operations = Vec::new();
        for (kind, key, set) in &parsed {
            operations.push(match kind {
                b'W' => (key, KeyUse::Write(set)),
                b'r' => (key, KeyUse::LoggableRead),
                _ => (key, KeyUse::Read),
            });
        }
        divide(&operations, |_| None).into_iter().map(|run| run.positions).collect()
    }

    #[test]
    fn reads_pass_the_writes_of_other_keys() {
        assert_eq!(runs("Wa Ra Wb Rb", 1), [[0, 2], [1, 3]]);
        assert_eq!(runs("Ra Wa Rb Wb", 1), [[0, 2], [1, 3]]);
        assert_eq!(runs("Wa Rx Wb Ry", 1), [[0, 2], [1, 3]]);
    }

    #[test]
    fn writes_keep_their_order_around_a_read_that_is_not_logged() {
        let expected = [vec![0], vec![1], vec![2, 3]];
        assert_eq!(runs("Wa Ra Wa Wb", 1), expected);
        assert_eq!(runs("Wa ra Wa Wb", BATCH_LOGGED_VALUE_BYTES_MAX + 1), expected);
    }

    #[test]
    fn only_a_read_between_writes_of_its_key_is_logged() {
        assert_eq!(runs("ra Wa ra Wa ra", 1), [vec![0], vec![1, 2, 3], vec![4]]);
    }

    #[test]
    fn logged_reads_have_a_total_size() {
        let fitting = BATCH_LOGGED_BYTES_MAX / 10_000;
        let operations = format!("{}Wa", "Wa ra ".repeat(fitting + 1));
        let sizes: Vec<usize> = runs(&operations, 10_000).iter().map(Vec::len).collect();
        assert_eq!(sizes, [2 * fitting + 1, 1, 1]);
    }
}
