use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::stream;
use quorate_api::error::{Error, ErrorKind};
use quorate_primitives::key::Key;
use quorate_primitives::limits::CHUNK_BYTES;
use quorate_primitives::slot::SLOTS;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::backup::{BackupFrame, BackupKey, BackupWriter, PageWriter};
use quorate_state::command::{BatchBuilder, Command, Condition, Content, Delete, Expiry, Set};
use quorate_state::map::{Position, TtlMap};
use tempfile::TempDir;

use super::*;

/// A cluster of one group, and its backups.
struct Source {
    map: TtlMap,
    dir: TempDir,
}

impl Source {
    fn new() -> Self {
        Self { map: TtlMap::owning_all(), dir: quorate_test_dir::tempdir().unwrap() }
    }

    fn storage(&self) -> BackupStorage {
        BackupStorage::new(self.dir.path().to_str().unwrap()).unwrap()
    }

    fn apply(&mut self, command: Command) {
        let mut packer = BatchBuilder::new();
        packer.push(&command);
        self.map.apply(&packer.finish(GroupTime::from_ms(10), UnixTime::from_ms(1_000))).unwrap();
    }

    fn set(&mut self, key: u32, value: &str) {
        let key = Key::new(0, format!("key:{key}").as_bytes()).unwrap();
        let value = value.to_owned().into();
        let content = Content::Text;
        let expiry = Expiry::Never;
        let condition = Condition::None;
        self.apply(Command::Set(Set { key, value, content, expiry, condition }));
    }

    fn delete(&mut self, key: u32) {
        let key = Key::new(0, format!("key:{key}").as_bytes()).unwrap();
        self.apply(Command::Delete(Delete { key, condition: Condition::None }));
    }

    /// Returns the frames of a backup, some keys in each page.
    fn frames(&self, id: &str, taken_ms: u64, since: Option<&BackupHead>) -> Vec<BackupFrame> {
        let known = since.map_or(0, |since| since.versions[0].version);
        let head = BackupHead {
            id: id.into(),
            cluster_id: "c1".into(),
            taken_ms: UnixTime::from_ms(taken_ms),
            meta_time: GroupTime::from_ms(taken_ms),
            is_manual: false,
            based_on: since.map(|since| since.id.clone()),
            refused_base: None,
            marks: Vec::new(),
            stored_keys: 0,
            namespaces: BTreeMap::new(),
            libraries: Vec::new(),
            versions: vec![SavedSlots { first: 0, last: SLOTS - 1, version: self.map.version() }],
        };
        let mut frames = vec![BackupFrame::Head(json(&head))];
        let mut keys = 0;
        let mut writer = PageWriter::new(CHUNK_BYTES);
        for first in (0..SLOTS).step_by(4096) {
            let mut from = Some(Position::start_of(first));
            while let Some(start) = from {
                let page = writer.page(&self.map, start, first + 4095, |_| known, |_| false);
                from = page.next;
                keys += page.keys;
                frames.push(BackupFrame::Page(page.records));
            }
        }
        frames.push(BackupFrame::End(json(&BackupEnd { keys })));
        frames
    }

    async fn save(&self, frames: Vec<BackupFrame>) -> BackupResult<SavedBackup> {
        let mut writer = BackupWriter::default();
        let chunks: Vec<_> = frames.iter().map(|frame| Ok(writer.frame(frame))).collect();
        save(&self.storage(), stream::iter(chunks)).await
    }

    async fn check(&self, name: &str) -> BackupResult<()> {
        let storage = self.storage();
        BackupKeys::open(&storage, &storage.list().await?, name).await?.1.check(|_, _| ()).await.map(drop)
    }

    /// Returns the keys of a backup with their values, in order.
    async fn read(&self, name: &str) -> BackupResult<Vec<(String, String)>> {
        let storage = self.storage();
        let mut found = Vec::new();
        let (_, mut keys) = BackupKeys::open(&storage, &storage.list().await?, name).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        while let Some(some) = keys.next().await? {
            found.extend(some.iter().map(|BackupKey { copied, .. }| {
                (text(copied.key.user_key()), text(&copied.entry.as_ref().unwrap().value))
            }));
        }
        found.sort();
        Ok(found)
    }
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap().into()
}

#[tokio::test]
async fn full_and_incremental_backups_round_trip() {
    let mut source = Source::new();
    for key in 0..300 {
        source.set(key, "old");
    }
    let full = source.save(source.frames("whole", 1_000, None)).await.unwrap();
    for key in 0..50 {
        source.set(key, "new");
    }
    for key in 50..100 {
        source.delete(key);
    }
    let incremental = source.save(source.frames("part", 2_000, Some(&full.head))).await.unwrap();
    assert!(incremental.bytes < full.bytes, "{} and {}", incremental.bytes, full.bytes);
    assert_eq!((full.keys, incremental.keys), (300, 250));
    let old = source.read(&full.name).await.unwrap();
    let new = source.read(&incremental.name).await.unwrap();
    assert!(old.len() == 300 && old.iter().all(|(_, value)| value == "old"));
    assert_eq!(new.iter().filter(|(_, value)| value == "new").count(), 50);
    assert_eq!(new.iter().map(|(key, _)| key).collect::<BTreeSet<_>>().len(), 250);
}

