//! The keys of the meta group: the cluster metadata, namespaces, users, scripts and function libraries.

pub mod anonymous_access;
pub mod cluster_clock;
pub mod functions;
mod lost_credentials;
pub(crate) mod name_resolution;
pub mod namespaces;
pub(crate) mod scripts;
pub mod store;
pub mod users;
