//! The memory limit of this process's cgroup, which is that of its container or systemd unit.

use std::fs::read_to_string;
use std::path::Path;

/// A limit of at least this value means no limit, which cgroup v1 reports as a number close to `i64::MAX`.
const UNLIMITED_MIN: u64 = 1 << 62;

/// Returns the memory limit in bytes, or `None` if there is none or it cannot be read.
pub(crate) fn memory_limit() -> Option<u64> {
    lowest_limit(&read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))
}

/// Returns the lowest limit of the cgroups in `membership` (the text of `/proc/self/cgroup`) and their
/// ancestors. A container may have its own cgroup mounted at `mount`, and then only the root of the path
/// exists.
fn lowest_limit(membership: &str, mount: &Path) -> Option<u64> {
    let limits = membership.lines().filter_map(|line| {
        let (controllers, cgroup) = line.split_once(':')?.1.split_once(':')?;

        // A line is `ID:CONTROLLERS:PATH`, and that of cgroup v2 names no controllers.
        let directories = Path::new(cgroup.trim_start_matches('/')).ancestors();
        if controllers.is_empty() {
            directories.filter_map(|directory| version_2_limit(&mount.join(directory))).min()
        } else if controllers.split(',').any(|controller| controller == "memory") {
            directories.filter_map(|directory| version_1_limit(&mount.join("memory").join(directory))).min()
        } else {
            None
        }
    });
    limits.min().filter(|&limit| limit < UNLIMITED_MIN)
}

/// Above `memory.high`, the kernel stalls a process that has no swap instead of killing it.
fn version_2_limit(cgroup: &Path) -> Option<u64> {
    ["memory.max", "memory.high"].into_iter().filter_map(|file| number_in(&cgroup.join(file))).min()
}

/// Only `memory.stat` shows the limit of an ancestor that is outside the container's mount.
fn version_1_limit(cgroup: &Path) -> Option<u64> {
    let statistics = read_to_string(cgroup.join("memory.stat")).unwrap_or_default();
    let inherited = statistics.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    let inherited = inherited.and_then(|limit| limit.parse().ok());
    inherited.into_iter().chain(number_in(&cgroup.join("memory.limit_in_bytes"))).min()
}

/// Returns `None` for `max`, with which cgroup v2 says that there is no limit.
fn number_in(file: &Path) -> Option<u64> {
    read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limit for this text of `/proc/self/cgroup` and these files below the cgroup mount.
    fn limit(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = mount.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }
        lowest_limit(membership, mount.path())
    }

    #[test]
    fn version_2_limit_is_the_lowest_of_all_ancestors() {
        assert_eq!(limit("0::/\n", &[("memory.max", "2048")]), Some(2048));
        assert_eq!(limit("0::/\n", &[("memory.max", "max")]), None);
        let files = [("a/memory.max", "1024"), ("a/b/memory.max", "4096"), ("a/b/c/memory.max", "max")];
        assert_eq!(limit("0::/a/b/c\n", &files), Some(1024));
    }

    #[test]
    fn memory_high_is_a_limit() {
        assert_eq!(limit("0::/a\n", &[("a/memory.max", "max"), ("a/memory.high", "2048")]), Some(2048));
        assert_eq!(limit("0::/a\n", &[("a/memory.max", "4096"), ("memory.high", "2048")]), Some(2048));
        assert_eq!(limit("0::/a\n", &[("a/memory.max", "1024"), ("a/memory.high", "max")]), Some(1024));
    }

    #[test]
    fn version_1_limit_of_a_hidden_parent_is_found() {
        let statistics = "cache 4096\nhierarchical_memory_limit 2048\nhierarchical_memsw_limit 8192";
        let files =
            [("memory/memory.limit_in_bytes", "9223372036854771712"), ("memory/memory.stat", statistics)];
        assert_eq!(limit("4:memory:/ecs/task/container\n", &files), Some(2048));
    }

    #[test]
    fn version_1_limit_is_found_at_the_root_of_a_container() {
        let membership = "5:cpu:/x\n4:memory:/pods/a\n0::/\n";
        let file = "memory/memory.limit_in_bytes";
        assert_eq!(limit(membership, &[(file, "2048")]), Some(2048));

        // This is how cgroup v1 reports that there is no limit.
        assert_eq!(limit(membership, &[(file, "9223372036854771712")]), None);
    }
}
