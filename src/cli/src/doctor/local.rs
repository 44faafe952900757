//! Checks a machine that is to run a node: its folder, its disk and its limits.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};

use super::Finding;
use crate::table::human;
use quorate_common::limits::{DISK_RESERVE_SEGMENTS, RESP_CONNECTIONS_DEFAULT};

/// The number of syncs that are timed.
const SYNCS: usize = 20;
/// The number of bytes written before each sync.
const SYNC_BYTES: usize = 4 << 10;
/// The longest median time of a sync that is not reported. Every write waits for a sync.
const SYNC_MAX: Duration = Duration::from_millis(20);
/// The number of open files that a node needs. It is enough for all connections at both addresses of the
/// Redis protocol, and for peers, HTTP and the log.
const FILES_MIN: u64 = 2 * RESP_CONNECTIONS_DEFAULT as u64 + 4_096;
/// The free space below which a node with the default segments refuses writes, in bytes.
const FREE_MIN: u64 = DISK_RESERVE_SEGMENTS * (64 << 20);

/// Runs every check of this machine.
pub(super) fn examine(dir: &Path) -> Vec<Finding> {
    let mut findings = folder(dir);
    findings.push(files(getrlimit(Resource::Nofile).current));
    findings
}

fn folder(dir: &Path) -> Vec<Finding> {
    let name = dir.display();
    match tempfile::NamedTempFile::new_in(dir) {
        Ok(mut file) => {
            let writable = Finding::well("folder", format!("{name} is writable"));
            vec![writable, sync(time_syncs(file.as_file_mut())), space(free(dir))]
        }
        Err(error) => {
            let todo = "create it, and give it to the user the node runs as: install -d -o USER -m 0750 DIR";
            vec![Finding::wrong("folder", format!("{name} is not writable: {error}"), todo)]
        }
    }
}

/// Returns how long each sync took, the shortest first.
fn time_syncs(file: &mut File) -> io::Result<Vec<Duration>> {
    let mut took = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        file.write_all(&[0x5a; SYNC_BYTES])?;
        let began = Instant::now();
        file.sync_data()?;
        took.push(began.elapsed());
    }
    took.sort_unstable();
    Ok(took)
}

fn sync(took: io::Result<Vec<Duration>>) -> Finding {
    let failed = |why: String| {
        Finding::wrong("fsync", why, "look at the system's log (dmesg): the disk may be failing")
    };
    let took = match took {
        Ok(took) => took,
        Err(error) => return failed(format!("a sync failed: {error}")),
    };
    let (Some(median), Some(longest)) = (took.get(took.len() / 2), took.last()) else {
        return failed("no sync was timed".to_owned());
    };
    let detail = format!("a sync takes {median:.1?}, the longest of {} took {longest:.1?}", took.len());
    if *median > SYNC_MAX {
        return Finding::wrong(
            "fsync",
            detail,
            "every write waits for a sync: use a local SSD of its own, with power-loss protection",
        );
    }
    Finding::well("fsync", detail)
}

/// Returns the number of bytes that are free for a process without privileges.
fn free(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

fn space(free: io::Result<u64>) -> Finding {
    match free {
        Ok(free) if free < FREE_MIN => {
            let detail = format!("{} are free; below {} writes are refused", human(free), human(FREE_MIN));
            Finding::wrong("disk", detail, "free space, or give the node a larger disk")
        }
        Ok(free) => Finding::well("disk", format!("{} are free", human(free))),
        Err(error) => {
            Finding::wrong("disk", format!("the free space is not known: {error}"), "check the mount")
        }
    }
}

/// Checks the limit of open files. `None` means that there is no limit.
fn files(limit: Option<u64>) -> Finding {
    match limit {
        Some(limit) if limit < FILES_MIN => {
            let detail =
                format!("a process started from here may open {limit} files; {FILES_MIN} are wanted");
            Finding::wrong(
                "files",
                detail,
                format!("ulimit -n {FILES_MIN}, or LimitNOFILE={FILES_MIN} in the service's unit"),
            )
        }
        Some(limit) => Finding::well("files", format!("a process started from here may open {limit} files")),
        None => Finding::well("files", "any number of files may be open"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_left_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let checks: Vec<&str> = examine(dir.path()).iter().map(|finding| finding.check).collect();
        assert_eq!(checks, ["folder", "fsync", "disk", "files"]);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_folder_that_is_not_there_is_a_problem() {
        let dir = tempfile::tempdir().unwrap();
        let found = examine(&dir.path().join("none"));
        assert!(!found[0].ok && found[0].check == "folder", "{found:?}");
    }

    #[test]
    fn each_bound_is_judged() {
        let ms = |ms| Ok(vec![Duration::from_millis(1), Duration::from_millis(ms), Duration::from_secs(9)]);
        assert!(sync(ms(20)).ok && !sync(ms(21)).ok);
        assert!(!sync(Err(io::Error::other("bad"))).ok);
        assert!(space(Ok(FREE_MIN)).ok && !space(Ok(FREE_MIN - 1)).ok);
        assert!(files(None).ok && files(Some(FILES_MIN)).ok && !files(Some(1_024)).ok);
    }
}
