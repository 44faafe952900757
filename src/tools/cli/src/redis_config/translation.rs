//! Translates the directives of Redis into Quorate's settings. As in Redis, the last directive of a name
//! wins, except that `user`, `rename-command` and `save` accumulate, and a relative `dir` continues the
//! previous one.
//!
//! `apply` handles each directive according to the table in `directives.rs`. The settings that depend on
//! several directives, such as the listen address, are then derived by one rule each.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use anyhow::{Context as _, anyhow, bail};
use quorate_config::load::{Origin, RawSetting};
use quorate_config::saves::SavePoints;
use quorate_config::settings::SETTINGS;
use quorate_config::spelling::closest;

use super::directives::{DIRECTIVES, Mapping, Outcome, Row, outcome_of};
use super::syntax::Directive;

const PORT_DEFAULT: u16 = 6379;
/// Redis's default: all IPv4 addresses, and all IPv6 addresses. A leading `-` marks an address as optional,
/// so that the server also starts if it is unavailable.
const BIND_DEFAULT: &str = "* -::*";
/// The settings in which Redis's defaults differ from Quorate's, apart from the address.
const REDIS_DEFAULTS: [(&str, &str); 5] = [
    ("data-dir", "."),
    // The peer port needs no password, so every account on the machine could read the keys through it.
    ("peer", "none"),
    ("resp-cluster", "none"),
    ("allow-insecure-resp", "yes"),
    ("protected-mode", "yes"),
];

/// The equivalent of a Redis configuration. It has no `Debug`, because it contains passwords.
#[derive(Default)]
pub(crate) struct Translation {
    /// The settings to which the Redis configuration gives a value.
    pub(crate) settings: Vec<RawSetting>,
    /// The names of the directives that have no effect, by reason.
    pub(crate) unnecessary: BTreeMap<&'static str, Vec<String>>,
    /// The differences from Redis that need the user's attention.
    pub(crate) warnings: Vec<String>,
}

/// Translates directives.
///
/// # Errors
/// A message that names every directive that stops the start.
pub(super) fn translate(directives: &[Directive]) -> anyhow::Result<Translation> {
    let mut translator = Translator { directives, translation: Translation::default() };
    for (name, text) in REDIS_DEFAULTS {
        translator.set(name, Some(text.to_owned()), None);
    }
    let mut problems = Vec::new();
    for directive in directives {
        if let Err(reason) = translator.apply(directive) {
            problems.push(format!("{}: {reason}", directive.describe()));
        }
    }
    let rules = [
        Translator::address,
        Translator::paths,
        Translator::import_files,
        Translator::saves,
        Translator::users,
        Translator::disabled_commands,
    ];
    for rule in rules {
        if let Err(problem) = rule(&mut translator) {
            problems.push(problem.to_string());
        }
    }
    if problems.is_empty() { Ok(translator.translation) } else { Err(anyhow!(problems.join("\n"))) }
}

struct Translator<'a> {
    directives: &'a [Directive],
    translation: Translation,
}

impl<'a> Translator<'a> {
    fn apply(&mut self, directive: &Directive) -> anyhow::Result<()> {
        match outcome_of(&directive.name).with_context(|| unknown(&directive.name))? {
            Outcome::Mapped(Mapping::Value(setting, convert)) => {
                let [value] = &directive.arguments[..] else { return Err(wrong_count(directive)) };
                self.set(setting, convert(value)?, Some(directive));
            }
            Outcome::Mapped(Mapping::Combined(_)) => {
                let is_valid_count = match directive.name.as_str() {
                    "save" => true,
                    "bind" | "rename-command" | "user" | "shutdown-on-sigint" | "shutdown-on-sigterm" => {
                        !directive.arguments.is_empty()
                    }
                    _ => directive.arguments.len() == 1,
                };
                if !is_valid_count {
                    return Err(wrong_count(directive));
                }
            }

            // A flag whose value is missing takes the next flag as its value. That next flag may be
            // `--requirepass`, which must not be silently dropped.
            _ if directive.arguments.first().is_some_and(|value| value.starts_with("--")) => {
                bail!("its value is missing, or looks like a flag");
            }

            Outcome::Unnecessary(reason) => self.skip(directive, reason),
            Outcome::Ignored { unless, .. } | Outcome::Refused { unless, .. }
                if self.is_harmless(directive, unless) =>
            {
                self.skip(directive, "Quorate behaves like this anyway");
            }
            Outcome::Ignored { warning, .. } => {
                self.translation.warnings.push(format!("{} has no effect: {warning}", directive.describe()));
            }
            Outcome::Refused { alternative, .. } => {
                bail!("Quorate does not support this; {alternative}");
            }
        }
        Ok(())
    }

