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

        // A line is `ID:CONTROLLERS:PATH`. The line of cgroup v2 names no controllers, and its file says
        // `max` if there is no limit, which does not parse as a number.
        let (root, file) = if controllers.is_empty() {
            (mount.to_owned(), "memory.max")
        } else if controllers.split(',').any(|controller| controller == "memory") {
            (mount.join("memory"), "memory.limit_in_bytes")
        } else {
            return None;
        };
        let limit = |dir: &Path| read_to_string(root.join(dir).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(cgroup.trim_start_matches('/')).ancestors().filter_map(limit).min()
    });
    limits.min().filter(|&limit| limit < UNLIMITED_MIN)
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
    fn version_1_limit_is_found_at_the_root_of_a_container() {
        let membership = "5:cpu:/x\n4:memory:/pods/a\n0::/\n";
        let file = "memory/memory.limit_in_bytes";
        assert_eq!(limit(membership, &[(file, "2048")]), Some(2048));

        // This is how cgroup v1 reports that there is no limit.
        assert_eq!(limit(membership, &[(file, "9223372036854771712")]), None);
    }
}
