//! The settings of a node on the command line, and `quorate config`, which checks and shows them without
//! starting the node.
//!
//! The flags are generated from the list of settings. `config` checks the same things as `serve`, because
//! both read their settings through [`Sources::prepare`].

use std::path::PathBuf;

use clap::error::Error;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use quorate_cli_io::api_client::unusable_tls_files;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Format, Output, warn};
use quorate_cli_io::text_format::Table;
use quorate_config::load::{HIDDEN, Origin, RawSetting, load_with_origins, variable_warning};
use quorate_config::settings::{SETTINGS, Setting, Settings};
use quorate_config::units::{duration, format_size};
use quorate_embed::server;
use quorate_transport::tls::Security;
use serde_json::json;

use crate::host;
use crate::redis_config::{self, FromRedisArgs, Translation};

const CONFIG_VARIABLE: &str = "QUORATE_CONFIG";

/// Where the settings of a node come from, besides the environment.
#[derive(Debug, clap::Args)]
pub(crate) struct Sources {
    /// Configuration file (TOML); each flag below is also a key in it
    #[arg(long, value_name = "FILE", env = CONFIG_VARIABLE)]
    config: Option<PathBuf>,
    /// Configuration file of Redis or Valkey; it also selects Redis's defaults, and all other sources
    /// override it
    #[arg(long, value_name = "FILE", env = "QUORATE_REDIS_CONFIG")]
    redis_config: Option<PathBuf>,
    /// The arguments of the binary, if it was invoked as `redis-server`.
    #[arg(skip)]
    redis_arguments: Option<Vec<String>>,
    #[command(flatten)]
    flags: Flags,
}

/// The settings with which a node starts.
pub(crate) struct Prepared {
    pub(crate) settings: Settings,
    pub(crate) security: Security,
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ConfigCommand {
    #[command(flatten)]
    Online(crate::online_config::OnlineCommand),
    /// Validate the file, environment and flags as `serve` would; exits with code 2 if they are invalid
    Validate(Sources),
    /// Show the settings with which a node would start, and their sources; `--output raw` writes a
    /// configuration file
    Dump(Sources),
    /// Print the configuration file that is equivalent to a redis.conf and Redis's flags, including their
    /// passwords
    FromRedis(FromRedisArgs),
}

impl Sources {
    /// Returns the sources of a binary that was invoked as `redis-server` with these arguments.
    pub(crate) fn of_redis_server(arguments: Vec<String>) -> Self {
        let config = std::env::var_os(CONFIG_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from);
        Self { config, redis_config: None, redis_arguments: Some(arguments), flags: Flags::default() }
    }

    /// Reads Redis's configuration. The result is empty if the node is given none.
    pub(crate) fn redis(&self) -> Result<Translation, Failure> {
        if self.redis_config.is_none() && self.redis_arguments.is_none() {
            return Ok(Translation::default());
        }
        redis_config::read(self.redis_config.as_deref(), self.redis_arguments.as_deref().unwrap_or_default())
    }

    /// Validates the settings, fits them to this machine, and loads their certificates. `redis` is the result
    /// of [`Self::redis`].
    ///
    /// # Errors
    /// Fails with exit code 2 if a node could not run with these settings.
    pub(crate) fn prepare(&self, redis: &Translation) -> Result<Prepared, Failure> {
        let (mut settings, mut given) = self.settings(redis)?;
        let lowered = host::fit(&mut settings.node, &mut given).map_err(invalid_config)?;
        settings.node.sources = given;

        let security = Security::load(&settings.node).map_err(unusable_tls_files)?;
        let warnings = [server::settings_warnings(&settings.node), lowered].concat();
        Ok(Prepared { settings, security, warnings })
    }

    /// Returns the validated settings, and where each value came from.
    fn settings(&self, redis: &Translation) -> Result<(Settings, Vec<RawSetting>), Failure> {
        let (mut settings, given) = self.read(redis)?;

        let otlp_problem = (settings.otlp_endpoint.is_some() && !cfg!(feature = "otlp"))
            .then_some("--otlp-endpoint needs a binary with OpenTelemetry: cargo build --features otlp");
        server::complete_settings(&mut settings.node, &given, otlp_problem).map_err(invalid_config)?;

        if self.redis_arguments.is_some() {
            redis_config::check_password_variables(&settings.node)?;
        }
        Ok((settings, given))
    }

