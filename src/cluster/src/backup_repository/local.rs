//! Backup storage in a local directory. A backup is renamed to its final name once it is durable.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use quorate_primitives::blocking;
use quorate_primitives::durable::{self, NewFile};

const READ_CHUNK_BYTES: usize = 1 << 20;
/// An unfinished file that has not been modified for this long is considered abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
const UNFINISHED: &str = ".unfinished";
/// A backup contains every value, so only its owner may read it.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

/// A backup that is being written.
#[derive(Debug)]
pub(super) struct DirWriter {
    file: Option<NewFile>,
    path: PathBuf,
}

/// A backup that is being read.
#[derive(Debug)]
pub(super) struct DirReader(Option<File>);

/// Returns the names and sizes of all files.
pub(super) async fn list(dir: &Path) -> io::Result<Vec<(String, u64)>> {
    run_at(dir, |dir| {
        let mut files = Vec::new();
        for found in fs::read_dir(dir)? {
            let found = found?;
            let name = found.file_name().to_string_lossy().into_owned();
            let Some(meta) = unless_deleted(found.metadata())? else { continue };
            if meta.is_file() && !name.ends_with(UNFINISHED) {
                files.push((name, meta.len()));
            }
        }
        Ok(files)
    })
    .await
}

pub(super) async fn remove(dir: &Path, name: &str) -> io::Result<()> {
    let path = dir.join(name);
    run_at(&path, |path| fs::remove_file(path)).await
}

impl DirReader {
    pub(super) async fn open(dir: &Path, name: &str) -> io::Result<Self> {
        let path = dir.join(name);
        Ok(Self(Some(run_at(&path, |path| File::open(path)).await?)))
    }

    pub(super) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let Some(mut file) = self.0.take() else { return Ok(None) };
        let (file, chunk) = run(move || {
            let mut chunk = Vec::with_capacity(READ_CHUNK_BYTES);
            Read::by_ref(&mut file).take(READ_CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            Ok((file, Bytes::from(chunk)))
        })
        .await?;
        self.0 = (!chunk.is_empty()).then_some(file);
        Ok(self.0.is_some().then_some(chunk))
    }
}

impl DirWriter {
    /// Creates the temporary file, and the directory if necessary. Overwrites what an earlier attempt left
    /// behind.
    pub(super) async fn create(dir: &Path, name: &str) -> io::Result<Self> {
        let path = dir.join(format!("{name}{UNFINISHED}"));
        let (unfinished, finished) = (path.clone(), dir.join(name));
        let file = run_at(dir, move |dir| {
            durable::create_dir(dir, DIR_MODE)?;
            remove_abandoned(dir)?;
            NewFile::create_via(unfinished, &finished, FILE_MODE)
        });
        Ok(Self { file: Some(file.await?), path })
    }

    pub(super) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        let mut file = self.file.take().ok_or_else(|| io::Error::other("an earlier backup write failed"))?;
        self.file = Some(run_at(&self.path, move |_| file.write_all(&chunk).map(|()| file)).await?);
        Ok(())
    }

    /// Makes the file durable under its final name.
    pub(super) async fn finish(mut self) -> io::Result<()> {
        let file = self.file.take().ok_or_else(|| io::Error::other("an earlier backup write failed"))?;
        run_at(&self.path, move |_| file.commit()).await
    }
}

impl Drop for DirWriter {
    fn drop(&mut self) {
        // Dropping an unfinished file deletes it, which blocks.
        if let Some(file) = self.file.take() {
            blocking::spawn(move || drop(file));
        }
    }
}

/// Deletes the unfinished files of backups whose process was killed.
fn remove_abandoned(dir: &Path) -> io::Result<()> {
    for found in fs::read_dir(dir)? {
        let path = found?.path();
        let is_old = || {
            path.metadata()?
                .modified()?
                .elapsed()
                .map_or(Ok(false), |age| Ok::<_, io::Error>(age > ABANDONED_AFTER))
        };
        if path.to_string_lossy().ends_with(UNFINISHED) && is_old().unwrap_or(false) {
            unless_deleted(fs::remove_file(&path))?;
        }
    }
    Ok(())
}

/// Tolerates that another node has deleted or renamed a file since the directory was read.
fn unless_deleted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Runs blocking work on `path`, and names the path in its error.
async fn run_at<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let path = path.to_owned();
    run(move || {
        work(&path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    })
    .await
}

async fn run<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    blocking::run(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[tokio::test]
    async fn missing_directory_is_named_and_then_created_private() {
        let parent = quorate_test_dir::tempdir().unwrap();
        let dir = parent.path().join("backups");
        assert!(list(&dir).await.unwrap_err().to_string().starts_with(dir.to_str().unwrap()));
        DirWriter::create(&dir, "one").await.unwrap().finish().await.unwrap();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&dir.join("one"))), (0o700, 0o600));
    }
}
