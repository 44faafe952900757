//! Backups in a folder. A backup gets its name once all of it is on the disk.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::blocking;

/// The bytes that are read at once.
const PIECE_BYTES: usize = 1 << 20;
/// A file that is being written and was not for so long belongs to nobody.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
/// The ending of a file that is being written.
const UNFINISHED: &str = ".unfinished";

/// A backup that is being written.
#[derive(Debug)]
pub(super) struct FolderWriter {
    file: Option<File>,
    path: PathBuf,
}

/// A backup that is being read.
#[derive(Debug)]
pub(super) struct FolderReader(Option<File>);

/// Returns the names and sizes of all files.
pub(super) async fn list(folder: &Path) -> io::Result<Vec<(String, u64)>> {
    let folder = folder.to_owned();
    run(move || {
        let mut files = Vec::new();
        for found in fs::read_dir(folder)? {
            let found = found?;
            let (name, about) = (found.file_name().to_string_lossy().into_owned(), found.metadata()?);
            if about.is_file() && !name.ends_with(UNFINISHED) {
                files.push((name, about.len()));
            }
        }
        Ok(files)
    })
    .await
}

/// Deletes a file.
pub(super) async fn remove(folder: &Path, name: &str) -> io::Result<()> {
    let path = folder.join(name);
    run(move || fs::remove_file(path)).await
}

impl FolderReader {
    pub(super) async fn open(folder: &Path, name: &str) -> io::Result<Self> {
        let path = folder.join(name);
        Ok(Self(Some(run(move || File::open(path)).await?)))
    }

    /// Returns the next piece, or `None` at the end.
    pub(super) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let Some(mut file) = self.0.take() else { return Ok(None) };
        let (file, piece) = run(move || {
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            Read::by_ref(&mut file).take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
            Ok((file, Bytes::from(piece)))
        })
        .await?;
        self.0 = (!piece.is_empty()).then_some(file);
        Ok(self.0.is_some().then_some(piece))
    }
}

impl FolderWriter {
    /// Begins a file, in a folder that is made if need be. What an earlier attempt left is overwritten.
    pub(super) async fn create(folder: &Path, name: &str) -> io::Result<Self> {
        let path = folder.join(format!("{name}{UNFINISHED}"));
        let (folder, new) = (folder.to_owned(), path.clone());
        let file = run(move || {
            fs::create_dir_all(&folder)?;
            remove_abandoned(&folder)?;
            File::create(new)
        });
        Ok(Self { file: Some(file.await?), path })
    }

    pub(super) async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        let mut file = self.file.take().ok_or_else(|| io::Error::other("an earlier write failed"))?;
        self.file = Some(run(move || file.write_all(&piece).map(|()| file)).await?);
        Ok(())
    }

    /// Gives the file its name, once it is on the disk.
    pub(super) async fn finish(mut self) -> io::Result<()> {
        let file = self.file.take().ok_or_else(|| io::Error::other("an earlier write failed"))?;
        let unfinished = self.path.clone();
        run(move || {
            file.sync_all()?;
            let name = unfinished.to_string_lossy();
            let finished = PathBuf::from(name.strip_suffix(UNFINISHED).unwrap_or(&name));
            fs::rename(&unfinished, &finished)?;
            finished.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
        })
        .await
    }
}

impl Drop for FolderWriter {
    fn drop(&mut self) {
        // After `finish` there is no such file.
        let path = std::mem::take(&mut self.path);
        blocking::begin(move || drop(fs::remove_file(path)));
    }
}

/// Deletes what is left of backups whose process was killed.
fn remove_abandoned(folder: &Path) -> io::Result<()> {
    for found in fs::read_dir(folder)? {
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
