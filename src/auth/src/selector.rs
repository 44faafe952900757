//! Selectors. As in Redis 7, a selector is one set of permissions for commands, keys and channels, to which
//! Quorate adds namespaces. A user has one or more selectors, and a request is allowed if a single selector
//! allows all of it.

use std::collections::BTreeMap;
use std::fmt;

use quorate_commands::command_info::CommandInfo;
use quorate_commands::planners::glob::Glob;
use quorate_primitives::key::{FILL_LEASES, Key, NamespaceId};
use serde::{Deserialize, Serialize};

use crate::command_rules::CommandRules;
use crate::limits::RULE_BYTES_MAX;
use crate::rule_error::RuleProblem;

/// The pattern that matches everything.
const EVERY: &str = "*";

/// The number for a name in a `db=` rule that no namespace has. Clients cannot use it, nor the numbers just
/// below.
pub const UNBOUND_NAMESPACE: NamespaceId = NamespaceId::MAX;

/// The settings and names outside a rule that are needed to interpret it.
#[derive(Clone, Copy)]
pub struct RuleContext<'a> {
    /// Whether a new selector may use all channels, rather than none (`acl-pubsub-default`).
    pub has_all_channels: bool,
    /// Returns the number of a namespace, given its name or its number as text.
    pub namespace: &'a dyn Fn(&str) -> Option<NamespaceId>,
}

/// The access to keys that a request needs, or that a pattern gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAccess {
    /// Whether the value is revealed.
    pub reads: bool,
    /// Whether the key is changed.
    pub writes: bool,
}

impl KeyAccess {
    /// Only metadata is revealed, such as the type or the length. Any matching pattern allows that.
    pub const ANY: Self = Self { reads: false, writes: false };
    /// The value is revealed.
    pub const READ: Self = Self { reads: true, writes: false };
    /// The key is changed.
    pub const WRITE: Self = Self { reads: false, writes: true };
    /// The key is changed, and its value is revealed.
    pub const BOTH: Self = Self { reads: true, writes: true };

    fn includes(self, other: Self) -> bool {
        (self.reads || !other.reads) && (self.writes || !other.writes)
    }
}

/// A glob pattern, with the text from which it was parsed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
struct Pattern {
    text: String,
    glob: Glob,
}

impl From<String> for Pattern {
    fn from(text: String) -> Self {
        Self { glob: Glob::new(text.as_bytes()), text }
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.text
    }
}

/// One set of permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selector {
    commands: CommandRules,
    keys: Vec<(Pattern, KeyAccess)>,
    channels: Vec<Pattern>,
    /// The namespaces whose keys are allowed, each with the name that the rule used, or `None` for all.
    /// Access is decided by number, so the rule does not apply to a new namespace that reuses an old name.
    namespaces: Option<BTreeMap<NamespaceId, String>>,
}

impl Selector {
    /// Returns a selector that allows no commands and no keys.
    pub(crate) fn new(has_all_channels: bool) -> Self {
        let channels = if has_all_channels { vec![EVERY.to_owned().into()] } else { Vec::new() };
        Self { commands: CommandRules::all(false), keys: Vec::new(), channels, namespaces: None }
    }

    /// Returns `~* &* +@all`.
    pub(crate) fn everything() -> Self {
        let keys = vec![(EVERY.to_owned().into(), KeyAccess::BOTH)];
        Self { commands: CommandRules::all(true), keys, ..Self::new(true) }
    }

    /// Applies a rule for commands, keys, channels or namespaces.
    pub(crate) fn apply(&mut self, rule: &str, context: RuleContext<'_>) -> Result<(), RuleProblem> {
        if rule.len() > RULE_BYTES_MAX {
            return Err(RuleProblem::TooLong);
        }
        if rule.contains(is_separator) {
            return Err(RuleProblem::Syntax);
        }

        match rule.to_ascii_lowercase().as_str() {
            "allkeys" => self.add_keys(EVERY, KeyAccess::BOTH)?,
            "resetkeys" => self.keys.clear(),
            "allchannels" => self.add_channels(EVERY)?,
            "resetchannels" => self.channels.clear(),
            "allcommands" => self.commands = CommandRules::all(true),
            "nocommands" => self.commands = CommandRules::all(false),
            "alldbs" => self.namespaces = None,
            "resetdbs" => self.namespaces = Some(BTreeMap::new()),
            lower if lower.starts_with("db=") => self.set_namespaces(&rule["db=".len()..], context)?,
            _ => match rule.split_at_checked(1).ok_or(RuleProblem::Syntax)? {
                ("+", command) => self.commands.add(command, true)?,
                ("-", command) => self.commands.add(command, false)?,
                ("&", pattern) => self.add_channels(pattern)?,
                ("~", pattern) => self.add_keys(pattern, KeyAccess::BOTH)?,
                ("%", rest) => {
                    let (letters, pattern) = rest.split_once('~').unwrap_or((rest, ""));
                    if letters.is_empty() || !letters.chars().all(|letter| "RrWw".contains(letter)) {
                        return Err(RuleProblem::Syntax);
                    }
                    let reads = letters.contains(['R', 'r']);
                    let writes = letters.contains(['W', 'w']);
                    self.add_keys(pattern, KeyAccess { reads, writes })?;
                }
                _ => return Err(RuleProblem::Syntax),
            },
        }

        Ok(())
    }

