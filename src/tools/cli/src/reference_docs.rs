//! Generates the CLI and configuration reference pages from the command line's definition and the settings
//! table. Regenerate them with `UPDATE_DOCS=1 cargo test -p quorate-cli reference_docs`.

use std::path::Path;

use clap::{Arg, Command};
use quorate_cli_io::error::Exit;
use quorate_config::online::{EVICTION_POLICY, KEYSPACE_EVENTS};
use quorate_config::settings::SETTINGS;

use crate::{examples, help, redis_config};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference");
const REGENERATE: &str = "UPDATE_DOCS=1 cargo test -p quorate-cli reference_docs";

const EXIT_CODES: [(Exit, &str); 11] = [
    (
        Exit::Done,
        "Success. `status` also exits with 0, and prints a warning, if the cluster is degraded but serves all slots.",
    ),
    (Exit::Error, "The command failed, or `doctor` found a problem."),
    (Exit::Usage, "The command line or the configuration is invalid."),
    (Exit::NotFound, "The key, namespace, node, group, token or backup does not exist."),
    (
        Exit::Conflict,
        "A condition such as `--if-version` failed, a file already exists, `lock` did not get its lock \
         within `--wait`, or `node ok-to-stop` found that the node must not stop now.",
    ),
    (
        Exit::Unavailable,
        "No node is reachable, a group has no leader, or `status` found slots that are not served.",
    ),
    (Exit::Unknown, "The write may have been applied, or a bulk command was applied in part."),
    (
        Exit::Removed,
        "`serve` stopped because the cluster has confirmed the removal of the node. Do not restart it. \
         The code is 1 instead if a restart can help: if the removal is not confirmed, or with \
         `--auto-id`, which lets a removed node join again under a new id.",
    ),
    (
        Exit::LockLost,
        "`lock` could not keep its lock. If it keeps it, it exits with the status of its command.",
    ),
    (Exit::CannotExecute, "`lock` cannot execute its command."),
    (Exit::CommandNotFound, "The command of `lock` does not exist."),
];

const INTRODUCTION: &str = "\
The `quorate` binary runs a node (`quorate serve`), and is also the client with which you use and manage a cluster through its HTTP API.

Keys are divided into 16,384 hash *slots*, as in Redis Cluster. A *group* is a shard, which owns some of the slots and replicates their keys
with Raft. A *replica* is one node's copy of a group. It is a *voter* if it counts towards the group's majority (*quorum*), and otherwise a
*learner*. A *namespace* is a Redis database with its own settings. The [glossary](../concepts/glossary.md) defines the other terms.

";

const OUTPUT: &str = "\
## Output and errors

Results go to stdout. Progress, warnings and errors go to stderr; with `-o json` a warning is one JSON line
with the fields `level` and `message`. With `-o json` a command prints one JSON value, or one per line if it
reports a series of events. `completion`, `man`, `openapi` and `export` always print their own file formats.

Control characters, such as those of a stored key, are escaped on stderr, in text on a terminal, and in the
lines of `watch` and `scan`. Messages and text keep their newlines and tabs. `get` and `scan` print the stored
bytes with `-o raw`.

With `-o json` an error, including a usage error, is one JSON object on the last line of stderr:

| Field | Meaning |
|---|---|
| `code` | If a node returned the error, its type in the HTTP API, such as `unknown-namespace`. For other errors, the name of the exit code. |
| `exit_code` | The exit code of the process. |
| `message` | The description of the error. |
| `outcome` | Only for writes: `not_applied` (the write had no effect), `unknown` (it may have been applied) or `partial` (it was applied in part). |
| `keys_written` | Only if the outcome is `partial`: at least this many keys were written or deleted. |
| `hint` | A remedy, if one is known. |
";

const PRECEDENCE: &str = "\
This page lists the settings of `quorate serve`. Each can be given as a flag, as an environment variable or as a key in a TOML
configuration file. These three are the *node's configuration*. Some settings can also be given a *cluster value*, which the cluster
stores and applies to all nodes.

## Precedence

