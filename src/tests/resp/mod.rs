//! RESP integration tests over real connections: ordering, limits, transactions, redirects and shutdown.

mod amplification;
mod client_memory;
mod compressed;
mod connection_commands;
mod cross_protocol_attacks;
mod databases;
mod extension_commands;
mod hostile_input;
mod introspection;
mod job_queues;
mod limits;
mod many_arguments;
mod many_clients;
mod message_order;
mod pipelines;
mod read_fast_path;
mod redirects;
mod replication_modes;
mod scans;
mod script_limits;
mod scripts;
mod set_operations;
mod startup_and_shutdown;
mod streams_and_blocking;
mod tracking;
mod transactions;
