//! Configuration loading. A flag overrides the environment, which overrides the file, which overrides Redis's
//! configuration, which overrides the default.
//!
//! The caller provides the flags and the environment, so the only I/O is reading the file.

use std::fmt;
use std::path::{Path, PathBuf};

use quorate_primitives::redact::redact_url;

use super::settings::{SETTINGS, Setting, Settings};
use super::spelling::closest;
use super::{ConfigError, text_file, verbatim};

/// The reason why the settings could not be loaded. Every message names the flag, variable or key at fault.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file could not be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is not TOML.
    #[error("the configuration file {} is not TOML: {source}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The TOML syntax error, with its position.
        source: toml::de::Error,
    },
    /// The file has an unknown key.
    #[error("{}: unknown key `{key}`; {remedy}", path.display())]
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// The unknown key.
        key: String,
        /// The key that was probably meant, or the list of all keys.
        remedy: String,
    },
    /// A value is invalid.
    #[error("{from}: {reason}")]
    Value {
        /// The flag, environment variable or file key that supplied the value.
        from: String,
        /// What is wrong with the value.
        reason: String,
    },
}

/// The source of a setting's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The default: no source gave a value.
    Default,
    /// Redis's default, which applies to a node that is given Redis's configuration.
    RedisDefault,
    /// A directive of Redis's configuration, described by its name and position.
    RedisDirective(String),
    /// The configuration file.
    File(PathBuf),
    /// An environment variable, by name.
    Environment(String),
    /// A flag, by name.
    Flag(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::RedisDefault => f.write_str("Redis's default"),
            Self::RedisDirective(directive) => f.write_str(directive),
            Self::File(path) => f.write_str(&path.display().to_string()),
            Self::Environment(name) => f.write_str(name),
            Self::Flag(name) => write!(f, "--{name}"),
        }
    }
}

/// Stands for the text of a [secret](Setting::is_secret) setting.
pub const HIDDEN: &str = "(hidden)";

/// The raw text of one setting, and where it came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawSetting {
    /// The name of the setting.
    pub name: &'static str,
    /// The text as it was written, or `None` if the setting has no default and no value was given.
    pub text: Option<String>,
    /// The source of the text.
    pub origin: Origin,
}

/// Reads the settings from `file`, if there is one, then from `env` and `flag`. These two return the value
/// for a name.
///
/// # Errors
/// The file cannot be read or has an unknown key, or a value is not valid.
pub fn load(
    file: Option<&Path>,
    env: impl Fn(&str) -> Option<String>,
    flag: impl Fn(&str) -> Option<String>,
) -> Result<Settings, LoadError> {
    load_with_origins(&[], file, env, flag).map(|(settings, _)| settings)
}

/// Reads the settings as [`load`] does, on top of those that were translated from Redis's configuration. Also
/// returns the text and source of each setting, in the order of [`SETTINGS`]. The text of a secret is
/// [`HIDDEN`].
///
/// # Errors
/// As for [`load`]. An invalid value in `from_redis` is a [`LoadError::Value`] too.
pub fn load_with_origins(
    from_redis: &[RawSetting],
    file: Option<&Path>,
    env: impl Fn(&str) -> Option<String>,
    flag: impl Fn(&str) -> Option<String>,
) -> Result<(Settings, Vec<RawSetting>), LoadError> {
    let mut settings = Settings::default();
    let default_of = |setting: &Setting| RawSetting {
        name: setting.name,
        text: setting.default.map(ToOwned::to_owned),
        origin: Origin::Default,
    };
    let mut all: Vec<RawSetting> = SETTINGS.iter().map(default_of).collect();

    // Each source overrides the earlier ones: Redis's configuration, the file, the environment, the flags.
    for (setting, raw) in SETTINGS.iter().zip(&mut all) {
        if let Some(given) = from_redis.iter().find(|given| given.name == setting.name)
            && let Some(text) = &given.text
        {
            apply(setting, &mut settings, text, || given.origin.to_string())?;
            raw.clone_from(given);
        }
    }

    if let Some(path) = file {
        read_file(&mut settings, &mut all, path)?;
    }

    for (setting, raw) in SETTINGS.iter().zip(&mut all) {
        let name = setting.env();
        // An empty variable counts as unset, because scripts and container tools write unset ones like that.
        if let Some(text) = env(&name).filter(|text| !text.is_empty()) {
            apply(setting, &mut settings, &text, || name.clone())?;
            (raw.text, raw.origin) = (Some(text), Origin::Environment(name));
        }

        if let Some(text) = flag(setting.name) {
            apply(setting, &mut settings, &text, || format!("--{}", setting.name))?;
            (raw.text, raw.origin) = (Some(text), Origin::Flag(setting.name));
        }

        if setting.is_secret() && raw.text.as_ref().is_some_and(|text| !text.is_empty()) {
            raw.text = Some(HIDDEN.to_owned());
        }
    }

    Ok((settings, all))
}

fn apply(
    setting: &Setting,
    settings: &mut Settings,
    text: &str,
    from: impl FnOnce() -> String,
) -> Result<(), LoadError> {
    setting.apply(settings, text).map_err(|reason| {
        // The error quotes the value, so parse it again with credentials masked. It fails the same way.
        let masked = setting.apply(&mut Settings::default(), &redact_url(text));
        let reason = masked.err().unwrap_or(reason);
        let reason = match verbatim::in_text(text.trim()) {
            Some(leftover) => format!("{reason}. The value {leftover}"),
            None => reason.into(),
        };
        LoadError::Value { from: from(), reason }
    })
}

