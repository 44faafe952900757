//! Reads the keys of a backup. An incremental backup is merged with its full backup: both are sorted by slot,
//! so they are read in a single pass.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_base::slot::{SLOTS, Slot};
use quorate_state::backup::{BackupFrame, BackupKey, BackupReader, BackupRecord, Unchanged, records};
use quorate_state::map::Entry;

use super::storage::StorageReader;
use super::{BackupEnd, BackupHead, BackupResult, BackupStorage, BackupStorageError, StoredBackup};

/// One backup file that is open for reading.
pub struct OpenBackup {
    name: String,
    reader: StorageReader,
    frames: BackupReader,
    end: Option<BackupEnd>,
    bytes_read: u64,
}

/// A reader of all keys of a backup, including those that an incremental backup inherits.
pub struct BackupKeys {
    newer: OpenBackup,
    /// The full backup that this one is based on, and the keys that are unchanged since then.
    base: Option<(OpenBackup, Unchanged)>,
    /// The first slot for which the `newer` backup has not been read completely.
    through: Slot,
    found: VecDeque<BackupKey>,
    count: u64,
    bytes_total: u64,
}

impl std::fmt::Debug for OpenBackup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "OpenBackup({})", self.name)
    }
}

impl std::fmt::Debug for BackupKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BackupKeys({})", self.newer.name)
    }
}

impl OpenBackup {
    async fn new(storage: &BackupStorage, name: &str) -> BackupResult<Self> {
        let (name, reader) = (name.to_owned(), storage.open(name).await?);
        Ok(Self { name, reader, frames: BackupReader::default(), end: None, bytes_read: 0 })
    }

    fn damaged(&self, reason: impl ToString) -> BackupStorageError {
        BackupStorageError::Damaged { name: self.name.clone(), reason: reason.to_string() }
    }

    async fn page(&mut self) -> BackupResult<Option<Vec<BackupRecord>>> {
        let page = self.packed_page().await?;
        page.map(|page| records(&page)).transpose().map_err(|error| self.damaged(error))
    }

    async fn packed_page(&mut self) -> BackupResult<Option<Bytes>> {
        loop {
            match self.frames.next_frame().map_err(|error| self.damaged(error))? {
                Some(BackupFrame::Page(page)) => return Ok(Some(page)),
                Some(BackupFrame::End(text)) => {
                    self.end = Some(serde_json::from_slice(&text).map_err(|error| self.damaged(error))?);
                }
                Some(BackupFrame::Head(_)) => {}
                Some(BackupFrame::Failure(_)) => {
                    return Err(self.damaged(
                        "the backup failed while it was \
                    being taken and is incomplete",
                    ));
                }
                None => match self.reader.next().await? {
                    Some(chunk) => {
                        self.bytes_read += chunk.len() as u64;
                        self.frames.push(&chunk);
                    }
                    None => return self.frames.finish().map(|()| None).map_err(|error| self.damaged(error)),
                },
            }
        }
    }
}

impl BackupKeys {
    /// Opens a backup and, if it is incremental, its full backup.
    ///
    /// # Errors
    /// If either cannot be read, or the full backup is missing.
    pub async fn open(
        storage: &BackupStorage,
        all: &[StoredBackup],
        name: &str,
    ) -> BackupResult<(BackupHead, Self)> {
        let missing = |reason: String| BackupStorageError::Damaged { name: name.to_owned(), reason };
        let backup = all.iter().find(|backup| backup.name == name);
        let backup = backup.ok_or_else(|| missing("there is no such backup".into()))?;
        let (head, mut bytes_total) = (&backup.head, backup.bytes);
        let base = match &head.based_on {
            None => None,
            Some(id) => {
                let base = all.iter().find(|backup| backup.head.id == *id);
                let base =
                    base.ok_or_else(|| missing(format!("the backup {id} that it is based on is missing")))?;
                bytes_total += base.bytes;
                Some((OpenBackup::new(storage, &base.name).await?, Unchanged::default()))
            }
        };
        let newer = OpenBackup::new(storage, name).await?;
        Ok((head.clone(), Self { newer, base, through: 0, found: VecDeque::new(), count: 0, bytes_total }))
    }

