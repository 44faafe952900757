//! Finds the data files of a Redis: a dump, a single append-only file, or the files in the manifest of an
//! append-only directory.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use quorate_cli_io::error::Failure;
use quorate_commands::protocol::parse::split_arguments;

use super::failed;

/// The files that make up one data set.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RedisFiles {
    /// The file by which the user knows the data set.
    pub(super) name: PathBuf,
    /// The files to load, in order.
    pub(super) paths: Vec<PathBuf>,
    /// Whether the files may contain commands, and not only a dump.
    pub(super) has_commands: bool,
}

impl RedisFiles {
    /// Returns the data set of the first candidate that exists in `dir`.
    pub(super) fn find(dir: &Path, candidates: &[PathBuf]) -> Result<Option<Self>, Failure> {
        for candidate in candidates {
            let name = dir.join(candidate);
            let unusable = |reason: &dyn std::fmt::Display| failed(format!("{}: {reason}", name.display()));
            let is_manifest = name.extension() == Some(OsStr::new("manifest"));
            let parent = name.parent().unwrap_or(dir);
            match fs::symlink_metadata(&name) {
                Ok(_) => {}
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(unusable(&error)),
                Err(_) if is_manifest && parent != dir && has_entries(parent) => {
                    let reason = "it is missing, but its directory is not empty; if Redis had another appendfilename, set it";
                    return Err(unusable(&reason));
                }
                Err(_) => continue,
            }
            let paths = if is_manifest {
                let manifest = fs::read(&name).map_err(|error| unusable(&error))?;
                parse_manifest(&manifest, parent).map_err(|reason| unusable(&reason))?
            } else {
                vec![name.clone()]
            };
            let has_commands = name.extension() != Some(OsStr::new("rdb"));
            return Ok(Some(Self { name, paths, has_commands }));
        }
        Ok(None)
    }
}

fn has_entries(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// Returns the base file and then the incremental files. Each line has pairs such as
/// `file NAME seq 1 type b`.
fn parse_manifest(manifest: &[u8], dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut bases = Vec::new();
    let mut increments = Vec::new();
    for (index, line) in manifest.split(|byte| *byte == b'\n').enumerate() {
        if line.trim_ascii().is_empty() || line.starts_with(b"#") {
            continue;
        }
        let words = split_arguments(line).unwrap_or_default();
        let value =
            |key: &str| words.as_chunks().0.iter().find(|[name, _]| name == key).map(|[_, value]| &value[..]);
        let path =
            value("file").filter(|name| !name.contains(&b'/')).map(|name| dir.join(OsStr::from_bytes(name)));
        match (path, value("type")) {
            (Some(path), Some(b"b")) if bases.is_empty() => bases.push(path),
            (Some(path), Some(b"i")) => increments.push(path),
            // Type `h` (history) marks a file that a rewrite has replaced.
            (Some(_), Some(b"h")) => {}
            _ => bail!("line {} is not a valid entry of a manifest", index + 1),
        }
    }
    bases.append(&mut increments);
    if bases.is_empty() { Err(anyhow!("it lists no files")) } else { Ok(bases) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_yields_the_base_first_and_no_replaced_files() {
        // In Redis's manifest, type `b` is the base file, `i` an incremental file, and `h` a file that was
        // replaced.
        let manifest =
            b"file old seq 1 type h\nfile \"a 2\" seq 2 type i startoffset 7\nfile base seq 2 type b\n";
        let paths = parse_manifest(manifest, Path::new("d")).unwrap();
        assert_eq!(paths, [Path::new("d/base"), Path::new("d/a 2")]);
        for invalid in ["", "file a", "file ../a type b", "file a type b\nfile b type b"] {
            assert!(parse_manifest(invalid.as_bytes(), Path::new("d")).is_err(), "{invalid}");
        }
    }

    #[test]
    fn append_only_directory_without_its_manifest_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let find = || RedisFiles::find(dir.path(), &["aof/a.manifest".into(), "dump.rdb".into()]);
        fs::create_dir(dir.path().join("aof")).unwrap();
        assert_eq!(find().unwrap(), None);
        fs::write(dir.path().join("aof/other.manifest"), "").unwrap();
        fs::write(dir.path().join("dump.rdb"), "").unwrap();
        assert!(find().unwrap_err().detail.contains("appendfilename"));
    }
}
