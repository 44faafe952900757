//! Generates the tables of `docs/reference/redis-configuration.md` from the table of directives.

use super::directives::{DIRECTIVES, Mapping, Outcome};

const INTRODUCTION: &str = "\
A node reads the configuration of a Redis if the binary is invoked as `redis-server` or `valkey-server`, or with
`quorate serve --redis-config FILE`. [Replacing a Redis container](../guides/replacing-a-redis-container.md) shows how.
Each directive has one of four outcomes. An unknown directive stops the start.

These settings have the lowest [precedence](configuration.md#precedence). They include Redis's defaults: port 6379 on all
addresses without TLS, protected mode, the eviction policy `noeviction`, and the working directory as the data directory. The Redis
Cluster port is off. The variable `QUORATE_REDIS_DEFAULTS` may contain lines of directives that precede all others.

- `maxmemory 0` selects the default of `memory-max`, because a node always has a limit. The limit also covers the log's cache.
- Changes by `CONFIG SET` and `ACL SETUSER` persist. A restart applies only the directives that have
  [changed since the last start](../operations/security.md#users-in-the-configuration).
- A `tls-port` beside a `port` stops the start.
- With `tls-port`, the certificate also applies to the HTTP and peer ports, and a `tls-ca-cert-file` is required.
- There is no peer port unless `QUORATE_PEER` is set, because it needs no password. The HTTP port is on loopback and has the same users.
  With `port 0` and a Unix socket it is off too, unless `QUORATE_HTTP` is set: `unixsocketperm` could not protect it.
- `proto-max-bulk-len` can only lower `value-max`.
- `appendonly` only decides whether a new node imports an append-only file. The node writes none.
";

/// Returns the page without its heading.
pub(crate) fn body() -> String {
    let mut sections = [
        ("Mapped to a setting", "Setting", 0, String::new()),
        ("Stopping the start", "Alternative", 0, String::new()),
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
                (2, format!("{warning} (none with the value {})", either(unless)))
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
