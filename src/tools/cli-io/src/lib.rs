//! What all commands of the `quorate` binary share: the global flags, the HTTP client, failures with their
//! exit codes, output formats and progress bars.

#![forbid(unsafe_code)]

mod access_token;
pub mod api_client;
pub mod bounded_write;
pub mod command_context;
pub mod error;
pub mod output;
pub mod progress;
pub mod signals;
pub mod text_format;
pub mod tolerant;
