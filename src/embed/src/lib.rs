//! Runs a Quorate node inside a Rust program. `docs/guides/embedding.md` has complete examples.
//!
//! A [`Builder`] starts a node on the caller's tokio runtime, from the same settings as `quorate serve`. The
//! [`Node`] that it returns has a [client](Node::client) with the same API as that of a remote cluster.
//! Embedded nodes and ordinary ones can form one cluster, and a process can run several nodes.
//!
//! The library leaves the process to the application. It installs no allocator, logger, panic hook or signal
//! handler, takes no setting from the environment, and never exits. It logs through `tracing`, and reports a
//! fatal error through [`Node::stopped`]. The application may choose to install [`Allocator`] and to call
//! [`clear_search_path`].
//!
//! The module [`server`] has the steps that start and stop a node. [`Builder`] and `quorate serve` both call
//! them, so there is only one way to start a node. Applications do not need that module.

#![forbid(unsafe_code)]

mod builder;
mod error;
mod in_process;
mod lifecycle;
mod limits;
mod node;
pub mod server;

pub use builder::Builder;
pub use error::NodeError;
pub use node::Node;
/// The allocator of the `quorate` binary, for use as the `#[global_allocator]`. It measures the heap, so a
/// node can store more data in the same [budget](Builder::new).
pub use quorate_alloc::Allocator;
/// Keeps sled, which stores the snapshots, from running the slow `sync` program whenever it opens a
/// database. This overwrites `PATH`, so call it first in `main`, and only if the application starts no
/// program by its name.
pub use quorate_alloc::clear_search_path;
/// The client library, in the version that [`Node::client`] uses.
pub use quorate_client as client;
