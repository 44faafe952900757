//! The TLS and authentication settings.

use std::path::PathBuf;

use super::Setting;
use super::parsers::{assign, host_names, number, text, yes_no};
use crate::{ConfigError, ProtectedMode, Secret};

/// Defines a setting whose value is the path of a file, and which has no default.
const fn file(
    name: &'static str,
    help: &'static str,
    apply: fn(&mut super::Settings, &str) -> Result<(), ConfigError>,
) -> Setting {
    Setting { name, value: "FILE", default: None, help, apply }
}

fn path(given: &str) -> Result<Option<PathBuf>, ConfigError> {
    text(given).map(|text| Some(text.into()))
}

fn secret(given: &str) -> Result<Option<Secret>, ConfigError> {
    Ok((!given.is_empty()).then(|| Secret::new(given)))
}

fn all_channels(text: &str) -> Result<bool, ConfigError> {
    match text.to_ascii_lowercase().as_str() {
        "resetchannels" => Ok(false),
        "allchannels" => Ok(true),
        _ => Err(ConfigError::new(format!("`{text}` is neither resetchannels nor allchannels"))),
    }
}

fn off_required(text: &str) -> Result<bool, ConfigError> {
    match text.to_ascii_lowercase().as_str() {
        "required" => Ok(true),
        _ => yes_no(text).map_err(|_| ConfigError::new(format!("`{text}` is neither off nor required"))),
    }
}

fn protected_mode(text: &str) -> Result<ProtectedMode, ConfigError> {
    match yes_no(text) {
        Ok(true) => Ok(ProtectedMode::Yes),
        Ok(false) => Ok(ProtectedMode::No),
        Err(_) if text.eq_ignore_ascii_case(ProtectedMode::Private.name()) => Ok(ProtectedMode::Private),
        Err(_) => {
            Err(ConfigError::new(format!("`{text}` is not a protected mode; expected yes, no or private")))
        }
    }
}

pub(super) const TLS_CERT: Setting = file(
    "tls-cert",
    "Certificate of this node (PEM); enables TLS for HTTP clients, Redis clients and peers",
    |s, t| assign(&mut s.node.tls_cert, path(t)),
);
pub(super) const TLS_KEY: Setting =
    file("tls-key", "Private key of --tls-cert (PEM)", |s, t| assign(&mut s.node.tls_key, path(t)));
pub(super) const TLS_CA: Setting = file(
    "tls-ca",
    "CA certificates (PEM) that verify peers, and clients if --tls-client-auth is required",
    |s, t| assign(&mut s.node.tls_ca, path(t)),
);
pub(super) const TLS_CLIENT_AUTH: Setting = Setting {
    name: "tls-client-auth",
    value: "off|required",
    default: Some("off"),
    help: "Whether clients must present a certificate signed by --tls-ca",
    apply: |s, t| assign(&mut s.node.tls_client_auth, off_required(t)),
};
pub(super) const PEER_TLS_CERT: Setting =
    file("peer-tls-cert", "Certificate of this node for its peers, if it differs from --tls-cert", |s, t| {
        assign(&mut s.node.peer_tls_cert, path(t))
    });
pub(super) const PEER_TLS_KEY: Setting =
    file("peer-tls-key", "Private key of --peer-tls-cert", |s, t| assign(&mut s.node.peer_tls_key, path(t)));
pub(super) const PEER_TLS_CA: Setting =
    file("peer-tls-ca", "CA certificates that verify peers, if they differ from --tls-ca", |s, t| {
        assign(&mut s.node.peer_tls_ca, path(t))
    });
