//! Whether clients need credentials, which is so unless the user `default` is open to everyone and may do
//! everything. The peer port checks no user, so it must not offer a way around them.

use quorate_api::error::Result;
use quorate_auth::{DEFAULT_USER, Now, User};
use quorate_config::Config;
use quorate_runtime::clock;

use super::users::CHANGED_DEFAULT_FILE;
use crate::Node;

/// Returns whether a node that has not loaded its users yet may turn out to need credentials.
pub fn may_need_credentials(config: &Config) -> bool {
    config.auth
        || config.requirepass.is_some()
        || config.acl_file.is_some()
        || config.acl_users.is_some()
        || config.data_dir.join(CHANGED_DEFAULT_FILE).exists()
}

/// Returns whether this node denies anything to a client without credentials now. That includes the time in
/// which it cannot confirm the rules of a changed user `default`.
pub fn node_needs_credentials(node: &Node) -> bool {
    let anonymous = node.authenticator().anonymous(Now::at(clock::wall_ms(), clock::boot_ms()));
    !anonymous.is_ok_and(|caller| caller.is_unrestricted())
}

/// Returns whether `--auth` or the cluster's users require credentials. The users are read linearizably,
/// because this node may not have received a new password yet.
///
/// # Errors
/// If the meta group cannot be read in time.
pub async fn cluster_needs_credentials(node: &Node) -> Result<bool> {
    let is_open = |user: &User| user.is_enabled() && user.accepts_any_password() && user.is_unrestricted();
    Ok(node.storage().own_config.auth || !node.users().list().await?.get(DEFAULT_USER).is_none_or(is_open))
}