    /// Returns the size of the backup, including that of its full backup if it is incremental.
    pub fn bytes_total(&self) -> u64 {
        self.bytes_total
    }

    /// Returns the next batch of keys, or `None` at the end.
    ///
    /// # Errors
    /// If the backup is damaged.
    pub async fn next(&mut self) -> BackupResult<Option<Vec<BackupKey>>> {
        while self.found.is_empty() {
            if !self.read_next_page().await? && self.found.is_empty() {
                self.check_count()?;
                return Ok(None);
            }
        }
        self.count += self.found.len() as u64;
        Ok(Some(self.found.drain(..).collect()))
    }

    /// Reads every byte and decodes every value, with the validation that a restore applies. Returns the number of keys.
    /// Calls `observe` with each batch of keys and the number of bytes read so far.
    ///
    /// # Errors
    /// If the backup is damaged, or a value is invalid.
    pub async fn check(mut self, mut observe: impl FnMut(&[BackupKey], u64)) -> BackupResult<u64> {
        while let Some(keys) = self.next().await? {
            observe(&keys, self.newer.bytes_read + self.base.as_ref().map_or(0, |(base, _)| base.bytes_read));
            for BackupKey { copied, .. } in keys {
                if let Some(Err(error)) = copied.entry.as_ref().map(Entry::validate) {
                    let (key, namespace) = (copied.key.user_key().escape_ascii(), copied.key.namespace());
                    return Err(self
                        .newer
                        .damaged(format!("key \"{key}\" in namespace {namespace}: {error}")));
                }
            }
        }
        Ok(self.count)
    }

    /// Reads the next page of the full backup, after reading the incremental one past that page's slots.
    /// Returns `false` at the end.
    async fn read_next_page(&mut self) -> BackupResult<bool> {
        let Some((mut base, mut unchanged)) = self.base.take() else {
            return self.read_newer(&mut Unchanged::default()).await;
        };
        let page = base.page().await?;
        let last = page.iter().flatten().map(BackupRecord::slot).max();
        // The incremental backup lists which keys are unchanged, so it must be read past this page's last
        // slot first.
        while self.through <= last.unwrap_or(SLOTS) && self.read_newer(&mut unchanged).await? {}
        let has_ended = page.is_none();
        for record in page.into_iter().flatten() {
            if let BackupRecord::Key(key) = record
                && key
                    .copied
                    .entry
                    .as_ref()
                    .is_some_and(|entry| unchanged.take(key.copied.key.slot(), entry.version))
            {
                self.found.push_back(key);
            }
        }
        if has_ended && !unchanged.is_empty() {
            return Err(self.newer.damaged(format!(
                "its base backup {} lacks keys that this incremental backup \
                refers to",
                base.name
            )));
        }
        self.base = Some((base, unchanged));
        Ok(!has_ended)
    }

    /// Reads one more page of the newer backup. Returns `false` at the end.
    async fn read_newer(&mut self, unchanged: &mut Unchanged) -> BackupResult<bool> {
        let Some(page) = self.newer.page().await? else {
            self.through = SLOTS + 1;
            return Ok(false);
        };
        for record in page {
            self.through = record.slot();
            match record {
                BackupRecord::Key(key) => self.found.push_back(key),
                BackupRecord::Unchanged(slot, versions) => unchanged.add(slot, versions),
            }
        }
        Ok(true)
    }

    fn check_count(&self) -> BackupResult<()> {
        let expected = self.newer.end.map_or(0, |end| end.keys);
        if self.count == expected {
            return Ok(());
        }
        Err(self.newer.damaged(format!(
            "the backup contains {} keys, but its trailer records \
            {expected}",
            self.count
        )))
    }
}