pub(super) const ALLOW_INSECURE: Setting = Setting {
    name: "allow-insecure",
    value: "yes|no",
    default: Some("no"),
    help: "Allow other machines to reach this node without encryption or authentication; otherwise the node \
         refuses to start. Also lets a cluster that needs credentials admit nodes without peer TLS",
    apply: |s, t| assign(&mut s.node.allow_insecure, yes_no(t)),
};
pub(super) const AUTH: Setting = Setting {
    name: "auth",
    value: "yes|no",
    default: Some("no"),
    help: "Refuse clients without a password or token, even if their user has the flag nopass; needs --root-token-file",
    apply: |s, t| assign(&mut s.node.auth, yes_no(t)),
};
pub(super) const ROOT_TOKEN_FILE: Setting = Setting {
    name: "root-token-file",
    value: "FILE",
    default: None,
    help: "File containing the root token, which has all permissions and creates other tokens; the same on \
         every node",
    apply: |s, t| assign(&mut s.node.root_token_file, path(t)),
};
pub(super) const REQUIREPASS: Setting = Setting {
    name: "requirepass",
    value: "PASSWORD",
    default: None,
    help: "Password of the user `default`; it does not allow cluster administration",
    apply: |s, t| assign(&mut s.node.requirepass, secret(t)),
};
pub(super) const ACL_FILE: Setting =
    file("acl-file", "Redis ACL file with users; ACL LOAD reads it again", |s, t| {
        assign(&mut s.node.acl_file, path(t))
    });
pub(super) const ACL_USERS: Setting = Setting {
    name: "acl-users",
    value: "TEXT",
    default: None,
    help: "Users, as in a Redis ACL file: one line `user NAME RULE…` for each",
    apply: |s, t| assign(&mut s.node.acl_users, secret(t)),
};
pub(super) const ACL_PUBSUB_DEFAULT: Setting = Setting {
    name: "acl-pubsub-default",
    value: "resetchannels|allchannels",
    default: Some("resetchannels"),
    help: "Channels of a user that is created or reset through this node",
    apply: |s, t| assign(&mut s.node.acl_pubsub_default, all_channels(t)),
};
pub(super) const DISABLED_COMMANDS: Setting = Setting {
    name: "disabled-commands",
    value: "COMMAND,…",
    default: None,
    help: "Redis commands that no user may run on this node, not even in a script or as an HTTP request",
    apply: |s, t| {
        let names = t.split(',').map(str::trim).filter(|name| !name.is_empty());
        s.node.disabled_commands = names.map(str::to_ascii_lowercase).collect();
        Ok(())
    },
};
pub(super) const AUTH_LOCKOUT: Setting = Setting {
    name: "auth-lockout",
    value: "yes|no",
    default: Some("yes"),
    help: "Refuse all passwords from an address for a while after it has tried many different wrong ones",
    apply: |s, t| assign(&mut s.node.auth_lockout, yes_no(t)),
};
pub(super) const ACLLOG_MAX_LEN: Setting = Setting {
    name: "acllog-max-len",
    value: "N",
    default: Some("128"),
    help: "Number of denied commands and failed logins that ACL LOG keeps on this node",
    apply: |s, t| assign(&mut s.node.acllog_max_len, number(t)),
};
pub(super) const PROTECTED_MODE: Setting = Setting {
    name: "protected-mode",
    value: "yes|no|private",
    default: Some("private"),
    help: "While the user `default` needs no password, `private` refuses public addresses outside this machine's \
         subnets, and `yes` also refuses the Redis clients of all other machines",
    apply: |s, t| assign(&mut s.node.protected_mode, protected_mode(t)),
};
pub(super) const METRICS_OPEN: Setting = Setting {
    name: "metrics-open",
    value: "yes|no",
    default: Some("no"),
    help: "Serve /metrics without authentication",
    apply: |s, t| assign(&mut s.node.metrics_open, yes_no(t)),
};
pub(super) const ALLOWED_HOSTS: Setting = Setting {
    name: "allowed-hosts",
    value: "NAME,…",
    default: None,
    help: "Host names that HTTP clients may use besides localhost and the advertised ones, such as \
         cache.example or *.example",
    apply: |s, t| assign(&mut s.node.allowed_hosts, host_names(t)),
};