    fn add_keys(&mut self, text: &str, mut access: KeyAccess) -> Result<(), RuleProblem> {
        if self.has_all_keys() && (text, access) != (EVERY, KeyAccess::BOTH) {
            return Err(RuleProblem::AfterAllKeys);
        }
        match self.keys.iter_mut().find(|(pattern, _)| pattern.text == text) {
            Some((_, known)) => {
                access =
                    KeyAccess { reads: known.reads || access.reads, writes: known.writes || access.writes };
                *known = access;
            }
            None => self.keys.push((text.to_owned().into(), access)),
        }
        if (text, access) == (EVERY, KeyAccess::BOTH) {
            self.keys.retain(|(pattern, _)| pattern.text == EVERY);
        }
        Ok(())
    }

    fn add_channels(&mut self, text: &str) -> Result<(), RuleProblem> {
        if text == EVERY {
            self.channels.clear();
        } else if self.has_all_channels() {
            return Err(RuleProblem::AfterAllChannels);
        }
        if !self.channels.iter().any(|pattern| pattern.text == text) {
            self.channels.push(text.to_owned().into());
        }
        Ok(())
    }

    fn set_namespaces(&mut self, names: &str, context: RuleContext<'_>) -> Result<(), RuleProblem> {
        let mut namespaces = BTreeMap::new();
        for name in names.split(',') {
            let number =
                (context.namespace)(name).ok_or_else(|| RuleProblem::UnknownNamespace(name.to_owned()))?;
            bind(&mut namespaces, number, name);
        }
        self.namespaces = Some(namespaces);
        Ok(())
    }

    pub(crate) fn renumber_namespaces(&mut self, namespace: &dyn Fn(&str) -> NamespaceId) {
        if let Some(namespaces) = &mut self.namespaces {
            // This visits the unbound names in the order of the rule.
            for name in std::mem::take(namespaces).values().rev() {
                bind(namespaces, namespace(name), name);
            }
        }
    }

    /// Returns the number of each namespace to which the selector is limited, and the name that the rule
    /// used.
    pub(crate) fn bindings(&self) -> impl Iterator<Item = (NamespaceId, &str)> {
        self.namespaces.iter().flatten().map(|(number, name)| (*number, name.as_str()))
    }

    pub(crate) fn remove_namespaces(&mut self, is_removed: impl Fn(NamespaceId) -> bool) {
        if let Some(namespaces) = &mut self.namespaces {
            namespaces.retain(|number, _| !is_removed(*number));
        }
    }

    /// Returns the number of rules that the selector stores, plus one for the selector itself.
    pub(crate) fn rule_count(&self) -> usize {
        1 + self.commands.len()
            + self.keys.len()
            + self.channels.len()
            + self.namespaces().map_or(0, Iterator::count)
    }

    pub(crate) fn allows_everything(&self) -> bool {
        self.commands.allows_all()
            && self.has_all_keys()
            && self.has_all_channels()
            && self.namespaces.is_none()
    }

    fn has_all_keys(&self) -> bool {
        matches!(&self.keys[..], [(pattern, KeyAccess::BOTH)] if pattern.text == EVERY)
    }

    fn has_all_channels(&self) -> bool {
        matches!(&self.channels[..], [pattern] if pattern.text == EVERY)
    }

    /// Returns whether a command or subcommand is allowed.
    pub fn allows_command(&self, command: &CommandInfo, first_argument: Option<&[u8]>) -> bool {
        self.commands.allows(command, first_argument)
    }

    /// Returns the namespaces to which the selector is limited, or `None` if it has no limit.
    pub fn namespaces(&self) -> Option<impl Iterator<Item = NamespaceId>> {
        self.namespaces.as_ref().map(|namespaces| namespaces.keys().copied())
    }