A node takes each setting from the first of these sources that has it:

1. The cluster value.
2. The flag.
3. The environment variable.
4. The configuration file, which `--config FILE` or `QUORATE_CONFIG` names.
5. [The configuration of a Redis](redis-configuration.md), if the node is given one.
6. The default.

`quorate config validate` checks the settings and their TLS, ACL and token files, without starting a node. It
opens no listener, writes nothing, and does not read `import-files`.
`quorate config dump` shows each effective value and its source.
Neither it nor `quorate config show` shows `requirepass` and `acl-users`.

## Values

| Kind | Forms, in upper or lower case |
|---|---|
| Size | Bytes, or a number and a unit: `512Mi`, `1.5GiB`. `Ki`, `KiB` and `kb` are 1024 bytes, and `k` is 1000. The same holds for M, G and T |
| Duration | Numbers with the units `ms`, `s`, `m`, `h` and `d`: `1.5s`, `1m30s`. Only `0` needs no unit |
| Boolean | `yes`, `true`, `on` or `1`, and `no`, `false`, `off` or `0` |

An empty variable is unset, but an empty `QUORATE_ENDPOINT` is an error. Configuration, ACL and token files may be UTF-8, or UTF-16
with a byte order mark.

Quorate expands neither `~` nor `$NAME`, and keeps the quotes and a password's final newline that reach it. It refuses a data directory
with such a path unless that already holds a node, and warns about such a name or password.

## Changing a running cluster

