//! The environment variables through which other images of Redis take a password. `redis-server` does not
//! read them, so a node that replaces such an image would start without its password.
//!
//! The node refuses to start instead of adopting the password, because the variable may come from a file that
//! it shares with the application, and be meant for another server.

use quorate_auth::{DEFAULT_USER, RuleContext, acl_file};
use quorate_cli_io::error::Failure;
use quorate_config::{Config, text_file};
use quorate_primitives::key::DEFAULT_NAMESPACE;
use quorate_runtime::clock::wall_ms;

/// What a variable contains.
#[derive(Clone, Copy)]
enum Content {
    Password,
    PasswordFile,
    /// Flags of `redis-server`.
    Flags,
}

/// The variables of Bitnami's images, and `REDIS_ARGS` of Redis Stack.
const VARIABLES: [(&str, Content); 6] = [
    ("REDIS_PASSWORD", Content::Password),
    ("VALKEY_PASSWORD", Content::Password),
    ("REDIS_PASSWORD_FILE", Content::PasswordFile),
    ("VALKEY_PASSWORD_FILE", Content::PasswordFile),
    ("REDIS_ARGS", Content::Flags),
    ("REDIS_EXTRA_FLAGS", Content::Flags),
];

impl Content {
    fn gives_password(self, value: &str) -> bool {
        match self {
            // Laravel's `.env` spells a missing password as `null`.
            Self::Password => !matches!(value, "" | "null"),
            Self::PasswordFile => !value.is_empty(),
            Self::Flags => {
                let words: Vec<&str> =
                    value.split_whitespace().map(|word| word.trim_matches(['"', '\''])).collect();
                words.array_windows().any(|[word, next]| {
                    let is_flag =
                        ["--requirepass", "--aclfile"].iter().any(|flag| flag.eq_ignore_ascii_case(word));
                    // `>PASSWORD` and `#HASH` are rules of `--user`.
                    (is_flag && !next.is_empty()) || next.starts_with(['>', '#'])
                })
            }
        }
    }

    /// Returns the arguments with which a shell passes the variable to `redis-server`.
    fn arguments(self, name: &str) -> String {
        match self {
            Self::Password => format!("--requirepass \"${name}\""),
            Self::PasswordFile => format!("--requirepass \"$(cat \"${name}\")\""),
            Self::Flags => format!("${name}"),
        }
    }
}

/// Checks that the user `default` needs a password, if a variable gives one.
///
/// # Errors
/// Fails with exit code 2 otherwise. The message does not contain the password.
pub(crate) fn check_password_variables(config: &Config) -> Result<(), Failure> {
    let given = VARIABLES.into_iter().find(|(name, content)| {
        std::env::var_os(name).is_some_and(|value| content.gives_password(&value.to_string_lossy()))
    });
    let Some((name, content)) = given.filter(|_| is_default_open(config)) else { return Ok(()) };

    let detail = format!("{name} gives a password, but redis-server does not read that variable");
    Err(Failure::usage("The node would accept clients without a password", detail).hint(format!(
        "run `redis-server {}` in a shell. If the variable is meant for another program, as in a shared env_file, \
         set it to \"\" for this one",
        content.arguments(name)
    )))
}

/// Returns whether the configuration lets clients in as `default` without a password. Invalid users do not,
/// because they stop the start later, with their own error.
fn is_default_open(config: &Config) -> bool {
    if config.auth || config.requirepass.is_some() {
        return false;
    }

    let text = match (&config.acl_file, &config.acl_users) {
        (Some(file), _) => text_file::read(file),
        (None, Some(users)) => Ok(users.expose().as_bytes().to_vec()),
        (None, None) => return true,
    };

    // Only the passwords matter here, so ids and permissions get placeholders.
    let context = RuleContext { has_all_channels: false, namespace: &|_| Some(DEFAULT_NAMESPACE) };
    let mut users = Vec::new();
    let is_valid =
        text.is_ok_and(|text| acl_file::parse(&text, &mut users, || 0, wall_ms(), context).is_ok());
    let default = users.iter().find(|user| user.name() == DEFAULT_USER);
    is_valid && default.is_none_or(|user| user.is_enabled() && user.accepts_any_password())
}
