//! The rules of a token. A rule allows verbs, either on the keys of a namespace that begin with a prefix, on
//! the channels that match a pattern, or on the cluster as a whole.
//!
//! Examples of rules as text: `read,write on default prefix user:`, `read on *`,
//! `publish,subscribe on channels news.*`, `admin`, `metrics`. A prefix or a pattern extends to the end of the text, whatever characters it has.

use std::collections::BTreeSet;
use std::fmt;

use quorate_base::key::NamespaceId;
use serde::{Deserialize, Serialize};

use crate::limits::TOKEN_RULE_BYTES_MAX;

/// The name that stands for every namespace, including future ones.
const EVERY: &str = "*";

/// A kind of access that a token's rule can allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    /// Read and list keys.
    Read,
    /// Change keys. A change that reveals the old value also needs `Read`.
    Write,
    /// Use the endpoints of imports and mirrors, which take internal formats. They also need `Read` or `Write`.
    Replicate,
    /// Publish messages to channels.
    Publish,
    /// Subscribe to channels.
    Subscribe,
    /// See and change the cluster and its tokens.
    Admin,
    /// Read the metrics.
    Metrics,
}

const VERBS: [Verb; 7] =
    [Verb::Read, Verb::Write, Verb::Replicate, Verb::Publish, Verb::Subscribe, Verb::Admin, Verb::Metrics];

impl Verb {
    /// Returns the name of the verb.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Replicate => "replicate",
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
            Self::Admin => "admin",
            Self::Metrics => "metrics",
        }
    }

    /// Returns whether the verb is about keys.
    pub const fn applies_to_keys(self) -> bool {
        matches!(self, Self::Read | Self::Write | Self::Replicate)
    }

    /// Returns whether the verb is about channels.
    pub const fn applies_to_channels(self) -> bool {
        matches!(self, Self::Publish | Self::Subscribe)
    }

    fn from_name(text: &str) -> Option<Self> {
        VERBS.into_iter().find(|verb| verb.name() == text)
    }
}

/// The keys to which a rule applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Keys {
    /// The name of the namespace, or `*` for every namespace.
    namespace: String,
    /// The number of the namespace, or `None` for every namespace. The rule follows the number, so it
    /// does not apply to a new namespace under an old name.
    number: Option<NamespaceId>,
    /// The prefix of the keys. Every key has the empty prefix.
    prefix: String,
}

impl Keys {
    /// Returns whether the rule applies to every key of this namespace that begins with `prefix`.
    fn cover(&self, namespace: NamespaceId, prefix: &[u8]) -> bool {
        self.number.is_none_or(|number| number == namespace) && prefix.starts_with(self.prefix.as_bytes())
    }
}

/// One rule of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    verbs: BTreeSet<Verb>,
    /// The keys that the rule covers, if its verbs apply to keys.
    on: Option<Keys>,
    /// The glob pattern of the channels, if the verbs are about channels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    channels: Option<String>,
}

/// The reason why a token's access rule cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// The rule text is too long.
    #[error("the token's permission rule exceeds the limit of {TOKEN_RULE_BYTES_MAX} bytes")]
    TooLong,
    /// The rule has an unknown word where a verb such as `read` is expected.
    #[error(
        "unknown permission `{0}` in a token rule: expected read, write, replicate, publish, subscribe, admin or metrics"
    )]
    NoVerb(String),
    /// The rule mixes key verbs with cluster verbs, or specifies keys for cluster verbs.
    #[error(
        "invalid token rule: the `admin` and `metrics` permissions apply to the whole cluster, so they \
        cannot share a rule with `read`, `write` or `on NAMESPACE`; put them in a separate rule"
    )]
    Mixed,
    /// The rule has key verbs but does not specify which keys they apply to.
    #[error(
        "invalid token rule: read and write need `on NAMESPACE`, such as `read,write on default prefix user:`"
    )]
    NoKeys,
    /// The rule names no channels, or mixes channel verbs with other verbs.
    #[error(
        "publish and subscribe need a rule of their own with `on channels PATTERN`, such as `publish,subscribe on channels news.*`"
    )]
    NoChannels,
    /// The text after the namespace is not a prefix.
    #[error("invalid token rule: expected `prefix TEXT` or nothing after the namespace, found `{0}`")]
    NoPrefix(String),
    /// There is no such namespace.
    #[error("there is no namespace `{0}`")]
    NoNamespace(String),
}

