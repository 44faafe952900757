//! A backup shows all groups at one moment.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_state::backup::{BackupFrame, BackupReader, BackupRecord, records};
use quorate_state::command::{Command, Txn};

use super::fakes::{SingleNode, within};
use super::harness;
use super::harness::LONG;

/// Returns the values in a backup that is taken now.
async fn values(single: &SingleNode) -> BTreeSet<Vec<u8>> {
    let mut backup = single.node.backups().start(None, within(LONG)).await.unwrap();
    let (mut reader, mut values) = (BackupReader::default(), BTreeSet::new());
    while let Some(bytes) = backup.next().await {
        reader.push(&bytes);
        while let Some(frame) = reader.next_frame().unwrap() {
            let BackupFrame::Page(page) = frame else { continue };
            for record in records(&page).unwrap() {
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
        let (node, has_ended) = (single.node.clone(), has_ended.clone());
        tokio::spawn(async move {
            let mut count = 0;
            while !has_ended.load(Ordering::Relaxed) {
                count += 1;
                // These are in all three groups.
                let commands =
                    (0..12).map(|key| harness::set(&format!("key:{key}"), count.to_string())).collect();
                harness::write(&node, Command::Txn(Txn { watched: Vec::new(), commands })).await.unwrap();
            }
            count
        })
    };
    let mut seen = BTreeSet::new();
    while seen.len() < 30 {
        let values = values(&single).await;
        assert!(values.len() <= 1, "one transaction writes the same to all keys: {values:?}");
        seen.extend(values);
    }
    has_ended.store(true, Ordering::Relaxed);
    assert!(writer.await.unwrap() >= 30);
}
