//! WAL integration tests. Most drive the log manually on the faulty disk; some use its threads on a real
//! directory.

mod commits;
mod corruption;
mod crash;
mod crash_model;
mod deferred;
mod disk_full;
mod fixture;
mod harness;
mod manual_driver;
mod space;
mod stall;
mod threads;
