//! `quorate doctor --data-dir`: checks a machine's data directory, disk and resource limits.

use std::fs::File;
use std::io;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_cli_io::text_format::format_bytes;
use quorate_config::limits::RESP_CONNECTIONS_DEFAULT;
use quorate_config::resource_plan::VOLUME_BYTES_MIN;
use quorate_node::storage::{IdentityFile, free_bytes};
use rustix::process::{Resource, getrlimit};

use super::Finding;

/// The number of test writes, each of `SYNC_BYTES` arbitrary bytes, whose fsync is timed.
const SYNCS: usize = 20;
const SYNC_BYTES: usize = 4 << 10;
/// The highest acceptable median sync time. Every write waits for a sync.
const SYNC_MAX: Duration = Duration::from_millis(20);
/// The number of open files that a node needs. It is enough for the default number of connections on both
/// Redis ports (standalone and cluster), and for peers, HTTP and the log.
const FILES_MIN: u64 = 2 * RESP_CONNECTIONS_DEFAULT as u64 + 4_096;

pub(super) fn examine(dir: &Path) -> Vec<Finding> {
    let mut findings = check_data_dir(dir);
    findings.extend(data_format(dir));
    findings.push(files(getrlimit(Resource::Nofile).current));
    findings
}

/// Checks that this version can read the data directory. A new directory has no format yet.
fn data_format(dir: &Path) -> Option<Finding> {
    match IdentityFile::read(dir) {
        Ok(None) => None,
        Ok(Some(identity)) if identity.needs_conversion() => Some(Finding::passed(
            "format",
            "the next start converts the data directory, which needs a stop of all nodes and free space of twice \
             its size, and cannot be rolled back",
        )),
        Ok(Some(_)) => Some(Finding::passed("format", "this version can read the data directory")),
        Err(error) => {
            let remedy = "run the version that wrote the directory, or replace the node with an empty one";
            Some(Finding::problem("format", format!("{error:#}"), remedy))
        }
    }
}

fn check_data_dir(dir: &Path) -> Vec<Finding> {
    let name = dir.display();
    match tempfile::NamedTempFile::new_in(dir) {
        Ok(mut file) => {
            let writable = Finding::passed("data-dir", format!("{name} is writable"));
            vec![writable, sync(time_syncs(file.as_file_mut())), space(free_bytes(dir))]
        }
        Err(error) => {
            let remedy = "create it, owned by the user that runs the node: install -d -o USER -m 0750 DIR";
            vec![Finding::problem("data-dir", format!("{name} is not writable: {error}"), remedy)]
        }
    }
}

/// Returns how long each sync took, the shortest first.
fn time_syncs(file: &mut File) -> io::Result<Vec<Duration>> {
    let mut took = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        file.write_all(&[0x5a; SYNC_BYTES])?;
        let started = Instant::now();
        file.sync_data()?;
        took.push(started.elapsed());
    }
    took.sort_unstable();
    Ok(took)
}

fn sync(took: io::Result<Vec<Duration>>) -> Finding {
    let failed = |reason: String| {
        Finding::problem("fsync", reason, "check the system log (dmesg): the disk may be failing")
    };
    let took = match took {
        Ok(took) => took,
        Err(error) => return failed(format!("a test write with fsync failed: {error}")),
    };
    let (Some(median), Some(longest)) = (took.get(took.len() / 2), took.last()) else {
        return failed("the disk's fsync latency could not be measured".to_owned());
    };
    let detail =
        format!("fsync latency in {} samples: median {median:.1?}, maximum {longest:.1?}", took.len());
    if *median > SYNC_MAX {
        return Finding::problem(
            "fsync",
            detail,
            "every write waits for a sync: use a dedicated local SSD with power-loss protection",
        );
    }
    Finding::passed("fsync", detail)
}

fn space(free: io::Result<u64>) -> Finding {
    match free {
        Ok(free) if free < VOLUME_BYTES_MIN => {
            let detail = format!(
                "{} of free space; a new node needs {}",
                format_bytes(free),
                format_bytes(VOLUME_BYTES_MIN)
            );
            Finding::problem("disk", detail, "free space, or give the node a larger disk")
        }
        Ok(free) => Finding::passed("disk", format!("{} of free space", format_bytes(free))),
        Err(error) => {
            Finding::problem("disk", format!("the free space is not known: {error}"), "check the mount")
        }
    }
}

/// Checks the limit of open files. `None` means that there is no limit.
fn files(limit: Option<u64>) -> Finding {
    match limit {
        Some(limit) if limit < FILES_MIN => {
            let detail =
                format!("the open file limit of this shell is {limit}; at least {FILES_MIN} is recommended");
            Finding::problem(
                "files",
                detail,
                format!("ulimit -n {FILES_MIN}, or LimitNOFILE={FILES_MIN} in the service's unit"),
            )
        }
        Some(limit) => Finding::passed("files", format!("the open file limit of this shell is {limit}")),
        None => Finding::passed("files", "this shell has no open file limit"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_leaves_no_files_behind() {
        let dir = tempfile::tempdir().unwrap();
        let checks: Vec<&str> = examine(dir.path()).iter().map(|finding| finding.check).collect();
        assert_eq!(checks, ["data-dir", "fsync", "disk", "files"]);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn missing_data_dir_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let found = examine(&dir.path().join("none"));
        assert!(!found[0].ok && found[0].check == "data-dir", "{found:?}");
    }

    #[test]
    fn data_dir_of_an_old_format_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("node.json"), r#"{"format_version":0}"#).unwrap();
        let found = examine(dir.path()).into_iter().find(|finding| finding.check == "format").unwrap();
        assert!(!found.ok && found.detail.contains("has format 0"), "{found:?}");
    }

    #[test]
    fn thresholds_are_exact() {
        // The check judges the median of the sync times, which may be 20 ms.
        let ms = |ms| Ok(vec![Duration::from_millis(1), Duration::from_millis(ms), Duration::from_secs(9)]);
        assert!(sync(ms(20)).ok && !sync(ms(21)).ok);
        assert!(!sync(Err(io::Error::other("bad"))).ok);
        assert!(space(Ok(VOLUME_BYTES_MIN)).ok && !space(Ok(VOLUME_BYTES_MIN - 1)).ok);
        assert!(files(None).ok && files(Some(FILES_MIN)).ok && !files(Some(1_024)).ok);
    }
}
