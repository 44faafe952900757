//! The log as a whole: driven by hand on the faulty disk (`crash`, `damage`, `full`, `space`, `stall`), and as its users
//! hold it, with its threads, on a real one (`shared`).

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
