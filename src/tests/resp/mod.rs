//! RESP integration tests over real connections: ordering, limits, transactions, redirects and shutdown.

mod amplification;
mod client_memory;
mod compressed;
mod databases;
mod fairness;
mod foreign;
mod hostile;
mod limits;
mod long_commands;
mod many_clients;
mod metrics;
mod pipelines;
mod queues;
mod read_fast_path;
mod redirects;
mod replication;
mod scans;
mod script_limits;
mod scripts;
mod sessions;
mod stop;
mod tracking;
mod transactions;
