//! Tests of the measurements that the writer publishes.

use super::harness::{OPTIONS, TestWal, entry};
use crate::WalOptions;
use crate::testing::FaultyDisk;

#[test]
fn wait_of_an_operation_is_measured_in_seconds() {
    // The harness enqueues every operation at the time 0.
    let options = WalOptions { clock: || 1_500_000_000, ..OPTIONS };
    let mut wal = TestWal::open_with(&FaultyDisk::default(), options).unwrap();
    wal.append(1, vec![entry(0, 10)]);
    assert!(wal.flush());
    assert!((wal.memory.lock().histograms.wait.get_sample_sum() - 1.5).abs() < 1e-6);
}
