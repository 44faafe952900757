//! The machine's processes, as `/proc` lists them.

use std::fs;
use std::path::Path;

use rustix::process::{RawPid, getpid};

/// One process. An id is 0 if its process is outside this PID namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: RawPid,
    pub(super) parent: RawPid,
    pub(super) group: RawPid,
    pub(super) session: RawPid,
    /// The start time, which distinguishes two processes that had the same id.
    pub(super) started_ticks: u64,
    pub(super) is_zombie: bool,
}

impl Process {
    /// Parses `/proc/ID/stat`. See proc_pid_stat(5).
    fn parse(stat: &str) -> Option<Self> {
        // The name is in parentheses and may contain any byte. Field 3 is the first that follows it.
        let (id, rest) = stat.split_once(" (")?;
        let fields: Vec<_> = rest.rsplit_once(") ")?.1.split(' ').collect();
        let field = |number: usize| fields.get(number - 3).copied();

        Some(Self {
            id: id.parse().ok()?,
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            session: field(6)?.parse().ok()?,
            started_ticks: field(22)?.parse().ok()?,
            // The state is that of the main thread, which other threads can outlive.
            is_zombie: field(3)? == "Z" && field(20)? == "1",
        })
    }
}

/// Lists the processes. The list is not atomic: it can miss a process that starts meanwhile.
pub(super) fn read() -> Vec<Process> {
    // The `/proc` of another PID namespace has ids that mean other processes here.
    let own_id = getpid().as_raw_pid().to_string();
    if !fs::read_link("/proc/self").is_ok_and(|id| id == Path::new(&own_id)) {
        return Vec::new();
    }

    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit))
        .filter_map(|entry| fs::read(entry.path().join("stat")).ok())
        .filter_map(|stat| Process::parse(&String::from_utf8_lossy(&stat)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_imitate_fields_and_a_process_lives_as_long_as_any_thread() {
        for (threads, is_zombie) in [(1, true), (2, false)] {
            let stat = format!("9 (a) R 1 (b) Z 8 7 6 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 555 0 0\n");
            let expected = Process { id: 9, parent: 8, group: 7, session: 6, started_ticks: 555, is_zombie };
            assert_eq!(Process::parse(&stat), Some(expected));
        }
    }
}
