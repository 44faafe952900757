//! Arguments and helpers shared by the single-key commands.

use crate::client::CliRequest;
use crate::error::{Exit, Failure, KeyName, NAMESPACE_DEFAULT, Subject};

/// A key and its namespace.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct KeyArgs {
    /// The key
    key: String,
    /// Namespace of the key
    #[arg(long, value_name = "NAME", default_value = NAMESPACE_DEFAULT)]
    ns: String,
}

impl KeyArgs {
    /// Creates a request for this key. `query` may be empty.
    pub(crate) fn request(&self, method: hyper::Method, query: &str) -> CliRequest {
        let mark = if query.is_empty() { "" } else { "?" };
        let (ns, key) = (encode(&self.ns), encode(&self.key));
        CliRequest::new(method, format!("/v1/kv/{ns}/{key}{mark}{query}"), Subject::Key(self.name()))
    }

    /// Returns the failure for an absent key.
    pub(crate) fn missing(&self) -> Failure {
        Failure::new(Exit::NotFound, "Key not found", format!("`{}` is absent or expired", self.key))
            .suggest_command(self.name().set())
    }

    fn name(&self) -> KeyName {
        KeyName { ns: self.ns.clone(), key: self.key.clone() }
    }
}

/// Percent-encodes all characters that may have a meaning in a URL.
pub(crate) fn encode(text: &str) -> String {
    quorate_client::encode(text.as_bytes())
}

/// Converts a duration to milliseconds, as the API takes them.
pub(crate) fn ms(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_characters_are_percent_encoded() {
        assert_eq!(encode("user:42/a b?é~"), "user%3A42%2Fa%20b%3F%C3%A9~");
    }
}