`quorate config set NAME VALUE` sets the cluster value of a setting that the [table of settings](#settings) marks as `online`. The value
applies to all nodes, including those that join later, and survives restarts. `quorate config unset NAME` removes it. `quorate config show`
lists the values in effect on every node, with their sources. The HTTP API has the same functions at `/v1/cluster/config`. To change a
setting that is marked `restart`, edit the configuration of each node, and restart the node.

Redis clients can set these cluster values with `CONFIG SET`:

| Name for `quorate config set` | Name for `CONFIG SET` |
|---|---|
| `memory-max` | `maxmemory` |
| `client-memory-max` | `maxmemory-clients` |
| `resp-connections` | `maxclients` |
| `maxmemory-policy` | `maxmemory-policy` |
| `notify-keyspace-events` | `notify-keyspace-events` |

`maxmemory-policy` and `notify-keyspace-events` always have a cluster value, which a new cluster takes from its first node. They are stored
as settings of the namespace `default`, and every namespace without its own inherits them.

Editing a node's configuration can end a cluster value. When a node starts, it compares its configuration with that of its previous start.
If an `online` setting has changed, the node removes the cluster value, so that each node uses its own configuration again. For the two
settings of the namespace `default`, it stores its new value instead. A single node always does this, as a restarted Redis would. In a
larger cluster, a node does it only if the cluster value is still the node's own previous one, and otherwise logs a warning. An outdated
configuration therefore cannot undo a newer `quorate config set`.

A cluster value is refused if a running node cannot honour it. `memory-max` and `client-memory-max` must fit into the node's
[resource plan](limits.md#resource-plan), which follows from the memory of its machine or container. `resp-connections` must fit into its
limit of open files. A node that was down, or joins later, uses as much of the value as it can, and `quorate config show` says so.

## Settings

| Flag | TOML key | Environment variable | Default | Change | Meaning |
|---|---|---|---|---|---|
";

fn header(title: &str) -> String {
    format!("# {title}\n\n<!-- Generated by `{REGENERATE}`. Do not edit. -->\n\n")
}

/// Escapes text for a cell of a Markdown table.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

fn cli_page() -> String {
    let commands = help::all_commands();
    let (_, root) = &commands[0];
    let mut page = header("CLI reference") + INTRODUCTION + "| Purpose | Commands |\n|---|---|\n";
    for (title, names) in help::SECTIONS {
        let links: Vec<String> = names.iter().map(|name| format!("[`{name}`](#quorate-{name})")).collect();
        page += &format!("| {title} | {} |\n", links.join(", "));
    }
    page += "\n## Global options\n\nThese flags may precede or follow the command.\n";
    page += &argument_table(root.get_arguments().filter(|arg| arg.is_global_set()));
    page += &format!("\n{OUTPUT}\n## Exit codes\n\n| Code | Name | Meaning |\n|---|---|---|\n");
    for (exit, meaning) in EXIT_CODES {
        page += &format!("| {} | `{}` | {meaning} |\n", exit as u8, exit.name());
    }
    page + &commands[1..].iter().map(|(path, command)| section(path, command)).collect::<String>()
}

fn section(path: &str, command: &Command) -> String {
    let level = "#".repeat(path.split(' ').count());
    let mut text = format!("\n{level} {path}\n\n{}.\n", about(command));
    if command.is_subcommand_required_set() {
        return text;
    }
    text += &format!("\n```text\n{}\n```\n", command.clone().render_usage());
    let takes_settings = command.get_arguments().any(|arg| arg.get_id() == "config");
    let is_setting =
        |arg: &Arg| takes_settings && SETTINGS.iter().any(|setting| arg.get_id() == setting.name);
    let is_own =
        |arg: &&Arg| !(arg.is_global_set() || arg.is_hide_set() || arg.get_id() == "help" || is_setting(arg));
    text += &argument_table(command.get_arguments().filter(is_own));
    if takes_settings {
        text += "\nEvery setting in the [configuration reference](configuration.md) is also a flag.\n";
    }
    text + &format!("\n```text\n{}\n```\n", examples::render(&examples::of(path), ""))
}

fn argument_table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let row = |arg: &Arg| {
        let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        format!("| `{short}{}` | {} |\n", cell(&arg.to_string()), cell(&meaning(arg)))
    };
    let rows: String = arguments.map(row).collect();
    if rows.is_empty() { rows } else { format!("\n| Argument | Meaning |\n|---|---|\n{rows}") }
}

fn meaning(arg: &Arg) -> String {
    let mut text = arg.get_help().map(ToString::to_string).unwrap_or_default();
    if !arg.get_action().takes_values() {
        return text;
    }
    let values: Vec<String> =
        arg.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
    if !values.is_empty() {
        text += &format!(" [values: {}]", values.join(", "));
    }
    if let Some(default) = arg.get_default_values().first().filter(|default| !default.is_empty()) {
        text += &format!(" [default: `{}`]", default.to_string_lossy());
    }
    if let Some(variable) = arg.get_env() {
        text += &format!(" [env: `{}`]", variable.to_string_lossy());
    }
    text
}

fn configuration_page() -> String {
    let mut page = header("Configuration reference") + PRECEDENCE;
    for setting in SETTINGS {
        let default = setting.default.map(|text| format!("`{text}`")).unwrap_or_default();
        let name = setting.name;
        let value = cell(setting.value);
        let mut meaning = cell(setting.help);
        if let Some(alias) = setting.redis_name() {
            meaning += &format!(" (alias: `{alias}`)");
        }

        // The settings of the namespace `default` also change online, but not through `Setting::online`.
        let is_online = setting.is_online() || [EVICTION_POLICY, KEYSPACE_EVENTS].contains(&name);
        let change = if is_online { "online" } else { "restart" };
        page += &format!(
            "| `--{name} {value}` | `{name}` | `{}` | {default} | {change} | {meaning} |\n",
            setting.env()
        );
    }
    page
}

#[test]
fn reference_docs_are_up_to_date() {
    let redis_page = header("Redis configuration") + &redis_config::reference_page::body();
    let pages = [
        ("cli.md", cli_page()),
        ("configuration.md", configuration_page()),
        ("redis-configuration.md", redis_page),
    ];
    for (name, generated) in pages {
        let file = Path::new(DIRECTORY).join(name);
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::create_dir_all(DIRECTORY).unwrap();
            std::fs::write(&file, &generated).unwrap();
        }
        let committed = std::fs::read_to_string(&file).unwrap_or_default();
        assert!(committed == generated, "docs/reference/{name} is out of date: run {REGENERATE}");
    }
}
