//! One real node, and peers that answer as a test wants.

mod across;
mod backup;
mod disk;
mod encodings;
mod fakes;
mod fill;
mod healing;
mod joining;
mod keyspace;
mod leaving;
mod loader;
mod local;
mod locks;
mod many;
mod moved;
mod once;
mod plain_sets;
mod reopened;
mod repair;
mod resting;
mod routing;
#[cfg(feature = "simulation")]
mod simulated;
mod slots;
mod snapshots;
mod soak;
mod tasks;
mod three;
mod together;
#[cfg(feature = "simulation")]
mod turns;
mod watch;
mod word;
mod zones;
