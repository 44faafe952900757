//! Backup storage in a local directory. A backup is renamed to its final name once it is durable.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::blocking;

const READ_CHUNK_BYTES: usize = 1 << 20;
/// An unfinished file that has not been modified for this long is considered abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
const UNFINISHED: &str = ".unfinished";

/// A backup that is being written.
#[derive(Debug)]
pub(super) struct DirWriter {
    file: Option<File>,
    path: PathBuf,
}

/// A backup that is being read.
#[derive(Debug)]
pub(super) struct DirReader(Option<File>);

/// Returns the names and sizes of all files.
pub(super) async fn list(dir: &Path) -> io::Result<Vec<(String, u64)>> {
    let dir = dir.to_owned();
    run(move || {
        let mut files = Vec::new();
        for found in fs::read_dir(dir)? {
            let found = found?;
            let (name, meta) = (found.file_name().to_string_lossy().into_owned(), found.metadata()?);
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
    run(move || fs::remove_file(path)).await
}

impl DirReader {
    pub(super) async fn open(dir: &Path, name: &str) -> io::Result<Self> {
        let path = dir.join(name);
        Ok(Self(Some(run(move || File::open(path)).await?)))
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
        let (dir, new) = (dir.to_owned(), path.clone());
        let file = run(move || {
            fs::create_dir_all(&dir)?;
            remove_abandoned(&dir)?;
            File::create(new)
        });
        Ok(Self { file: Some(file.await?), path })
    }

    pub(super) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        let mut file = self.file.take().ok_or_else(|| io::Error::other("an earlier backup write failed"))?;
        self.file = Some(run(move || file.write_all(&chunk).map(|()| file)).await?);
        Ok(())
    }

    /// Syncs the file, renames it to its final name, and syncs the directory.
    pub(super) async fn finish(mut self) -> io::Result<()> {
        let file = self.file.take().ok_or_else(|| io::Error::other("an earlier backup write failed"))?;
        let unfinished = self.path.clone();
        run(move || {
            file.sync_all()?;
            let name = unfinished.to_string_lossy();
            let finished = PathBuf::from(name.strip_suffix(UNFINISHED).unwrap_or(&name));
            fs::rename(&unfinished, &finished)?;
            finished.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
        })
        .await
    }
}

impl Drop for DirWriter {
    fn drop(&mut self) {
        // Delete the temporary file. If `finish` has renamed it, this does nothing.
        let path = std::mem::take(&mut self.path);
        blocking::spawn(move || drop(fs::remove_file(path)));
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
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

async fn run<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    blocking::run(work).await.map_err(io::Error::other)?
}
