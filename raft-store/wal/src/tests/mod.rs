//! WAL integration tests. Most drive the log manually on the faulty disk; some use its threads on a real
//! directory.

mod crash_model;
mod commits;
mod crash;
mod damage;
mod deferred;
mod fixture;
mod disk_full;
mod harness;
mod threads;
mod space;
mod stall;
mod manual_driver;
