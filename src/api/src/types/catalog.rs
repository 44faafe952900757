//! The settings, namespaces and tokens of a cluster.

use quorate_config::namespace::{EvictionPolicy, NamespaceSettings};
use quorate_config::online::SettingView;
use quorate_primitives::NodeId;
use quorate_primitives::time::UnixTime;
use serde::{Deserialize, Serialize};

/// The settings in effect: the response to `GET /v1/cluster/config`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SettingsView {
    /// One row for each setting, or several if nodes differ in its value or source.
    pub settings: Vec<SettingView>,
    /// The nodes that did not respond.
    pub unreachable: Vec<NodeId>,
    /// The seeds (addresses that a node contacts to find its cluster) at which a node of another cluster
    /// responds.
    pub foreign_seeds: Vec<ForeignSeed>,
}

/// An address in a node's `seeds` that belongs to another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ForeignSeed {
    /// The node that has this seed.
    pub node: NodeId,
    /// The seed's address.
    pub seed: String,
    /// The id of the other cluster.
    pub cluster_id: String,
}

/// The name, database number and settings of a namespace after a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceConfig {
    /// The namespace's name, or its database number if it has no name.
    pub name: String,
    /// The database number, for `SELECT`.
    pub db: u16,
    /// The namespace's own settings, without inherited values.
    pub settings: NamespaceSettings,
}

/// The settings and usage of one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceView {
    /// The namespace's name, or its database number if it has no name.
    pub name: String,
    /// The database number, for `SELECT`.
    pub db: u16,
    /// The namespace's own settings, without inherited values.
    pub settings: NamespaceSettings,
    /// The effective eviction policy, inherited from the `default` namespace if unset.
    pub eviction: EvictionPolicy,
    /// The number of keys, including expired keys that have not been removed yet.
    pub keys: u64,
    /// Memory used by the keys and values, in bytes, not counting replicas.
    pub bytes: u64,
    /// The number of keys with a TTL.
    pub expiring: u64,
}

/// A token or another user, without its passwords.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenView {
    /// The token id, which is not secret.
    pub id: String,
    /// The name of the token's user.
    pub name: String,
    /// The permissions, as rules of `ACL SETUSER`: one string for each selector (a set of rules for commands,
    /// keys, channels and namespaces), then one for each cluster-wide right, such as `admin`.
    pub allow: Vec<String>,
    /// The names in the token's `db=` rules whose namespace was deleted, or did not exist when the rule was
    /// set. `allow` omits them, because they give no access to a new namespace of that name. Absent if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dead_bindings: Vec<String>,
    /// When the token was created, as Unix time in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub created_ms: UnixTime,
    /// When the token expires, as Unix time in ms; `null` if it never expires.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub expires_ms: Option<UnixTime>,
    /// The token's rate limit in operations per second, per node; absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operations_per_second: Option<u64>,
}
