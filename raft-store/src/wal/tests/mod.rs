//! The log as a whole: driven by hand on the faulty disk (`crash`, `damage`, `full`, `space`, `stall`), and as its users
//! hold it, with its threads, on a real one (`shared`).

mod commits;
mod crash;
mod crash_model;
mod damage;
mod deferred;
mod disk_full;
mod fixture;
mod harness;
mod manual_driver;
mod space;
mod stall;
mod threads;