impl Rule {
    /// Parses a rule. `number` looks up the id of a namespace by name.
    ///
    /// # Errors
    /// A syntax error, or an unknown namespace.
    pub fn parse(text: &str, number: impl Fn(&str) -> Option<NamespaceId>) -> Result<Self, RuleError> {
        if text.len() > TOKEN_RULE_BYTES_MAX {
            return Err(RuleError::TooLong);
        }
        let (verbs, rest) = text.split_once(' ').unwrap_or((text, ""));
        let verb = |name: &str| Verb::from_name(name).ok_or_else(|| RuleError::NoVerb(name.to_owned()));
        let verbs = verbs.split(',').map(verb).collect::<Result<BTreeSet<_>, _>>()?;
        if verbs.iter().any(|verb| verb.applies_to_channels()) {
            let pattern = rest.strip_prefix("on channels ").filter(|pattern| !pattern.is_empty());
            if pattern.is_none() || !verbs.iter().all(|verb| verb.applies_to_channels()) {
                return Err(RuleError::NoChannels);
            }
            return Ok(Self { verbs, on: None, channels: pattern.map(str::to_owned) });
        }
        let about_keys = verbs.iter().filter(|verb| verb.applies_to_keys()).count();
        match rest.strip_prefix("on ") {
            _ if about_keys != 0 && about_keys != verbs.len() => Err(RuleError::Mixed),
            Some(_) if about_keys == 0 => Err(RuleError::Mixed),
            Some(keys) => Ok(Self { verbs, on: Some(parse_keys(keys, number)?), channels: None }),
            None if about_keys == 0 && rest.is_empty() => Ok(Self { verbs, on: None, channels: None }),
            None if about_keys == 0 => Err(RuleError::Mixed),
            None => Err(RuleError::NoKeys),
        }
    }

    /// Returns whether the rule allows `verb` on every key of a namespace that begins with `prefix`. A whole
    /// key is a valid prefix too.
    pub fn covers(&self, verb: Verb, namespace: NamespaceId, prefix: &[u8]) -> bool {
        self.verbs.contains(&verb) && self.on.as_ref().is_some_and(|keys| keys.cover(namespace, prefix))
    }

    /// Returns whether the rule allows `verb` on at least some keys of a namespace.
    pub fn covers_some(&self, verb: Verb, namespace: NamespaceId) -> bool {
        self.on.as_ref().is_some_and(|keys| self.covers(verb, namespace, keys.prefix.as_bytes()))
    }

    /// Returns whether the rule refers to this particular namespace, by name or by number.
    pub fn refers_to(&self, namespace: NamespaceId) -> bool {
        self.on.as_ref().is_some_and(|keys| keys.number == Some(namespace))
    }

    /// Returns the glob pattern of the channels on which the rule allows `verb`.
    pub fn channels(&self, verb: Verb) -> Option<&str> {
        self.channels.as_deref().filter(|_| self.verbs.contains(&verb))
    }

    /// Returns whether the rule allows `verb` at all, even if only on some keys.
    pub fn has_verb(&self, verb: Verb) -> bool {
        self.verbs.contains(&verb)
    }
}

fn parse_keys(text: &str, number: impl Fn(&str) -> Option<NamespaceId>) -> Result<Keys, RuleError> {
    let (namespace, rest) = text.split_once(' ').unwrap_or((text, ""));
    let prefix = match rest.strip_prefix("prefix ") {
        Some(prefix) => prefix,
        None if rest.is_empty() => "",
        None => return Err(RuleError::NoPrefix(rest.to_owned())),
    };
    let number = match namespace {
        EVERY => None,
        name => Some(number(name).ok_or_else(|| RuleError::NoNamespace(name.to_owned()))?),
    };
    Ok(Keys { namespace: namespace.to_owned(), number, prefix: prefix.to_owned() })
}

