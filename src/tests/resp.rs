//! The Redis protocol over real connections: order, bounds, transactions, redirections, stop.

mod amplification;
mod bounds;
mod client_memory;
mod compressed;
mod databases;
mod figures;
mod foreign;
mod hostile;
mod in_place;
mod long_commands;
mod many;
mod pipelines;
mod queues;
mod redirects;
mod replication;
mod scans;
mod script_limits;
mod scripts;
mod sessions;
mod stop;
mod tracking;
mod transactions;
mod turns;
