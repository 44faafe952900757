//! Parses the command line, and reports usage errors in the requested output format.

use std::ffi::OsString;

use clap::FromArgMatches;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use quorate_cli_io::error::Failure;
use quorate_primitives::redact::redact_url;

use crate::{Cli, help};

/// Parses the process's arguments. Help, and a usage error in text format, end the process.
///
/// # Errors
/// Returns a usage error if the arguments request JSON output.
pub(crate) fn parse() -> Result<Cli, Failure> {
    parse_from(std::env::args_os()).map_err(|error| {
        let error = without_credentials(error);
        if error.use_stderr() && requests_json(std::env::args_os()) {
            as_failure(&error)
        } else {
            error.exit()
        }
    })
}

fn parse_from(arguments: impl Iterator<Item = OsString>) -> Result<Cli, clap::Error> {
    let command = lenient(help::command());
    let arguments = with_namespace_last(&command, arguments.collect());
    Cli::from_arg_matches(&command.try_get_matches_from(arguments)?)
}

/// Makes the flags of all commands behave like the settings of a node: keywords ignore case, and an empty
/// variable counts as unset.
fn lenient(command: clap::Command) -> clap::Command {
    command.mut_subcommands(lenient).mut_args(|arg| {
        let is_keyword = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        let arg = arg.ignore_case(is_keyword);

        // An empty endpoint stays an error, because the default could send the command to another cluster.
        let is_empty = arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
        if is_empty && arg.get_id() != "endpoints" { arg.env(None) } else { arg }
    })
}

/// Moves a `-n` (`--namespace`) that precedes the subcommand to after it, so that both orders work. `-n` is
/// not a global flag, because most commands must reject it, and the commands that accept it have different
/// defaults.
fn with_namespace_last(command: &clap::Command, mut arguments: Vec<OsString>) -> Vec<OsString> {
    let Some(subcommand) = (1..arguments.len()).find(|&at| {
        let is_value = arguments[at - 1] == "-n" || arguments[at - 1] == "--namespace";
        !is_value && command.find_subcommand(&arguments[at]).is_some()
    }) else {
        return arguments;
    };
    let flag = (1..subcommand).find_map(|at| match arguments[at].to_str()? {
        "-n" | "--namespace" => Some(at..at + 2),
        joined if joined.starts_with("-n") || joined.starts_with("--namespace=") => Some(at..at + 1),
        _ => None,
    });
    if let Some(flag) = flag {
        let end = (subcommand..arguments.len()).find(|&at| arguments[at] == "--").unwrap_or(arguments.len());
        arguments[flag.start..end].rotate_left(flag.len());
    }
    arguments
}

/// Masks the credentials in a usage error, which quotes arguments and environment variables.
fn without_credentials(error: clap::Error) -> clap::Error {
    let redact = |argument: OsString| {
        let argument = argument.to_string_lossy();
        match argument.split_once('=') {
            Some((flag, value)) if flag.starts_with("--") => format!("{flag}={}", redact_url(value)),
            _ => redact_url(&argument),
        }
    };
    // Parse the masked arguments again to get a masked error. That also covers the messages of value
    // parsers, and values that a comma splits.
    let masked = parse_from(std::env::args_os().map(redact).map(OsString::from)).err();
    let mut error = masked.filter(|masked| masked.kind() == error.kind()).unwrap_or(error);
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue) {
        let value = ContextValue::String(redact_url(value));
        error.insert(ContextKind::InvalidValue, value);
    }
    error
}

/// Looks for `--output json` in arguments that clap has rejected.
fn requests_json(arguments: impl Iterator<Item = OsString>) -> bool {
    let flags = arguments.take_while(|argument| argument != "--");
    let flags: Vec<OsString> = flags.map(|flag| flag.to_ascii_lowercase()).collect();
    flags.iter().any(|flag| flag == "--output=json" || flag == "-o=json" || flag == "-ojson")
        || flags.windows(2).any(|pair| (pair[0] == "--output" || pair[0] == "-o") && pair[1] == "json")
}

fn as_failure(error: &clap::Error) -> Failure {
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return Failure::usage("a subcommand is required", "");
    }
    // clap's first paragraph is the message. Tips and the usage follow.
    let text = error.to_string();
    let message: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    let failure = Failure::usage(message.join(" ").trim_start_matches("error: "), "");
    match text.lines().find_map(|line| line.trim().strip_prefix("tip: ")) {
        Some(tip) => failure.hint(tip),
        None => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_cli_io::error::Exit;

    fn arguments(line: &str) -> impl Iterator<Item = OsString> {
        line.split(' ').map(OsString::from)
    }

    #[test]
    fn json_output_is_recognized_in_every_spelling() {
        for line in ["get -o json", "-ojson get", "get -o=json", "--output json get", "get --output=json"] {
            assert!(requests_json(arguments(line)), "{line}");
        }
        for line in ["get json", "get -o raw", "set -- -o json", "export --format json"] {
            assert!(!requests_json(arguments(line)), "{line}");
        }
    }

    #[test]
    fn usage_error_becomes_one_line_with_the_tip_as_hint() {
        let failure = as_failure(&parse_from(arguments("quorate status --wach")).unwrap_err());
        assert_eq!(
            (failure.exit, failure.title.as_str()),
            (Exit::Usage, "unexpected argument '--wach' found")
        );
        assert!(failure.hint.unwrap().to_string().contains("--watch"));
        let failure = as_failure(&parse_from(arguments("quorate get")).unwrap_err());
        assert!(failure.title.ends_with("not provided: <KEY>"), "{}", failure.title);
    }

    #[test]
    fn namespace_may_precede_the_subcommand() {
        for (given, meant) in [
            ("quorate -n b get g", "quorate get g -n b"),
            ("quorate -n get -o raw get -- -g", "quorate -o raw get -n get -- -g"),
            ("quorate --namespace=b scan", "quorate scan --namespace=b"),
        ] {
            let parsed = |line| format!("{:?}", parse_from(arguments(line)).unwrap());
            assert_eq!(parsed(given), parsed(meant));
        }
        assert!(parse_from(arguments("quorate -n b status")).is_err());
    }
}
