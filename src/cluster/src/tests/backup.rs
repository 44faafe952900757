//! A backup shows all groups at one moment, and an import never shows a part of a value.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_api::error::ErrorKind;
use quorate_node::RequestContext;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_state::backup::{BackupFrame, BackupReader, BackupRecord, ImportChunk, PageReader};
use quorate_state::command::{Command, Content, Txn, TxnId};
use quorate_state::map::{CopiedKey, Entry};

use super::fakes::{SingleNode, within};
use super::harness;
use super::harness::LONG;

/// Returns the values in a backup that is taken now.
async fn values(single: &SingleNode) -> BTreeSet<Vec<u8>> {
    let mut backup = single.node.backups().start(None, within(LONG)).await.unwrap();
    let mut reader = BackupReader::default();
    let mut values = BTreeSet::new();
    let mut pages = PageReader::default();
    while let Some(bytes) = backup.next().await {
        reader.push(&bytes);
        while let Some(frame) = reader.next_frame().unwrap() {
            let BackupFrame::Page(page) = frame else { continue };
            for record in pages.read(&page).unwrap() {
                let BackupRecord::Key(key) = record else { panic!("a full backup contains only keys") };
                values.insert(key.copied.entry.unwrap().value.to_vec());
            }
        }
    }
    reader.finish().unwrap();
    values
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_never_contains_a_partial_transaction() {
    let single = SingleNode::start().await;
    let has_ended = Arc::new(AtomicBool::new(false));
    let writer = {
        let node = single.node.clone();
        let has_ended = has_ended.clone();
        tokio::spawn(async move {
            let mut count = 0;
            while !has_ended.load(Ordering::Relaxed) {
                count += 1;
                // These are in all three groups.
                let commands =
                    (0..12).map(|key| harness::set(&format!("key:{key}"), count.to_string())).collect();
                harness::write(&node, Command::Txn(Txn::new(Vec::new(), commands))).await.unwrap();
            }
            count
        })
    };
    let mut seen = BTreeSet::new();

    // Take backups until they have shown 30 different states, so that many of them overlap with writes.
    while seen.len() < 30 {
        let values = values(&single).await;
        assert!(values.len() <= 1, "one transaction writes the same to all keys: {values:?}");
        seen.extend(values);
    }
    has_ended.store(true, Ordering::Relaxed);
    assert!(writer.await.unwrap() >= 30);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_value_is_invisible_until_its_last_chunk() {
    let single = SingleNode::start().await;
    let value = Bytes::from(vec![7; 1000]);
    let entry = Entry {
        value: value.clone(),
        len: 1000,
        content: Content::Octets,
        version: 1,
        expiry_time: None,
        created_ms: GroupTime::ZERO,
        modified_ms: GroupTime::ZERO,
    };
    let key = CopiedKey { key: Key::new(0, b"large").unwrap(), entry: Some(entry), is_probable_lock: false };
    let chunks: Vec<ImportChunk> = ImportChunk::split(TxnId(1), key, 100).collect();
    let import =
        |chunk: ImportChunk| single.node.import_chunk(chunk, false, RequestContext::internal(within(LONG)));
    let (last, others) = chunks.split_last().unwrap();

    let huge = ImportChunk { stored_bytes: u64::MAX, ..others[0].clone() };

    // The last chunk is refused while the earlier ones are missing.
    assert_eq!(import(last.clone()).await.unwrap_err().kind, ErrorKind::Conflict);
    // A client repeats a chunk whose response it has lost.
    for chunk in others.iter().flat_map(|chunk| [chunk, chunk]) {
        assert_eq!(import(chunk.clone()).await.unwrap().written, 0);
    }
    assert!(values(&single).await.is_empty());
    assert_eq!(import(last.clone()).await.unwrap().written, 1);
    assert_eq!(values(&single).await, BTreeSet::from([value.to_vec()]));
    // An existing key is reported before its value needs any memory.
    assert_eq!(import(huge).await.unwrap().existing, 1);
}