    /// Returns whether a directive has one of the `harmless` values, or a later one replaces it.
    fn is_harmless(&self, directive: &Directive, harmless: &[&str]) -> bool {
        let last = self.directives.iter().rfind(|other| other.name == directive.name);
        let value = directive.arguments.join(" ");
        last.is_some_and(|last| !std::ptr::eq(last, directive))
            || harmless.iter().any(|harmless| harmless.eq_ignore_ascii_case(&value))
    }

    fn skip(&mut self, directive: &Directive, reason: &'static str) {
        let names = self.translation.unnecessary.entry(reason).or_default();
        if !names.contains(&directive.name) {
            names.push(directive.name.clone());
        }
    }

    /// Replaces the text of a setting. Without a directive, the text is Redis's default.
    fn set(&mut self, name: &'static str, text: Option<String>, directive: Option<&Directive>) {
        let settings = &mut self.translation.settings;
        settings.retain(|raw| raw.name != name);
        if text.is_some() {
            let origin =
                directive.map_or(Origin::RedisDefault, |given| Origin::RedisDirective(given.describe()));
            settings.push(RawSetting { name, text, origin });
        }
    }

    fn all(&self, name: &'static str) -> impl DoubleEndedIterator<Item = &'a Directive> + use<'a> {
        self.directives.iter().filter(move |directive| directive.name == name)
    }

