//! Executes the operations of a history at a node, through each of its APIs, and classifies the results.

pub(crate) mod api_paths;
pub(crate) mod hash_fields;
pub(crate) mod near_cache;
pub(crate) mod request;
pub(crate) mod result;