impl fmt::Display for Rule {
    /// Formats the rule in the syntax that `parse` accepts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verbs: Vec<&str> = self.verbs.iter().map(|verb| verb.name()).collect();
        f.write_str(&verbs.join(","))?;
        if let Some(pattern) = &self.channels {
            return write!(f, " on channels {pattern}");
        }
        let Some(Keys { namespace, prefix, .. }) = &self.on else { return Ok(()) };
        write!(f, " on {namespace}")?;
        if prefix.is_empty() { Ok(()) } else { write!(f, " prefix {prefix}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(name: &str) -> Option<NamespaceId> {
        ["default", "other"].iter().position(|known| *known == name).map(|at| at as NamespaceId)
    }

    fn rule(text: &str) -> Rule {
        Rule::parse(text, number).unwrap()
    }

    #[test]
    fn display_round_trips() {
        let texts = [
            "read on default",
            "read,write on other prefix user:",
            "write on *",
            "admin",
            "admin,metrics",
            "publish,subscribe on channels news.* x",
        ];
        for text in texts {
            assert_eq!(rule(text).to_string(), text);
        }
        assert_eq!(rule("write,read on default prefix a b").to_string(), "read,write on default prefix a b");
    }

    #[test]
    fn invalid_rules_report_the_reason() {
        let cases = [
            ("", RuleError::NoVerb(String::new())),
            ("rread on default", RuleError::NoVerb("rread".into())),
            ("read, write on default", RuleError::NoVerb(String::new())),
            ("read", RuleError::NoKeys),
            ("read default", RuleError::NoKeys),
            ("admin on default", RuleError::Mixed),
            ("admin default", RuleError::Mixed),
            ("admin,read on default", RuleError::Mixed),
            ("read,metrics", RuleError::Mixed),
            ("publish", RuleError::NoChannels),
            ("subscribe on default", RuleError::NoChannels),
            ("subscribe on channels ", RuleError::NoChannels),
            ("read,subscribe on channels *", RuleError::NoChannels),
            ("admin,publish on channels *", RuleError::NoChannels),
            ("read on none", RuleError::NoNamespace("none".into())),
            ("read on ", RuleError::NoNamespace(String::new())),
            ("read on default user:", RuleError::NoPrefix("user:".into())),
        ];
        for (text, error) in cases {
            assert_eq!(Rule::parse(text, number), Err(error), "{text}");
        }
        assert_eq!(Rule::parse(&"x".repeat(5000), number), Err(RuleError::TooLong));
    }

    #[test]
    fn prefix_covers_only_keys_that_start_with_it() {
        let user = rule("read on default prefix user:");
        for covered in ["user:", "user:1", "user:1:x"] {
            assert!(user.covers(Verb::Read, 0, covered.as_bytes()), "{covered}");
        }
        for above in ["", "u", "user", "users", "User:1", "auser:"] {
            assert!(!user.covers(Verb::Read, 0, above.as_bytes()), "{above}");
        }
        assert!(!user.covers(Verb::Write, 0, b"user:1"), "another verb");
        assert!(!user.covers(Verb::Read, 1, b"user:1"), "another namespace");
        assert!(rule("write on *").covers(Verb::Write, 7, b"x"));
        assert!(!rule("admin").covers(Verb::Admin, 0, b""), "admin covers no keys");
    }

    #[test]
    fn json_round_trips() {
        let rule = rule("read,write on other prefix a");
        let json = serde_json::to_string(&rule).unwrap();
        assert_eq!(json, r#"{"verbs":["read","write"],"on":{"namespace":"other","number":1,"prefix":"a"}}"#);
        assert_eq!(serde_json::from_str::<Rule>(&json).unwrap(), rule);
    }
}
