//! The keys of the meta group: the cluster metadata, namespaces, tokens, scripts and function libraries.

pub(crate) mod functions;
pub(crate) mod namespaces;
pub(crate) mod scripts;
pub(crate) mod store;
pub(crate) mod tokens;
