//! Upgrade tests: this version must open everything that any released version has stored.
//!
//! `src/quorate/tests/fixtures/create` wrote the fixtures, and describes them. The results do not depend on
//! the date, and no node dials an address that its test has not reserved.

mod backups;
mod cluster;
mod cluster_version;
mod contents;
mod conversion;
mod fixture_cluster;
mod incompatible_peer;
mod interrupted_upgrade;
mod single_node;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_primitives::version::ClusterVersion;
use tempfile::TempDir;

/// The parent of a directory `vN` for each released version N.
const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

/// The variable that gives a node the default of `--cluster-version-max`. An empty one counts as unset.
const DEFAULT_VERSION: (&str, String) = ("QUORATE_CLUSTER_VERSION_MAX", String::new());

/// Returns the directory with the fixtures of a version.
pub(super) fn fixtures_of(version: u16) -> PathBuf {
    Path::new(FIXTURES).join(format!("v{version}"))
}

/// Returns the fixtures of every released version, newest first. It prints each, so that a failure names its
/// version.
#[expect(clippy::print_stderr, reason = "the test harness shows the output only after a failure")]
pub(super) fn all_fixtures() -> impl Iterator<Item = PathBuf> {
    ClusterVersion::all_released().rev().map(|version| {
        let fixtures = fixtures_of(version.0);
        assert!(fixtures.exists(), "the released version {version} has no fixtures; restore them from Git");
        eprintln!("opening {}", fixtures.display());
        fixtures
    })
}

/// Unpacks one archive of the fixtures into a new directory.
pub(super) fn unpack(fixtures: &Path, archive: &str) -> TempDir {
    let dir = quorate_test_dir::tempdir().unwrap();
    let archive = fixtures.join(archive);
    let output = Command::new("tar").arg("-xzmf").arg(archive).arg("-C").arg(dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    dir
}

/// Returns the contents of all files below a directory.
pub(super) fn files_in(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}