    /// With `--auto-id`, moves the files of a node that was removed from its cluster out of the way, so
    /// that a new node can start in the data directory. Returns where those files are now.
    pub(crate) fn set_aside_removed_node(&self, redis: &Translation) -> Result<Option<PathBuf>, Failure> {
        server::set_aside_removed_node(&self.settings(redis)?.0.node)
            .map_err(|error| Failure::error("The node cannot start", format!("{error:#}")))
    }

    fn read(&self, redis: &Translation) -> Result<(Settings, Vec<RawSetting>), Failure> {
        let env = |name: &str| std::env::var(name).ok();
        let (mut settings, mut all) =
            load_with_origins(&redis.settings, self.config.as_deref(), env, |name| self.flags.get(name))
                .map_err(|error| invalid_config(error.to_string()))?;
        if let Some(raw) =
            all.iter_mut().find(|raw| raw.name == "memory-max" && raw.origin == Origin::Default)
        {
            settings.node.memory_max = host::default_memory_max(settings.node.memory_max);
            raw.text = Some(format_size(settings.node.memory_max));
        }
        Ok((settings, all))
    }
}

/// Returns a warning for each environment variable that looks like a misspelt setting.
pub(crate) fn environment_warnings() -> Vec<String> {
    std::env::vars_os().filter_map(|(name, _)| variable_warning(name.to_str()?)).collect()
}

pub(crate) fn invalid_config(detail: impl Into<String>) -> Failure {
    Failure::usage("Invalid configuration", detail)
}

pub(crate) fn validate(sources: &Sources, mut output: Output) -> Result<(), Failure> {
    for warning in environment_warnings().iter() {
        warn(warning);
    }
    let redis = sources.redis()?;
    for warning in &redis.warnings {
        warn(warning);
    }

    let Prepared { settings, security, warnings } = sources.prepare(&redis)?;
    for warning in &warnings {
        warn(warning);
    }

    quorate_cluster::check_start(&settings.node, &security)
        .map_err(|error| invalid_config(format!("{error:#}")))?;
    Ok(output.line(&valid(output.format, settings.node.id))?)
}

/// Prints the settings with which a node would start, for `quorate config dump`. It prints inconsistent
/// settings too, because the user needs to see them to fix the error.
pub(crate) fn show_own(sources: &Sources, mut output: Output) -> Result<(), Failure> {
    for warning in environment_warnings().iter() {
        warn(warning);
    }
    Ok(output.line(&dump(output.format, &sources.read(&sources.redis()?)?.1))?)
}

fn valid(format: Format, id: u64) -> String {
    match format {
        Format::Table => format!("OK  node {id} can start with these settings"),
        Format::Raw => "OK".to_owned(),
        Format::Json => json!({ "valid": true, "id": id }).to_string(),
    }
}

fn dump(format: Format, all: &[RawSetting]) -> String {
    match format {
        Format::Json => {
            let row =
                |g: &RawSetting| json!({ "name": g.name, "value": g.text, "from": g.origin.to_string() });
            json!({ "settings": all.iter().map(row).collect::<Vec<_>>() }).to_string()
        }
        Format::Raw => all.iter().filter_map(|given| placeholder(given).or_else(|| as_toml(given))).collect(),
        Format::Table => {
            let mut table = Table::new(&["SETTING", "VALUE", "FROM"]);
            for given in all {
                let value = given.text.clone().unwrap_or_default();
                table.row(vec![given.name.to_owned(), value, given.origin.to_string()]);
            }
            table.render()
        }
    }
}

/// Returns the configuration file line for a secret whose value is hidden, or `None` for any other setting.
/// The line is deliberately invalid TOML, because a node must not start without that secret.
fn placeholder(given: &RawSetting) -> Option<String> {
    let is_secret = SETTINGS.iter().any(|setting| setting.name == given.name && setting.is_secret());
    (is_secret && given.text.as_deref() == Some(HIDDEN))
        .then(|| format!("{} = {HIDDEN}  # Insert the value, in quotes.\n", given.name))
}

/// Returns a line of a configuration file. The file accepts every value as text.
pub(crate) fn as_toml(given: &RawSetting) -> Option<String> {
    let value = toml::Value::String(given.text.clone()?);
    Some(format!("{} = {value}\n", given.name))
}

/// The start of the value name by which the list of settings marks a setting that can be switched on.
const YES_NO: &str = "yes|no";

/// The flags that were given on the command line, by name.
#[derive(Debug, Clone, Default)]
struct Flags(Vec<(&'static str, String)>);

impl Flags {
    fn get(&self, name: &str) -> Option<String> {
        self.0.iter().find(|(given, _)| *given == name).map(|(_, text)| text.clone())
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let mut flags = Self::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        for setting in SETTINGS {
            if let Some(text) = matches.get_raw(setting.name).and_then(|mut values| values.next()) {
                self.0.retain(|(name, _)| *name != setting.name);
                self.0.push((setting.name, text.to_string_lossy().into_owned()));
            }
        }
        Ok(())
    }
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        SETTINGS.iter().fold(command, |command, setting| command.arg(flag(setting)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn flag(setting: &'static Setting) -> Arg {
    let default = setting.default.map(|text| format!(" [default: {text}]")).unwrap_or_default();
    let help = format!("{}{default} [env: {}]", setting.help, setting.env());
    let arg = Arg::new(setting.name).long(setting.name).value_name(setting.value).help(help);
    let arg = arg.visible_aliases(setting.redis_name());
    // A boolean flag given without a value means yes.
    let arg = if setting.value.starts_with(YES_NO) {
        arg.num_args(0..=1).default_missing_value("yes")
    } else {
        arg
    };
    // clap also stores this value in the global flag of the same name, so their types must match.
    let arg = if setting.name == "timeout" { arg.value_parser(duration) } else { arg };
    if setting.name == "seeds" { arg.visible_alias("join") } else { arg }
}

#[cfg(test)]
mod tests {
    use quorate_config::settings::SETTINGS;

    use super::*;

    fn sample() -> Vec<RawSetting> {
        let flag = RawSetting { name: "id", text: Some("3".into()), origin: Origin::Flag("id") };
        let file =
            RawSetting { name: "zone", text: Some("a \"b\"".into()), origin: Origin::File("q.toml".into()) };
        let nothing = RawSetting { name: "advertise-http", text: None, origin: Origin::Default };
        vec![flag, file, nothing]
    }

    #[test]
    fn dump_supports_every_format() {
        let table = "\
SETTING         VALUE  FROM
id              3      --id
zone            a \"b\"  q.toml
advertise-http  -      default
";
        assert_eq!(dump(Format::Table, &sample()), table);
        let json = r#"{"settings":[{"from":"--id","name":"id","value":"3"},{"from":"q.toml","name":"zone","value":"a \"b\""},{"from":"default","name":"advertise-http","value":null}]}"#;
        assert_eq!(dump(Format::Json, &sample()), json);
    }

    #[test]
    fn dump_shows_no_secret_and_cannot_start_a_node_without_it() {
        let flag = |name: &str| (name == "requirepass").then(|| "hunter2".to_owned());
        let (_, given) = load_with_origins(&[], None, |_| None, flag).unwrap();
        for format in [Format::Table, Format::Json, Format::Raw] {
            let text = dump(format, &given);
            assert!(text.contains(HIDDEN) && !text.contains("hunter2"), "{text}");
        }
        assert!(dump(Format::Raw, &given).parse::<toml::Table>().is_err());
    }

    #[test]
    fn validation_refuses_an_otlp_endpoint_that_the_build_cannot_use() {
        let flags = Flags(vec![("id", "1".to_owned()), ("otlp-endpoint", "http://a:4318".to_owned())]);
        let sources = Sources { config: None, redis_config: None, redis_arguments: None, flags };
        assert_eq!(sources.settings(&Translation::default()).is_ok(), cfg!(feature = "otlp"));
    }

    #[test]
    fn raw_dump_round_trips_as_config_file() {
        let flag = |name: &str| match name {
            "id" => Some("7".to_owned()),
            "seeds" => Some("a:1,b:2".to_owned()),
            "memory-max" => Some("1GiB".to_owned()),
            _ => None,
        };
        let (settings, given) = load_with_origins(&[], None, |_| None, flag).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), dump(Format::Raw, &given)).unwrap();
        let (again, from_file) = load_with_origins(&[], Some(file.path()), |_| None, |_| None).unwrap();
        assert_eq!(again, settings);
        assert_eq!(from_file.len(), SETTINGS.len());
        let id = from_file.iter().find(|given| given.name == "id").unwrap();
        assert_eq!(id.origin, Origin::File(file.path().to_owned()));
    }
}
