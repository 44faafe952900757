//! The settings that a node needs to take the place of a Redis. Most have the name of their directive in
//! `redis.conf`.

use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;

use super::Setting;
use super::parsers::{assign, text, whole_seconds, yes_no};
use crate::ConfigError;

fn permissions(text: &str) -> Result<Option<u32>, ConfigError> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.map(Some)
        .ok_or_else(|| ConfigError::new(format!("`{text}` is not an octal file mode up to 777, such as 770")))
}

/// Parses a value whose own error does not quote the text.
fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, ConfigError> {
    text.parse().map_err(|error| ConfigError::new(format!("`{text}`: {error}")))
}

fn files(text: &str) -> Vec<PathBuf> {
    text.split(',').map(str::trim).filter(|name| !matches!(*name, "" | "none")).map(PathBuf::from).collect()
}

pub(super) const UNIXSOCKET: Setting = Setting {
    name: "unixsocket",
    value: "PATH",
    default: None,
    help: "Unix socket for standalone Redis clients, without TLS; they count as clients from 127.0.0.1",
    apply: |s, t| assign(&mut s.node.unixsocket, text(t).map(|path| Some(path.into()))),
};
pub(super) const UNIXSOCKETPERM: Setting = Setting {
    name: "unixsocketperm",
    value: "MODE",
    default: None,
    help: "Octal file mode of --unixsocket, such as 770. Default: as the umask allows, but no access for others",
    apply: |s, t| assign(&mut s.node.unixsocketperm, permissions(t)),
};
pub(super) const TIMEOUT: Setting = Setting {
    name: "timeout",
    value: "TIME",
    default: Some("0"),
    help: "Idle time after which a Redis client is disconnected, unless it is blocked, subscribed or a monitor; \
         0: never",
    apply: |s, t| assign(&mut s.node.timeout, whole_seconds(t)),
};
pub(super) const TCP_KEEPALIVE: Setting = Setting {
    name: "tcp-keepalive",
    value: "TIME",
    default: Some("5m"),
    help: "Idle time after which TCP keepalive probes check that a Redis client is still there; 0: no probes",
    apply: |s, t| assign(&mut s.node.tcp_keepalive, whole_seconds(t)),
};
pub(super) const ALLOW_INSECURE_RESP: Setting = Setting {
    name: "allow-insecure-resp",
    value: "yes|no",
    default: Some("no"),
    help: "Like --allow-insecure, but only for the --resp port",
    apply: |s, t| assign(&mut s.node.allow_insecure_resp, yes_no(t)),
};
pub(super) const MAXMEMORY_POLICY: Setting = Setting {
    name: "maxmemory-policy",
    value: "POLICY",
    default: Some("noeviction"),
    help: "Eviction policy of the cluster",
    apply: |s, t| assign(&mut s.node.maxmemory_policy, parse(t)),
};
pub(super) const NOTIFY_KEYSPACE_EVENTS: Setting = Setting {
    name: "notify-keyspace-events",
    value: "FLAGS",
    default: None,
    help: "Keyspace events of the cluster, such as Ex",
    apply: |s, t| assign(&mut s.node.notify_keyspace_events, parse(t)),
};
pub(super) const IMPORT_FILES: Setting = Setting {
    name: "import-files",
    value: "FILE,…|none",
    default: Some("appendonlydir/appendonly.aof.manifest,appendonly.aof,dump.rdb"),
    help: "Data files of Redis, relative to --data-dir. A new single node imports the first that exists, and then \
         renames them",
    apply: |s, t| {
        s.node.import_files = files(t);
        Ok(())
    },
};
pub(super) const DBFILENAME: Setting = Setting {
    name: "dbfilename",
    value: "FILE|none",
    default: Some("none"),
    help: "Dump in Redis's format that SAVE, BGSAVE and --save write, relative to --data-dir",
    apply: |s, t| assign(&mut s.node.dbfilename, text(t).map(|name| (name != "none").then(|| name.into()))),
};
pub(super) const SAVE: Setting = Setting {
    name: "save",
    value: "POINTS|none",
    default: Some("3600 1 300 100 60 10000"),
    help: "Save points, as pairs of seconds and changes. A single node writes --dbfilename once both numbers of a \
         pair are reached, and when it stops",
    apply: |s, t| assign(&mut s.node.save, parse(t)),
};
pub(super) const SHUTDOWN_ON_SIGINT: Setting = Setting {
    name: "shutdown-on-sigint",
    value: "default|save|nosave",
    default: Some("default"),
    help: "Whether a single node writes --dbfilename after SIGINT; default: if it has save points",
    apply: |s, t| assign(&mut s.node.shutdown_on_sigint, parse(t)),
};
pub(super) const SHUTDOWN_ON_SIGTERM: Setting = Setting {
    name: "shutdown-on-sigterm",
    value: "default|save|nosave",
    default: Some("default"),
    help: "Like --shutdown-on-sigint, for SIGTERM",
    apply: |s, t| assign(&mut s.node.shutdown_on_sigterm, parse(t)),
};