#[tokio::test]
async fn incremental_backup_merges_large_values() {
    let mut source = Source::new();

    // Each value has 1.5 MiB.
    let old = "o".repeat(3 << 19);
    let new = "n".repeat(3 << 19);
    for key in 0..3 {
        source.set(key, &old);
    }
    let full = source.save(source.frames("whole", 1_000, None)).await.unwrap();
    source.set(0, &new);
    source.delete(1);
    let incremental = source.save(source.frames("part", 2_000, Some(&full.head))).await.unwrap();
    source.check(&incremental.name).await.unwrap();
    let expected = [("key:0".to_owned(), new), ("key:2".to_owned(), old)];
    assert!(source.read(&incremental.name).await.unwrap() == expected);
}

#[tokio::test]
async fn any_corrupted_byte_is_detected_and_file_named() {
    let mut source = Source::new();
    for key in 0..40 {
        source.set(key, "value");
    }
    let saved = source.save(source.frames("one", 1_000, None)).await.unwrap();
    let path = source.dir.path().join(&saved.name);
    let good = std::fs::read(&path).unwrap();
    for at in (0..good.len()).step_by(7) {
        let mut damaged = good.clone();
        damaged[at] ^= 1;
        std::fs::write(&path, damaged).unwrap();
        for error in
            [source.read(&saved.name).await.unwrap_err(), source.check(&saved.name).await.unwrap_err()]
        {
            assert!(error.to_string().contains(&saved.name), "byte {at}: {error}");
        }
    }
    std::fs::write(&path, &good[..good.len() - 1]).unwrap();
    assert!(source.check(&saved.name).await.is_err(), "the end is missing");
    std::fs::write(&path, good).unwrap();
    source.check(&saved.name).await.unwrap();
}

#[tokio::test]
async fn incomplete_backup_leaves_no_file() {
    let source = Source::new();
    let mut broken = source.frames("one", 1_000, None);
    broken.pop();
    assert!(source.save(broken.clone()).await.is_err());
    broken.push(BackupFrame::Failure(json(&Error::of_read(ErrorKind::NoLeader, "the leader is gone"))));
    let error = source.save(broken).await.unwrap_err().to_string();
    assert!(error.contains("the leader is gone"), "{error}");
    let left = || std::fs::read_dir(source.dir.path()).unwrap().count();

    // The unfinished files are removed in the background.
    while left() > 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(source.storage().list().await.unwrap(), []);
    // The file of a killed process is removed by a later backup, once it is old enough.
    let killed = source.dir.path().join("killed.quorate.unfinished");
    let file = std::fs::File::create(&killed).unwrap();
    source.save(source.frames("next", 1_000, None)).await.unwrap();
    assert!(killed.exists(), "it may still be written");
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    source.save(source.frames("last", 2_000, None)).await.unwrap();
    assert!(!killed.exists());
}

#[tokio::test]
async fn incremental_backup_without_base_is_rejected() {
    let mut source = Source::new();
    source.set(1, "old");
    let full = source.save(source.frames("whole", 1_000, None)).await.unwrap();
    let incremental = source.save(source.frames("part", 2_000, Some(&full.head))).await.unwrap();
    source.storage().remove(&full.name).await.unwrap();
    assert!(source.read(&incremental.name).await.unwrap_err().to_string().contains("missing"));
}

#[tokio::test]
async fn check_reports_every_key_and_the_bytes_of_both_backups() {
    let mut source = Source::new();
    source.set(1, "1");
    let full = source.save(source.frames("a", 1_000, None)).await.unwrap();
    source.set(2, "2");
    let incremental = source.save(source.frames("b", 2_000, Some(&full.head))).await.unwrap();
    let storage = source.storage();
    let (_, keys) =
        BackupKeys::open(&storage, &storage.list().await.unwrap(), &incremental.name).await.unwrap();
    let total = keys.bytes_total();
    let mut seen = 0;
    let mut read = 0;
    keys.check(|batch, bytes| (seen, read) = (seen + batch.len(), bytes)).await.unwrap();
    assert_eq!((seen, total), (2, full.bytes + incremental.bytes));
    assert!(read > full.bytes && read <= total, "{read} of {total}");
}

#[test]
fn unsupported_url_is_not_treated_as_a_directory() {
    for address in ["gs://bucket/p", "S3://bucket/p", "s3:/bucket/p", "s3:bucket", "http://host/p"] {
        let error = BackupStorage::new(address).unwrap_err().to_string();
        assert!(error.contains(&format!("{address}: unsupported URL")), "{error}");
    }
    for (address, directory) in [
        ("backups", "backups"),
        ("./gs:/bucket", "./gs:/bucket"),
        ("/backups/10:00", "/backups/10:00"),
        ("backup-2026-12-28T10:00", "backup-2026-12-28T10:00"),
        ("file:///backups", "/backups"),
    ] {
        let storage = BackupStorage::new(address).unwrap();
        assert!(matches!(storage, BackupStorage::Dir(path) if path.as_os_str() == directory), "{address}");
    }
}
