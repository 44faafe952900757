//! The layout of the help: commands grouped by purpose, examples, and global flags listed only once.

use clap::{Arg, Command, CommandFactory};

use crate::{Cli, examples};

/// The commands by purpose, in the order of `quorate --help`.
pub(crate) const SECTIONS: &[(&str, &[&str])] = &[
    ("Server", &["serve", "demo", "config"]),
    (
        "Keys",
        &["get", "set", "del", "incr", "ttl", "touch", "invalidate", "scan", "watch", "lock", "namespace"],
    ),
    ("Backup and migration", &["backup", "import", "export", "mirror", "raise-versions"]),
    ("Cluster", &["status", "node", "rebalance", "group", "slots", "operation", "plan"]),
    ("Security", &["token", "tls"]),
    ("Troubleshooting", &["doctor", "events", "hotkeys", "bigkeys", "slowlog", "log", "repair"]),
    ("Other", &["completion", "man", "openapi", "version"]),
];

/// The commands that never connect to a cluster.
const LOCAL: &[&str] = &[
    "serve",
    "demo",
    "config validate",
    "config dump",
    "config from-redis",
    "plan",
    "tls",
    "repair",
    "completion",
    "man",
    "openapi",
    "version",
    "backup list",
    "backup verify",
];

/// The commands whose output has a format of its own, so that `--output` only affects their errors.
const FIXED_FORMAT: &[&str] = &["serve", "completion", "man", "openapi", "export", "mirror", "lock"];

const CONNECTION_FLAGS: &str =
    "For --endpoint, --token-file, --timeout and other connection flags, see `quorate --help`.";

/// Returns the definition of the command line, with its complete help.
pub(crate) fn command() -> Command {
    let root = Cli::command();
    let globals: Vec<Arg> = root.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    let template = overview_template(&root);
    root.help_template(template).after_help(examples_section("quorate")).mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        let shows_output = !FIXED_FORMAT.contains(&name.as_str());
        // Hide the global flags in the help of each command, by giving the command hidden copies of them.
        // clap does not propagate a global flag to a command that defines it, so the copies take its place.
        // `serve` has its own --timeout, and gets no copy of that flag.
        let is_free = |arg: &&Arg| command.get_arguments().all(|own| own.get_id() != arg.get_id());
        let copy = |arg: &Arg| arg.clone().hide(!(shows_output && arg.get_id() == "output"));
        let copies: Vec<Arg> = globals.iter().filter(is_free).map(copy).collect();
        with_examples(command.args(copies), &name)
    })
}

/// Adds the examples to a command and its subcommands. `path` omits the program's name.
fn with_examples(command: Command, path: &str) -> Command {
    let mut text = examples_section(&format!("quorate {path}"));
    let top = path.split(' ').next().unwrap_or(path);
    if !LOCAL.contains(&top) && !LOCAL.contains(&path) {
        text += &format!("\n\n{CONNECTION_FLAGS}");
    }
    command.after_help(text).mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        with_examples(subcommand, &path)
    })
}

fn examples_section(path: &str) -> String {
    format!("{}\n{}", heading("Examples"), examples::render(&examples::of(path), "  "))
}

fn heading(title: &str) -> String {
    let style = *clap::builder::Styles::default().get_header();
    format!("{style}{title}:{style:#}")
}

/// clap lists subcommands under a single heading, so the template lists them itself.
fn overview_template(root: &Command) -> String {
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in SECTIONS {
        text += &format!("\n{}\n", heading(title));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            text += &format!("  {:<15}{about}\n", command.get_name());
        }
    }
    text + &format!("\n{}\n{{options}}{{after-help}}", heading("Global options"))
}

/// Returns every command with its path, such as `quorate backup list`, in the order of the help.
#[cfg(test)]
pub(crate) fn all_commands() -> Vec<(String, Command)> {
    fn visit(path: String, command: &Command, all: &mut Vec<(String, Command)>) {
        all.push((path.clone(), command.clone()));
        for subcommand in command.get_subcommands().filter(|command| command.get_name() != "help") {
            visit(format!("{path} {}", subcommand.get_name()), subcommand, all);
        }
    }
    let mut root = command();
    root.build();
    let mut all = vec![("quorate".to_owned(), root.clone())];
    for name in SECTIONS.iter().flat_map(|(_, names)| *names) {
        visit(format!("quorate {name}"), root.find_subcommand(name).expect(name), &mut all);
    }
    all
}

/// Returns the help that a command line such as `quorate get -h` prints.
#[cfg(test)]
pub(crate) fn text_of(line: &str) -> String {
    command().try_get_matches_from(line.split(' ')).unwrap_err().to_string()
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;
    use quorate_cli_io::output::Format;

    #[test]
    fn overview_lists_every_command_and_the_connection_flags() {
        let text = text_of("quorate -h");
        assert!(
            text.lines().next().unwrap().contains("Raft-replicated") && text.contains("--ca-file"),
            "{text}"
        );
        for command in Cli::command().get_subcommands() {
            assert!(text.contains(&format!("\n  {} ", command.get_name())), "{}", command.get_name());
        }
    }

    #[test]
    fn only_commands_that_connect_point_to_the_connection_flags() {
        for line in ["quorate get --help", "quorate backup create -h"] {
            let text = text_of(line);
            assert!(text.contains(CONNECTION_FLAGS) && !text.contains("--ca-file"), "{text}");
        }
        for line in ["quorate serve --help", "quorate tls init -h", "quorate backup verify -h"] {
            assert!(!text_of(line).contains("--endpoint"), "{line}");
        }
    }

    #[test]
    fn global_flags_are_accepted_at_every_level() {
        for line in [
            "quorate -o json --endpoint a:1 group list",
            "quorate group -o json --endpoint a:1 list",
            "quorate group list -o json --endpoint a:1",
        ] {
            let cli = Cli::from_arg_matches(&command().get_matches_from(line.split(' '))).unwrap();
            assert_eq!((cli.global.output, cli.global.endpoints.len()), (Format::Json, 1), "{line}");
        }
    }

    #[test]
    fn namespace_flag_has_one_name() {
        for (path, command) in all_commands() {
            for arg in command.get_arguments() {
                assert_ne!(arg.get_long(), Some("ns"), "{path}");
                assert_eq!(arg.get_long() == Some("namespace"), arg.get_short() == Some('n'), "{path}");
            }
        }
    }
}
