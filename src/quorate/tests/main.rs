//! Integration tests of the server: real nodes, mostly in this process, on real sockets with ephemeral ports.
#![allow(clippy::unwrap_used, reason = "a test's helpers fail like the test itself")]

mod architecture;
mod auth;
mod backup;
mod client_library;
mod contended_transactions;
mod copied_cluster;
mod corrupt_data_dir;
mod dumps;
mod durable_files;
mod embedding;
mod full_cache;
mod full_disk;
mod graceful_shutdown;
mod http;
mod idempotency_budget;
mod import;
mod import_capacity;
mod import_formats;
mod incremental_backup;
mod invalid_values;
mod invalidate_command;
mod invalidation_table;
mod json_output;
#[cfg(feature = "kafka")]
mod kafka;
mod liveness;
mod loader_responses;
mod local_users;
mod lock_command;
mod log_filter;
mod memory_release;
mod metrics_and_alerts;
mod mirror;
mod misconfiguration;
mod moved_nodes;
mod old_metadata;
mod operator_messages;
mod orchestration;
#[cfg(feature = "otlp")]
mod otlp;
mod read_through;
mod repair;
mod replacing_redis;
mod request_tracing;
mod resp;
mod restore;
#[cfg(feature = "s3")]
mod s3;
mod settings_input;
mod shared_resources;
mod single_node;
mod support;
mod tls;
mod upgrade;
mod url_redaction;
mod versions;
