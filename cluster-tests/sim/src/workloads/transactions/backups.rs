//! Takes backups while transactions commit, and checks that each contains a transaction entirely or not at
//! all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_checker::history::Outcome;
use quorate_checker::transactions::{MicroOp, Transaction};
use quorate_cluster::ClusterNode;
use quorate_primitives::key::Key;
use quorate_state::backup::{BackupFrame, BackupReader, BackupRecord, PageReader};
use quorate_state::map::Entry;
use tokio::time::Instant;

use super::request::elements;
use crate::client::request::key;
use crate::cluster::machine::Machine;
use crate::outcome::Violation;
use crate::world::clock::MS;

/// The time between the starts of two backups, in ns.
const INTERVAL_NS: u64 = 250 * MS;
const TIMEOUT: Duration = Duration::from_millis(200);

/// The elements of each list in a backup.
type Lists = BTreeMap<Key, Vec<u64>>;

/// The backups of one simulation.
#[derive(Default)]
pub(super) struct Backups {
    /// The number of backups started so far, which selects the next machine.
    started: usize,
    next_ns: u64,
    /// Each complete backup, with the time at which it was requested, in ns.
    complete: Arc<Mutex<Vec<(u64, Lists)>>>,
}

impl Backups {
    /// Starts a backup through the next machine, if one is due.
    pub(super) fn tick(&mut self, now_ns: u64, machines: &BTreeMap<u64, Machine>) {
        let Some(machine) =
            machines.values().nth(self.started % machines.len()).filter(|_| now_ns >= self.next_ns)
        else {
            return;
        };
        (self.started, self.next_ns) = (self.started + 1, now_ns + INTERVAL_NS);
        let complete = self.complete.clone();
        machine.spawn(|node| async move {
            if let Some(entries) = take_backup(&node, TIMEOUT).await {
                let lists = entries.into_iter().map(|(key, entry)| (key, elements(Some(&entry)))).collect();
                complete.lock().push((now_ns, lists));
            }
        });
    }

    /// Checks that no backup has only some appends of a transaction, or lacks one that was acknowledged
    /// before it.
    pub(super) fn check(&self, history: &[Transaction]) -> Result<(), Violation> {
        for (call_ns, lists) in self.complete.lock().iter() {
            for transaction in history {
                let mut present = 0;
                let mut absent = 0;
                for operation in &transaction.operations {
                    match operation {
                        MicroOp::Append { key: name, element } => match lists.get(&key(name)) {
                            Some(list) if list.contains(element) => present += 1,
                            _ => absent += 1,
                        },
                        MicroOp::Read { .. } => {}
                    }
                }
                let precedes = transaction.outcome == Outcome::Ok && transaction.return_ns < *call_ns;
                if absent > 0 && (present > 0 || precedes) {
                    let detail =
                        format!("the backup of {} ms lacks {absent} appends of {transaction}", call_ns / MS);
                    return Err(Violation::new("backup", detail));
                }
            }
        }
        Ok(())
    }
}

/// Returns the contents of a backup, or `None` if it has failed.
pub(crate) async fn take_backup(node: &ClusterNode, timeout: Duration) -> Option<BTreeMap<Key, Entry>> {
    let mut backup = node.backups().start_copy(Instant::now() + timeout).await.ok()?;
    let mut reader = BackupReader::default();
    let mut pages = PageReader::default();
    let mut entries = BTreeMap::new();
    while let Some(bytes) = backup.next().await {
        reader.push(&bytes);
        while let Some(frame) = reader.next_frame().ok()? {
            match frame {
                BackupFrame::Page(page) => {
                    for record in pages.read(&page).expect("a backup has valid pages") {
                        let BackupRecord::Key(record) = record else { continue };
                        match record.copied.entry {
                            Some(entry) => entries.insert(record.copied.key, entry),
                            None => entries.remove(&record.copied.key),
                        };
                    }
                }
                BackupFrame::End(_) => return Some(entries),
                _ => {}
            }
        }
    }
    None
}
