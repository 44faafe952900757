//! RESP integration tests over real connections: ordering, limits, transactions, redirects and shutdown.

mod amplification;
mod limits;
mod client_memory;
mod compressed;
mod databases;
mod metrics;
mod foreign;
mod hostile;
mod read_fast_path;
mod long_commands;
mod many_clients;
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
mod fairness;
