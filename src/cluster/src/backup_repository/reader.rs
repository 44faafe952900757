//! Reads the keys of a backup. An incremental backup is merged with its full backup: both are sorted by slot,
//! so they are read in a single pass. Each file has at most a page and one large value in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::Key;
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::time::GroupTime;
use quorate_state::backup::{BackupFrame, BackupKey, BackupReader, BackupRecord, PageReader, Unchanged};
use quorate_state::map::Entry;

use super::storage::StorageReader;
use super::{BackupEnd, BackupHead, BackupResult, BackupStorage, BackupStorageError, StoredBackup};

/// One backup file that is open for reading.
pub struct OpenBackup {
    name: String,
    reader: StorageReader,
    frames: BackupReader,
    pages: PageReader,
    end: Option<BackupEnd>,
    bytes_read: u64,
}

/// A reader of all keys of a backup, including those that an incremental backup inherits.
pub struct BackupKeys {
    newer: OpenBackup,
    base: Option<BaseBackup>,
    /// The first slot for which the `newer` backup has not been read completely. At its end, this is
    /// `SLOTS + 1`, which is also past the value `SLOTS` that stands for the end of the base.
    through: Slot,
    /// The keys that have been read, but not yet returned.
    found: VecDeque<BackupKey>,
    /// The number of keys returned so far.
    count: u64,
    bytes_total: u64,
}

/// The full backup that an incremental one is based on.
struct BaseBackup {
    file: OpenBackup,
    /// The records that wait until the incremental backup has been read past their slots.
    page: Vec<BackupRecord>,
    has_ended: bool,
    /// The slots and versions of the entries that the incremental backup inherits, and that have not been
    /// found in this one yet.
    unchanged: Unchanged,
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
        let reader = storage.open(name).await?;
        Ok(Self {
            name: name.to_owned(),
            reader,
            frames: BackupReader::default(),
            pages: PageReader::default(),
            end: None,
            bytes_read: 0,
        })
    }

    fn damaged(&self, reason: impl ToString) -> BackupStorageError {
        BackupStorageError::Damaged { name: self.name.clone(), reason: reason.to_string() }
    }

    fn invalid(&self, key: Option<&Key>, error: &DecodeError) -> BackupStorageError {
        let Some(key) = key else { return self.damaged(error) };
        let name = key.user_key().escape_ascii();
        self.damaged(format!("key \"{name}\" in namespace {}: {error}", key.namespace()))
    }

    /// Returns the next records, of which there is at least one, or `None` at the end.
    async fn page(&mut self) -> BackupResult<Option<Vec<BackupRecord>>> {
        while let Some(page) = self.packed_page().await? {
            let read = self.pages.read(&page);
            let records = read.map_err(|error| self.invalid(self.pages.incomplete_key(), &error))?;
            if !records.is_empty() {
                return Ok(Some(records));
            }
        }
        self.pages.finish().map(|()| None).map_err(|error| self.invalid(self.pages.incomplete_key(), &error))
    }

    /// Returns the next page without decoding its records, or `None` at the end.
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

impl BackupStorage {
    /// Returns the full backup on which a cluster's next incremental backup can be based: its newest full
    /// backup in `all`, if that has marks and was taken at `since_ms` or later, in the meta group's time.
    /// Verifies all its checksums, because an incremental backup is useless without an intact base.
    ///
    /// # Errors
    /// If that backup is damaged or cannot be read. The next backup must then be a full one.
    pub async fn base_for_increment(
        &self,
        all: Vec<StoredBackup>,
        cluster_id: &str,
        since_ms: GroupTime,
    ) -> BackupResult<Option<StoredBackup>> {
        // An unknown order indicates that a data directory was rolled back, so the newest backup is unknown.
        if super::check_order(&all, cluster_id).is_err() {
            return Ok(None);
        }

        // Several clusters may share the location, and a cluster accepts only its own backup as the base.
        let newest = all
            .into_iter()
            .rfind(|backup| backup.head.based_on.is_none() && backup.head.cluster_id == cluster_id);
        let is_usable = |base: &StoredBackup| !base.head.marks.is_empty() && base.head.meta_time >= since_ms;
        let Some(base) = newest.filter(is_usable) else { return Ok(None) };
        let mut file = OpenBackup::new(self, &base.name).await?;
        while file.packed_page().await?.is_some() {}
        Ok(Some(base))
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
        let head = &backup.head;
        let mut bytes_total = backup.bytes;
        let base = match &head.based_on {
            None => None,
            Some(id) => {
                let base = all.iter().find(|backup| backup.head.id == *id);
                let base = base.ok_or_else(|| {
                    missing(format!("the backup {id} that it is based on is missing or unreadable"))
                })?;
                bytes_total += base.bytes;
                let file = OpenBackup::new(storage, &base.name).await?;
                Some(BaseBackup { file, page: Vec::new(), has_ended: false, unchanged: Unchanged::default() })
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

    /// Reads every byte and decodes every value, with the validation that a restore applies. Returns the
    /// number of keys. Calls `observe` with each batch of keys and the number of bytes read so far. Large
    /// values are not kept, so their keys have empty strings.
    ///
    /// # Errors
    /// If the backup is damaged, or a value is invalid.
    pub async fn check(mut self, mut observe: impl FnMut(&[BackupKey], u64)) -> BackupResult<u64> {
        self.newer.pages.discard_large_values();
        if let Some(base) = &mut self.base {
            base.file.pages.discard_large_values();
        }
        while let Some(keys) = self.next().await? {
            observe(&keys, self.newer.bytes_read + self.base.as_ref().map_or(0, |base| base.file.bytes_read));
            for BackupKey { copied, .. } in keys {
                if let Some(Err(error)) = copied.entry.as_ref().map(Entry::validate) {
                    return Err(self.newer.invalid(Some(&copied.key), &error));
                }
            }
        }
        Ok(self.count)
    }

    /// Reads one page of either backup, and adds its keys to `found`. Returns `false` at the end.
    async fn read_next_page(&mut self) -> BackupResult<bool> {
        let Some(mut base) = self.base.take() else {
            return self.read_newer(&mut Unchanged::default()).await;
        };
        let has_more = self.merge_next_page(&mut base).await;
        self.base = Some(base);
        has_more
    }

    async fn merge_next_page(&mut self, base: &mut BaseBackup) -> BackupResult<bool> {
        if base.page.is_empty() && !base.has_ended {
            base.page = base.file.page().await?.unwrap_or_default();
            base.has_ended = base.page.is_empty();
        }

        // The incremental backup lists which keys are unchanged, so it must be read past this page's last
        // slot first.
        if self.through <= base.page.last().map_or(SLOTS, BackupRecord::slot) {
            self.read_newer(&mut base.unchanged).await?;
            return Ok(true);
        }

        for record in std::mem::take(&mut base.page) {
            if let BackupRecord::Key(key) = record
                && key
                    .copied
                    .entry
                    .as_ref()
                    .is_some_and(|entry| base.unchanged.take(key.copied.key.slot(), entry.version))
            {
                self.found.push_back(key);
            }
        }

        if base.has_ended && !base.unchanged.is_empty() {
            return Err(self.newer.damaged(format!(
                "its base backup {} lacks keys that this incremental backup \
                refers to",
                base.file.name
            )));
        }
        Ok(!base.has_ended)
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
