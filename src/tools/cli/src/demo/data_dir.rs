//! The data directory of a demo: temporary unless the user names one.

use std::path::{Path, PathBuf};

use quorate_cli_io::error::Failure;
use quorate_primitives::{NodeId, durable};
use tempfile::TempDir;

use super::plan::DemoPlan;

/// The directory in which the nodes store their data.
#[derive(Debug)]
pub(super) enum DemoDir {
    Temporary(TempDir),
    Kept(PathBuf),
}

impl DemoDir {
    pub(super) fn open(named: Option<PathBuf>) -> Result<Self, Failure> {
        let Some(path) = named else {
            return Ok(Self::Temporary(TempDir::with_prefix("quorate-demo-")?));
        };
        let unusable = |error: std::io::Error| {
            Failure::usage("--data-dir cannot be used", format!("{}: {error}", path.display()))
        };
        durable::create_dir(&path, 0o777).map_err(unusable)?;
        Ok(Self::Kept(path.canonicalize().map_err(unusable)?))
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Temporary(dir) => dir.path(),
            Self::Kept(path) => path,
        }
    }

    pub(super) fn retention_note(&self) -> &'static str {
        match self {
            Self::Temporary(_) => "removed at the end; --data-dir DIR keeps it",
            Self::Kept(_) => "kept",
        }
    }

    /// Removes a temporary directory, unless nodes still use it. `left` names the nodes that still run
    /// because the user restarted them. Returns the message to print.
    pub(super) fn close(self, plan: &DemoPlan, left: &[NodeId]) -> String {
        let path = self.path().to_owned();
        if let Some(first) = left.first() {
            if let Self::Temporary(dir) = self {
                let _kept = dir.keep();
            }
            return format!(
                "Stopped, but node {first}, which was restarted by hand, still runs: stop it where it was started. \
                 Its data is in {}",
                path.display()
            );
        }
        match self {
            Self::Kept(_) => format!("Stopped. To resume with this data: {}", plan.resume(&path)),
            Self::Temporary(dir) => match dir.close() {
                Ok(()) => "Stopped. The data was removed.".into(),
                Err(error) => format!("Stopped. Could not remove {}: {error}", path.display()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> DemoPlan {
        DemoPlan::new(Path::new("/nowhere"), None, None, [7070, 7170, 7270, 7370]).unwrap()
    }

    #[test]
    fn temporary_dir_is_removed_and_named_dir_is_kept() {
        let temporary = DemoDir::open(None).unwrap();
        let path = temporary.path().to_owned();
        assert!(path.is_dir());
        temporary.close(&plan(), &[]);
        assert!(!path.exists());

        let parent = tempfile::tempdir().unwrap();
        let kept = DemoDir::open(Some(parent.path().join("new"))).unwrap();
        let path = kept.path().to_owned();
        assert!(kept.close(&plan(), &[]).contains("--data-dir"));
        assert!(path.is_dir());
    }

    #[test]
    fn dir_in_use_by_restarted_node_is_kept() {
        let temporary = DemoDir::open(None).unwrap();
        let path = temporary.path().to_owned();
        assert!(temporary.close(&plan(), &[2]).contains("node 2"));
        assert!(path.is_dir());
        std::fs::remove_dir(path).unwrap();
    }
}
