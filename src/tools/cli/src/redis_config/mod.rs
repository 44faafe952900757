//! Redis's configuration: `redis.conf`, the flags of `redis-server`, and `quorate config from-redis`
//! (`docs/design/recovery.md#replacing-a-redis`).
//!
//! [`syntax`] reads the directives, [`directives`] says how each is treated, and [`translation`] converts
//! them to Quorate's settings. These settings have the lowest precedence, so Quorate's own environment
//! variables can add what Redis has no directive for.

mod directives;
mod image_variables;
#[cfg(test)]
pub(crate) mod reference_page;
mod syntax;
mod translation;

use std::ffi::OsString;
use std::path::Path;

use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Format, Output, warn};
use quorate_config::load::load_with_origins;
use quorate_config::settings::SETTINGS;

pub(crate) use self::image_variables::check_password_variables;
use self::syntax::DirectiveReader;
pub(crate) use self::translation::Translation;
use crate::config::{Sources, as_toml, invalid_config};
use crate::{serve, version_and_docs};

/// The environment variable with directives that precede all others. Quorate's container image uses it to
/// change a default, as Redis's image does.
const DEFAULTS_VARIABLE: &str = "QUORATE_REDIS_DEFAULTS";

const SERVER_HELP: &str = "\
Starts a Quorate node with the configuration of a Redis.

Usage: redis-server [FILE] [--DIRECTIVE VALUE…]… [-]

FILE is a redis.conf, and - reads one from stdin. Quorate's own settings are environment variables:
see `quorate serve --help`. `quorate config from-redis` shows the settings that the arguments become.";

#[derive(Debug, clap::Args)]
pub(crate) struct FromRedisArgs {
    /// The arguments of redis-server: a redis.conf, flags such as `--port 6380`, or both. Put `--` before a
    /// first flag
    #[arg(value_name = "ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Runs the binary as `redis-server`.
pub(crate) fn run_server() -> Result<(), Failure> {
    let arguments: Result<Vec<String>, _> = std::env::args_os().skip(1).map(OsString::into_string).collect();
    let arguments = arguments.map_err(|_| invalid_config("an argument is not UTF-8"))?;
    crate::process_title::hide_arguments();

    match arguments.first().map(String::as_str) {
        Some("-v" | "--version") => version_and_docs::version(Output::new(Format::Table)),
        Some("-h" | "--help") => Ok(Output::new(Format::Table).line(SERVER_HELP)?),
        _ => serve::run_with(&Sources::of_redis_server(arguments)),
    }
}

/// Translates a file, if there is one, and then the arguments of `redis-server`.
///
/// # Errors
/// Fails with exit code 2 if a file cannot be read, or a directive stops the start.
pub(crate) fn read(file: Option<&Path>, arguments: &[String]) -> Result<Translation, Failure> {
    let translate = || {
        let mut reader = DirectiveReader::default();
        let defaults = std::env::var_os(DEFAULTS_VARIABLE).unwrap_or_default();
        reader.read_text(defaults.as_encoded_bytes(), DEFAULTS_VARIABLE)?;
        if let Some(file) = file {
            reader.read_file(file)?;
        }
        reader.read_command_line(arguments)?;
        translation::translate(&reader.directives)
    };
    translate().map_err(|error| Failure::usage("Invalid Redis configuration", error.to_string()))
}

/// Prints the configuration file that is equivalent to the arguments of `redis-server`. It contains their
/// passwords.
pub(crate) fn print_equivalent(args: &FromRedisArgs, mut output: Output) -> Result<(), Failure> {
    let translation = read(None, &args.arguments)?;
    load_with_origins(&translation.settings, None, |_| None, |_| None)
        .map_err(|error| invalid_config(error.to_string()))?;
    for warning in &translation.warnings {
        warn(warning);
    }
    Ok(output.bytes(as_file(&translation).as_bytes())?)
}

fn as_file(translation: &Translation) -> String {
    let given = |name| translation.settings.iter().find(|raw| raw.name == name);
    let mut file: String = SETTINGS.iter().filter_map(|setting| as_toml(given(setting.name)?)).collect();
    for (reason, names) in &translation.unnecessary {
        file += &format!("\n# Unnecessary ({reason}):\n#   {}\n", names.join(" "));
    }
    file
}

#[cfg(test)]
mod tests;
