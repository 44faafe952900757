//! The data formats of the HTTP API that the server shares with its clients: the JSON types of the cluster
//! and admin endpoints, and the mapping from media types to stored content types.
//!
//! The types are strict, because nodes also store and exchange them. The command line reads them with
//! `quorate_cli_io::tolerant`, for which each enum needs a variant `Unknown` or a stand-in.

mod catalog;
mod cluster;
mod content_type;
mod group;
mod history;
mod node;
mod operation;

pub use quorate_config::online::SettingView;

pub use self::catalog::*;
pub use self::cluster::*;
pub use self::content_type::*;
pub use self::group::*;
pub use self::history::*;
pub use self::node::*;
pub use self::operation::*;
