//! The ACL rules that allow and deny commands, such as `+@all -@admin +client|list`. Each selector (one set
//! of a user's permissions) has a list of them.

use std::fmt;

use quorate_commands::command_info::{self, CATEGORIES, CommandInfo};
use quorate_commands::planners::unsupported::{EMPTY_CATEGORIES, is_newer_command};
use serde::{Deserialize, Serialize};

use crate::rule_error::RuleProblem;

/// A list of rules, of which the last that applies to a command decides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandRules {
    /// Whether a command is allowed if no rule applies to it.
    allows_others: bool,
    /// Each target, and whether it is allowed.
    rules: Vec<(Target, bool)>,
}

/// What a rule applies to. Names are in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Target {
    Category(String),
    /// A command with all of its subcommands, or one subcommand.
    Command(String),
    /// A command without subcommands, if it is called with this first argument.
    FirstArgument(String, String),
}

impl CommandRules {
    /// Returns `+@all` or `-@all`.
    pub(crate) fn all(is_allowed: bool) -> Self {
        Self { allows_others: is_allowed, rules: Vec::new() }
    }

    pub(crate) fn allows_all(&self) -> bool {
        self.allows_others && self.rules.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.rules.len()
    }

    pub(crate) fn allows(&self, command: &CommandInfo, first_argument: Option<&[u8]>) -> bool {
        let last = self.rules.iter().rfind(|(target, _)| target.applies_to(command, first_argument));
        last.map_or(self.allows_others, |(_, is_allowed)| *is_allowed)
    }

    /// Adds the rule `+text` or `-text`, and drops the rules that it makes redundant.
    pub(crate) fn add(&mut self, text: &str, is_allowed: bool) -> Result<(), RuleProblem> {
        let text = text.to_ascii_lowercase();
        if text == "@all" {
            *self = Self::all(is_allowed);
            return Ok(());
        }
        let target = Target::parse(&text, is_allowed)?;
        self.rules.retain(|(earlier, _)| !target.overrides(earlier));
        let is_in_effect = |name: &str| {
            let mut commands = command_info::every().filter(|command| is_part_of(command.name, name));
            commands.all(|command| self.allows(command, None) == is_allowed)
        };
        let is_redundant = match &target {
            // A rule for a category or for a command that this version lacks is never redundant, because a
            // later version may add that command, or add a command to the category.
            Target::Category(_) => false,
            Target::Command(name) if is_newer_command(name) => false,
            Target::Command(name) | Target::FirstArgument(name, _) => is_in_effect(name),
        };
        if !is_redundant {
            self.rules.push((target, is_allowed));
        }
        Ok(())
    }
}

impl Target {
    fn parse(text: &str, is_allowed: bool) -> Result<Self, RuleProblem> {
        if let Some(category) = text.strip_prefix('@') {
            let is_known = CATEGORIES.contains(&category) || EMPTY_CATEGORIES.contains(&category);
            return is_known.then(|| Self::Category(category.to_owned())).ok_or(RuleProblem::UnknownCommand);
        }
        if command_info::by_name(text).is_some() || is_newer_command(text) {
            return Ok(Self::Command(text.to_owned()));
        }
        let (name, argument) = text.rsplit_once('|').ok_or(RuleProblem::UnknownCommand)?;
        if !is_allowed || command_info::by_name(name).is_none() || command_info::is_container(name) {
            Err(RuleProblem::UnknownCommand)
        } else if name.contains('|') {
            Err(RuleProblem::ArgumentOfSubcommand)
        } else if argument.is_empty() {
            Err(RuleProblem::Syntax)
        } else {
            Ok(Self::FirstArgument(name.to_owned(), argument.to_owned()))
        }
    }

    fn applies_to(&self, command: &CommandInfo, first_argument: Option<&[u8]>) -> bool {
        match self {
            Self::Category(category) => command.categories.contains(&category.as_str()),
            Self::Command(name) => is_part_of(command.name, name),
            Self::FirstArgument(name, argument) => {
                command.name == name
                    && first_argument.is_some_and(|first| first.eq_ignore_ascii_case(argument.as_bytes()))
            }
        }
    }

    /// Returns whether this target applies to every call to which `earlier` does.
    fn overrides(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Command(name), Self::Command(part) | Self::FirstArgument(part, _)) => {
                is_part_of(part, name)
            }
            _ => self == earlier,
        }
    }
}

/// Returns whether `name` is `command` or one of its subcommands.
fn is_part_of(name: &str, command: &str) -> bool {
    name.strip_prefix(command).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

impl fmt::Display for CommandRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = |is_allowed| if is_allowed { '+' } else { '-' };
        write!(f, "{}@all", sign(self.allows_others))?;
        for (target, is_allowed) in &self.rules {
            let sign = sign(*is_allowed);
            match target {
                Target::Category(category) => write!(f, " {sign}@{category}")?,
                Target::Command(name) => write!(f, " {sign}{name}")?,
                Target::FirstArgument(name, argument) => write!(f, " {sign}{name}|{argument}")?,
            }
        }
        Ok(())
    }
}