    /// Returns whether the key patterns apply to a namespace.
    pub fn allows_namespace(&self, namespace: NamespaceId) -> bool {
        self.namespaces.as_ref().is_none_or(|namespaces| namespaces.contains_key(&namespace))
    }

    /// Returns whether some pattern gives this access.
    pub fn has_keys(&self, access: KeyAccess) -> bool {
        self.any_pattern(access, |_| true)
    }

    /// Returns whether one pattern gives this access to a key.
    pub fn allows_key(&self, access: KeyAccess, namespace: NamespaceId, key: &[u8]) -> bool {
        self.allows_namespace(namespace) && self.any_pattern(access, |glob| glob.matches(key))
    }

    /// Like [`Self::allows_key`], for a key as the state machine stores it. A fill lease, the exclusive
    /// right to load a missing key, is stored under that key with the bit `FILL_LEASES` set in its
    /// namespace, and gets the permissions of that key.
    pub fn allows_stored_key(&self, access: KeyAccess, key: &Key) -> bool {
        self.allows_key(access, key.namespace() & !FILL_LEASES, key.user_key())
    }

    /// Returns whether one pattern gives this access to every key that begins with `prefix`.
    pub fn allows_prefix(&self, access: KeyAccess, namespace: NamespaceId, prefix: &[u8]) -> bool {
        self.allows_namespace(namespace) && self.any_pattern(access, |glob| glob.matches_all_with(prefix))
    }

    fn any_pattern(&self, access: KeyAccess, matches: impl Fn(&Glob) -> bool) -> bool {
        self.keys.iter().any(|(pattern, given)| given.includes(access) && matches(&pattern.glob))
    }

    /// Returns whether a channel is allowed.
    pub fn allows_channel(&self, channel: &[u8]) -> bool {
        self.channels.iter().any(|pattern| pattern.glob.matches(channel))
    }

    /// Returns whether a client may subscribe to a pattern. As in Redis, the pattern must be identical to
    /// that of a rule, unless all channels are allowed.
    pub fn allows_channel_pattern(&self, text: &[u8]) -> bool {
        self.has_all_channels() || self.channels.iter().any(|pattern| pattern.text.as_bytes() == text)
    }

    /// Returns the rules for commands, such as `-@all +get`.
    pub fn command_rules(&self) -> String {
        self.commands.to_string()
    }

    /// Returns the rules for keys, such as `~a* %R~b*`.
    pub fn key_rules(&self) -> String {
        let rule = |(pattern, access): &(Pattern, KeyAccess)| match *access {
            KeyAccess::BOTH => format!("~{}", pattern.text),
            KeyAccess::READ => format!("%R~{}", pattern.text),
            _ => format!("%W~{}", pattern.text),
        };
        self.keys.iter().map(rule).collect::<Vec<_>>().join(" ")
    }

    /// Returns the rules for channels, such as `&news.*`.
    pub fn channel_rules(&self) -> String {
        self.channels.iter().map(|pattern| format!("&{}", pattern.text)).collect::<Vec<_>>().join(" ")
    }

    /// Returns the rule for namespaces, such as `db=0,sessions`, or `None` if there is no limit.
    pub fn namespace_rule(&self) -> Option<String> {
        let mut names: Vec<&str> = self.namespaces.as_ref()?.values().map(String::as_str).collect();

        // A fingerprint must not depend on the numbers of named namespaces.
        names
            .sort_by_key(|&name| (name != "default" && name.parse::<NamespaceId>().is_err()).then_some(name));
        Some(if names.is_empty() { "resetdbs".to_owned() } else { format!("db={}", names.join(",")) })
    }
}

/// Adds a namespace to those of a rule. Each unbound name gets a number of its own, so that none replaces
/// another.
fn bind(namespaces: &mut BTreeMap<NamespaceId, String>, number: NamespaceId, name: &str) {
    let is_free = |number: &NamespaceId| namespaces.get(number).is_none_or(|other| other == name);
    let number =
        if number == UNBOUND_NAMESPACE { (0..=number).rfind(is_free).unwrap_or(number) } else { number };
    namespaces.insert(number, name.to_owned());
}

/// Returns whether a character would end a name or a rule in an ACL file.
pub(crate) fn is_separator(character: char) -> bool {
    character.is_ascii_whitespace() || matches!(character, '\0' | '\x0b')
}

impl fmt::Display for Selector {
    /// Formats the rules as `ACL LIST` does.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reset = if self.has_all_channels() { "" } else { "resetchannels" };
        let namespaces = self.namespace_rule().unwrap_or_default();
        let parts =
            [self.key_rules(), reset.to_owned(), self.channel_rules(), namespaces, self.command_rules()];
        f.write_str(&parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" "))
    }
}