fn read_file(settings: &mut Settings, all: &mut [RawSetting], path: &Path) -> Result<(), LoadError> {
    let text = text_file::read_to_string(path)
        .map_err(|source| LoadError::Read { path: path.to_owned(), source })?;
    let table: toml::Table = text.parse().map_err(|source| syntax_error(path, &text, source))?;
    for (key, value) in &table {
        let known = SETTINGS.iter().zip(&mut *all).find(|(setting, _)| is_called(setting, key));
        let (setting, raw) = known.ok_or_else(|| unknown_key_error(path, key))?;
        let from = || format!("{} in {}", key, path.display());
        if matches!(raw.origin, Origin::File(_)) {
            let reason = format!("{} is set twice, under two names; remove one", setting.name);
            return Err(LoadError::Value { from: from(), reason });
        }
        let text =
            as_text(value).map_err(|reason| LoadError::Value { from: from(), reason: reason.into() })?;
        apply(setting, settings, &text, from)?;
        (raw.text, raw.origin) = (Some(text), Origin::File(path.to_owned()));
    }
    Ok(())
}

/// Converts a TOML syntax error. Its message quotes the line with the error, so if the file has a secret,
/// only the number of that line is shown.
fn syntax_error(path: &Path, text: &str, source: toml::de::Error) -> LoadError {
    if !SETTINGS.iter().any(|setting| setting.is_secret() && text.contains(setting.name)) {
        return LoadError::Syntax { path: path.to_owned(), source };
    }
    let offset = source.span().map_or(0, |span| span.start);
    let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    let reason = format!("the configuration file is not TOML: {}", source.message());
    LoadError::Value { from: format!("{}:{line}", path.display()), reason }
}

fn is_called(setting: &Setting, name: &str) -> bool {
    setting.name == name || setting.redis_name() == Some(name)
}

pub(super) fn similar_setting(name: &str) -> Option<&'static Setting> {
    let names: Vec<&str> = SETTINGS.iter().flat_map(|s| [Some(s.name), s.redis_name()]).flatten().collect();
    let similar = closest(name, &names)?;
    SETTINGS.iter().find(|setting| is_called(setting, similar))
}

fn unknown_key_error(path: &Path, key: &str) -> LoadError {
    let remedy = match similar_setting(key) {
        Some(setting) => format!("did you mean `{}`?", setting.name),
        None => format!("valid keys: {}", SETTINGS.iter().map(|s| s.name).collect::<Vec<_>>().join(", ")),
    };
    LoadError::UnknownKey { path: path.to_owned(), key: key.to_owned(), remedy }
}

/// Returns a warning if the environment variable `name` is not a setting but resembles one.
///
/// This is not an error, because other software also defines variables that start with `QUORATE_`.
pub fn variable_warning(name: &str) -> Option<String> {
    let suffix = unknown_suffix(name)?;

    // Also recognize a setting behind a superfluous `NODE_`, as in `QUORATE_NODE_ID`.
    let meant = similar_setting(suffix).or_else(|| similar_setting(suffix.strip_prefix("NODE_")?))?.env();
    Some(format!("{name} is not a setting and is ignored; did you mean {meant}?"))
}

/// Like [`variable_warning`], for the variables of the client commands.
pub fn client_variable_warning(name: &str) -> Option<String> {
    let meant = as_suffix(closest(unknown_suffix(name)?, &CLIENT_VARIABLES)?);
    Some(format!("{name} is not a setting and is ignored; did you mean QUORATE_{meant}?"))
}

/// The variables of the client commands, spelt like flags.
const CLIENT_VARIABLES: [&str; 6] = ["endpoint", "token", "token-file", "ca-file", "cert-file", "key-file"];

fn as_suffix(flag: &str) -> String {
    flag.replace('-', "_").to_ascii_uppercase()
}

/// Returns what follows `QUORATE_`, unless the variable has a known purpose.
fn unknown_suffix(name: &str) -> Option<&str> {
    let suffix = name.strip_prefix("QUORATE_")?;
    // Kubernetes defines NAME_SERVICE_HOST, NAME_PORT_7070_TCP and the like for every Service.
    let is_injected = suffix.split('_').any(|word| word == "SERVICE" || word == "PORT");

    // These variables select the sources of the settings, and are not settings themselves.
    let sources = ["config", "redis-config", "redis-defaults"];
    let mut known = SETTINGS.iter().map(|setting| setting.name).chain(CLIENT_VARIABLES).chain(sources);
    (!is_injected && !known.any(|flag| as_suffix(flag) == suffix)).then_some(suffix)
}

fn as_text(value: &toml::Value) -> Result<String, ConfigError> {
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Boolean(value) => Ok(value.to_string()),
        toml::Value::Array(items) => {
            let items: Result<Vec<_>, _> = items.iter().map(as_text).collect();
            Ok(items?.join(","))
        }
        other => Err(ConfigError::new(format!(
            "expected a string, an integer, a boolean or an array, found a {}",
            other.type_str()
        ))),
    }
}

#[cfg(test)]
mod tests;