    fn last(&self, name: &'static str) -> Option<&'a Directive> {
        self.all(name).next_back()
    }

    /// Returns the argument of the directive in effect, unless it is empty.
    fn value(&self, name: &'static str) -> Option<&'a str> {
        self.last(name)?.arguments.first().map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns an error about the directive in effect.
    fn problem(&self, name: &'static str, reason: &str) -> anyhow::Error {
        anyhow!("{}: {reason}", self.last(name).map_or(name.to_owned(), Directive::describe))
    }

    /// Returns the directory against which Redis resolves relative paths.
    fn dir(&self) -> PathBuf {
        self.all("dir").filter_map(|directive| directive.arguments.first()).collect()
    }

    fn set_path(&mut self, setting: &'static str, name: &'static str) {
        let path = self.value(name).map(|path| self.dir().join(path).display().to_string());
        self.set(setting, path, self.last(name));
    }

    fn port(&self, name: &'static str, default: u16) -> anyhow::Result<u16> {
        let Some(text) = self.value(name) else { return Ok(default) };
        text.parse().map_err(|_| self.problem(name, &format!("`{text}` is not a port from 0 to 65535")))
    }

    fn address(&mut self) -> anyhow::Result<()> {
        let (port, directive) = match (self.port("port", PORT_DEFAULT)?, self.port("tls-port", 0)?) {
            (port, 0) => (port, "port"),
            (0, port) => {
                self.tls()?;
                (port, "tls-port")
            }
            _ => {
                let reason =
                    "a node has one Redis port, with or without TLS; set `port 0`, or remove tls-port";
                return Err(self.problem("tls-port", reason));
            }
        };

        let mut addresses = Vec::new();
        for (ip, is_optional) in self.bind_addresses()?.into_iter().filter(|_| port != 0) {
            // The `resp` setting also marks optional addresses with `-`, but only after the first.
            let mark = if is_optional && !addresses.is_empty() { "-" } else { "" };
            addresses.push(format!("{mark}{}", SocketAddr::new(ip, port)));
        }
        let address = Some(addresses.join(",")).filter(|list| !list.is_empty());
        if address.is_none() && self.value("unixsocket").is_none() {
            return Err(
                self.problem("port", "no client could connect; set a port and a bind address, or unixsocket")
            );
        }

        let directive = self.last(directive).or(self.last("bind"));
        if address.is_none() {
            // Without a TCP port, access is controlled only by the file mode of the Unix socket. The HTTP
            // port would bypass that, so it stays closed too.
            self.set("http", Some("none".to_owned()), directive);
        }
        self.set("resp", Some(address.unwrap_or_else(|| "none".to_owned())), directive);
        Ok(())
    }

    /// Returns the addresses of `bind` that no wildcard among them covers, each with whether it is optional.
    fn bind_addresses(&self) -> anyhow::Result<Vec<(IpAddr, bool)>> {
        let default = [BIND_DEFAULT.to_owned()];
        let arguments = self.last("bind").map_or(&default[..], |bind| &bind.arguments);
        let mut given = Vec::new();
        for word in arguments.iter().flat_map(|argument| argument.split_whitespace()) {
            let host = word.strip_prefix('-').unwrap_or(word);
            match (resolve(host), host != word) {
                (Some(ip), is_optional) => given.push((ip, is_optional)),
                (None, true) => {}
                (None, false) => return Err(self.problem("bind", &format!("`{host}` is not an address"))),
            }
        }

        // Wildcards come first, so that the loop below can drop the addresses that they cover.
        given.sort_by_key(|(ip, is_optional)| (!ip.is_unspecified(), *is_optional));
        let mut addresses: Vec<(IpAddr, bool)> = Vec::new();
        for (ip, is_optional) in given {
            let covers = |&(other, _): &(IpAddr, bool)| {
                other == ip || other.is_unspecified() && other.is_ipv4() == ip.is_ipv4()
            };
            if !addresses.iter().any(covers) {
                addresses.push((ip, is_optional));
            }
        }
        // The first address is the one that the node announces.
        addresses.sort_by_key(|(ip, is_optional)| (*is_optional, ip.is_loopback(), ip.is_ipv6()));
        Ok(addresses)
    }

    fn tls(&mut self) -> anyhow::Result<()> {
        // Without a certificate, the port would be unencrypted.
        if self.value("tls-cert-file").is_none() {
            return Err(self.problem("tls-port", "it needs tls-cert-file and tls-key-file"));
        }
        self.set_path("tls-cert", "tls-cert-file");
        self.set_path("tls-key", "tls-key-file");
        self.set_path("tls-ca", "tls-ca-cert-file");
        let client_auth = match self.value("tls-auth-clients").unwrap_or("yes").to_ascii_lowercase().as_str()
        {
            "yes" => "required",
            "no" | "optional" => "off",
            _ => return Err(self.problem("tls-auth-clients", "expected yes, no or optional")),
        };
        self.set("tls-client-auth", Some(client_auth.to_owned()), self.last("tls-auth-clients"));
        Ok(())
    }

    fn paths(&mut self) -> anyhow::Result<()> {
        if let Some(dir) = self.last("dir") {
            self.set("data-dir", Some(self.dir().display().to_string()), Some(dir));
        }
        self.set_path("unixsocket", "unixsocket");
        self.set_path("acl-file", "aclfile");
        Ok(())
    }

    /// Selects the files to import at the first start: only those that Redis itself would load, because the
    /// others may be much older.
    fn import_files(&mut self) -> anyhow::Result<()> {
        let names = ["dbfilename", "appenddirname", "appendfilename"];
        if let Some(name) =
            names.into_iter().find(|name| self.value(name).is_some_and(|file| file.contains(',')))
        {
            return Err(self.problem(name, "the name must not contain a comma; rename the file"));
        }
        let dump = self.value("dbfilename").unwrap_or("dump.rdb");
        let log = self.value("appendfilename").unwrap_or("appendonly.aof");
        let logs = format!("{}/{log}.manifest,{log}", self.value("appenddirname").unwrap_or("appendonlydir"));
        let files = match self.value("appendonly").unwrap_or("no").to_ascii_lowercase().as_str() {
            "yes" => format!("{logs},{dump}"),
            "no" => dump.to_owned(),
            _ => return Err(self.problem("appendonly", "expected yes or no")),
        };
        let directive = names.into_iter().chain(["appendonly"]).find_map(|name| self.last(name));
        self.set("import-files", Some(files), directive);
        self.set("dbfilename", Some(dump.to_owned()), self.last("dbfilename"));
        Ok(())
    }

    /// Selects when the dump is written. As in Redis, each `save` adds its points to those of the earlier
    /// ones, and an empty one removes them.
    fn saves(&mut self) -> anyhow::Result<()> {
        let mut points = Vec::new();
        for directive in self.all("save") {
            let text = directive.arguments.join(" ");
            match text.parse::<SavePoints>().map_err(|error| anyhow!("{}: {error}", directive.describe()))? {
                own if own.is_empty() => points.clear(),
                own => points.push(own.to_string()),
            }
        }
        if let Some(last) = self.last("save") {
            self.set(
                "save",
                Some(if points.is_empty() { "none".to_owned() } else { points.join(" ") }),
                Some(last),
            );
        }

        for name in ["shutdown-on-sigint", "shutdown-on-sigterm"] {
            let Some(directive) = self.last(name) else { continue };
            let text = directive.arguments.join(" ").to_ascii_lowercase();
            let mut options: Vec<&str> = text.split_whitespace().collect();

            // The other options of Redis and Valkey concern replicas, or a save that blocks the shutdown.
            options.retain(|option| !["default", "now", "force", "safe", "failover"].contains(option));
            let choice = match options[..] {
                [] => "default",
                [option @ ("save" | "nosave")] => option,
                _ => return Err(self.problem(name, "expected default, or one of save and nosave")),
            };
            self.set(name, Some(choice.to_owned()), Some(directive));
        }
        Ok(())
    }

    fn disabled_commands(&mut self) -> anyhow::Result<()> {
        let mut names = Vec::new();
        for directive in self.all("rename-command") {
            match &directive.arguments[..] {
                [name, new_name] if new_name.is_empty() => names.push(name.as_str()),
                _ => {
                    let reason = "a command cannot get another name; disable it with the name \"\", or deny it with an \
                        ACL rule, as in `user default on >PASSWORD ~* &* +@all -flushall`, and allow it to another user";
                    bail!("{}: {reason}", directive.describe());
                }
            }
        }
        let names = Some(names.join(",")).filter(|names| !names.is_empty());
        self.set("disabled-commands", names, self.last("rename-command"));
        Ok(())
    }

    fn users(&mut self) -> anyhow::Result<()> {
        let mut lines = String::new();
        for directive in self.all("user") {
            // The rules become lines of an ACL file, which has no quoting, so an argument with a space
            // would become several rules.
            let is_selector =
                |rule: &str| rule.starts_with('(') && rule.ends_with(')') && !rule.contains(['\n', '\r']);
            if directive.arguments.iter().any(|rule| rule.contains(char::is_whitespace) && !is_selector(rule))
            {
                let reason = "a rule contains a space; give such a password as its SHA-256 hash, #HASH";
                bail!("{}: {reason}", directive.describe());
            }
            lines += &format!("user {}\n", directive.arguments.join(" "));
        }
        if !lines.is_empty() && self.value("aclfile").is_some() {
            return Err(self.problem(
                "user",
                "as in Redis, it cannot be combined with aclfile; move the user to that file",
            ));
        }
        self.set("acl-users", Some(lines).filter(|lines| !lines.is_empty()), self.last("user"));
        Ok(())
    }
}

fn resolve(host: &str) -> Option<IpAddr> {
    match host {
        "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => Some(Ipv6Addr::UNSPECIFIED.into()),
        _ => (host, 0).to_socket_addrs().ok()?.map(|address| address.ip()).min_by_key(IpAddr::is_ipv6),
    }
}

fn wrong_count(directive: &Directive) -> anyhow::Error {
    anyhow!("expected one value, but found {}", directive.arguments.len())
}

fn unknown(name: &str) -> String {
    if name.contains('=') {
        return "separate the name and the value with a space".to_owned();
    }
    if let Some(setting) = SETTINGS.iter().find(|setting| setting.name == name) {
        return format!(
            "this is a setting of Quorate, not a directive of Redis; set the variable {}",
            setting.env()
        );
    }
    let known: Vec<&str> = DIRECTIVES.iter().flat_map(Row::names).collect();
    match closest(name, &known) {
        Some(similar) => format!("unknown directive; did you mean {similar}?"),
        None => "unknown directive; remove it if the application does not depend on it".to_owned(),
    }
}
