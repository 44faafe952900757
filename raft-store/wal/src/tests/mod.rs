//! WAL integration tests. Most drive the log manually on the faulty disk; some use its threads on a real
//! directory.

mod commit_records;
mod corruption;
mod crash;
mod crash_model;
mod deferred_sync;
mod disk_full;
mod disk_full_wakeup;
mod disk_usage;
mod edit;
mod format_stability;
mod harness;
mod lost_end;
mod manual_driver;
mod stats;
mod threads;
