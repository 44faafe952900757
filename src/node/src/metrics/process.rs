//! Process metrics, with the names used by the official Prometheus client libraries.
//!
//! They are read from `/proc` on each scrape. A metric that cannot be read is omitted.

use std::fs;

use quorate_telemetry::metrics::Scrape;
use rustix::param::clock_ticks_per_second;
use rustix::process::{Resource, getrlimit};

/// The index of the time spent in user mode, among the fields of `/proc/self/stat` after the program's name.
/// The time spent in the kernel is the next field. (In proc_pid_stat(5) they are fields 14 and 15, and the
/// first field after the name is 3.)
const USER_TICKS: usize = 11;

pub(super) fn metrics(scrape: &mut Scrape) {
    if let Some([user, system]) = cpu_seconds() {
        scrape
            .counter("process_cpu_seconds_total", "User and system CPU time of the process.")
            .value(user + system);
    }
    if let Some(bytes) = quorate_alloc::resident_bytes() {
        scrape.gauge("process_resident_memory_bytes", "Resident memory of the process.").value(bytes);
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        scrape.gauge("process_open_fds", "Open file descriptors.").value(open.count());
    }
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        scrape.gauge("process_max_fds", "Limit on open file descriptors.").value(limit);
    }
}

/// Returns the user and the system CPU time of this process, in seconds, or `None` if they cannot be read.
pub fn cpu_seconds() -> Option<[f64; 2]> {
    let ticks = cpu_ticks(&fs::read_to_string("/proc/self/stat").ok()?)?;
    Some(ticks.map(|ticks| ticks as f64 / clock_ticks_per_second() as f64))
}

/// Returns the physical memory of the machine, in bytes.
pub fn system_memory_bytes() -> Option<u64> {
    let meminfo = fs::read_to_string("/proc/meminfo").ok()?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Parses the CPU time from `/proc/self/stat`. The command name may contain anything, so the fields begin
/// after the last `)`.
fn cpu_ticks(stat: &str) -> Option<[u64; 2]> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut spent = fields.split_whitespace().skip(USER_TICKS).map(str::parse::<u64>);
    Some([spent.next()?.ok()?, spent.next()?.ok()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_parsed_after_any_command_name() {
        // A line of `/proc/self/stat` for a command called "a ) b". Fields 14 and 15 are the user and
        // system time.
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 41 17 0 0 20 0 5 0 99 1000 50";
        assert_eq!(cpu_ticks(stat), Some([41, 17]));
        assert_eq!(cpu_ticks("7 (a) S 1"), None);
    }

    #[test]
    fn process_metrics_are_exported() {
        let mut scrape = Scrape::default();
        metrics(&mut scrape);
        let text = scrape.encode();
        for name in ["process_cpu_seconds_total ", "process_resident_memory_bytes ", "process_open_fds "] {
            assert!(text.contains(&format!("\n{name}")), "{name} is not in\n{text}");
        }
    }
}
