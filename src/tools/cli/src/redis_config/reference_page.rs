//! Generates the tables of `docs/reference/redis-configuration.md` from the table of directives.

use super::directives::{DIRECTIVES, Mapping, Outcome};

const INTRODUCTION: &str = "\
A Quorate node can be configured like Redis, with the directives of a `redis.conf`. It reads them if the binary is invoked as `redis-server`
or `valkey-server`, or with `quorate serve --redis-config FILE`. [Replacing a Redis container](../guides/migrating-from-redis.md#replacing-a-redis-container)
shows how. Each directive has one of four outcomes, and this page has a table for each:

- *Mapped to a setting*: the directive sets one of [Quorate's own settings](configuration.md#settings), such as `memory-max`.
- *Refused*: the node does not start, and prints an alternative. The node also refuses an unknown directive.
- *Ignored with a warning*: the node starts, but does not do what the directive requests.
- *Unnecessary*: Quorate has no use for the directive.

Quorate's own flags, environment variables and configuration file take [precedence](configuration.md#precedence) over the directives. A node
that reads directives also uses Redis's defaults: port 6379 on all addresses without TLS, protected mode,
and the working directory as the data directory. Its port for Redis Cluster clients is off. The environment variable
`QUORATE_REDIS_DEFAULTS` may contain lines of directives, which the node reads before all others.

- `maxmemory 0` selects the default of `memory-max`, because a node always has a memory limit. That limit also covers the cache of the Raft log.
- Changes by `CONFIG SET` and `ACL SETUSER` persist. At a restart, a directive overrides them only if it has
  [changed since the last start](../operations/security.md#users-in-the-configuration).
- The node does not start with both a `tls-port` and a `port`. To use TLS, set `port 0`.
- The *peer port*, through which the nodes of a cluster communicate, needs no password. It is therefore off unless `QUORATE_PEER` is set.
- The *HTTP port*, which serves Quorate's HTTP API and CLI, listens on loopback and has the same users as the Redis port. With `port 0` and a
  Unix socket, the HTTP port is off unless `QUORATE_HTTP` is set, because `unixsocketperm` could not protect it.
- With `tls-port`, the certificate also applies to the HTTP and peer ports, and a `tls-ca-cert-file` is required.
- `proto-max-bulk-len` can lower `value-max`, the maximum size of a value, but cannot raise it.
- `appendonly` only decides whether a new node imports an existing append-only file. The node never writes such a file.
";

/// Returns the page without its heading.
pub(crate) fn body() -> String {
    // Each section has a title, the heading of its second column, a count of directives, and its rows. The
    // loop below selects a section by its index.
    let mut sections = [
        ("Mapped to a setting", "Setting", 0, String::new()),
        ("Refused", "Alternative", 0, String::new()),
        ("Ignored with a warning", "Warning", 0, String::new()),
        ("Unnecessary", "Reason, which the node logs", 0, String::new()),
    ];

    for row in DIRECTIVES {
        let (section, text) = match row.outcome {
            Outcome::Mapped(Mapping::Value(setting, _)) => (0, format!("`{setting}`")),
            Outcome::Mapped(Mapping::Combined(settings)) => (0, settings.to_owned()),
            Outcome::Refused { unless: [], alternative } => (1, alternative.to_owned()),
            Outcome::Refused { unless, alternative } => {
                (1, format!("{alternative} (accepted with the value {})", either(unless)))
            }
            Outcome::Ignored { unless, warning } => {
                (2, format!("{warning} (no warning with the value {})", either(unless)))
            }
            Outcome::Unnecessary(reason) => (3, reason.to_owned()),
        };

        let names: Vec<String> = row.names().map(|name| format!("`{name}`")).collect();
        let (_, _, count, rows) = &mut sections[section];
        *count += names.len();
        *rows += &format!("| {} | {text} |\n", names.join(", "));
    }

    let mut page = INTRODUCTION.to_owned();
    for (title, column, count, rows) in sections {
        page +=
            &format!("\n## {title}\n\n{count} directives.\n\n| Directives | {column} |\n|---|---|\n{rows}");
    }
    page
}

fn either(values: &[&str]) -> String {
    values.iter().map(|value| format!("`\"{value}\"`")).collect::<Vec<_>>().join(" or ")
}
