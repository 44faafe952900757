//! Users, and the rules of `ACL SETUSER` that change them.

use std::collections::BTreeSet;

use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::time::{GroupTime, UnixTime};
use serde::{Deserialize, Serialize};

use crate::limits::{USER_NAME_BYTES_MAX, USER_RULES_MAX};
use crate::password::Digest;
use crate::rule_error::{RuleError, RuleProblem};
use crate::selector::{KeyAccess, RuleContext, Selector, is_separator};

/// The name of the user that a client gets if it gives no username.
pub const DEFAULT_USER: &str = "default";
/// The id of the user `default`.
const DEFAULT_ID: u64 = 0;
/// The id of the root token's user. That token is in the node's configuration, and allows everything.
const ROOT_ID: u64 = u64::MAX;

/// A permission that concerns the whole cluster. No command category implies one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Right {
    /// See and change the cluster, its namespaces and its tokens over HTTP. It includes `Replicate`.
    Admin,
    /// Read the metrics.
    Metrics,
    /// Use the endpoints of imports and mirrors, which take internal formats.
    Replicate,
}

impl Right {
    const ALL: [Self; 3] = [Self::Admin, Self::Metrics, Self::Replicate];

    /// Returns the rule that gives the right. With the prefix `no`, it takes the right away.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Metrics => "metrics",
            Self::Replicate => "replicate",
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.name() == name)
    }
}

/// A user: its credentials and its permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    name: String,
    /// Distinguishes the user from an earlier one with the same name.
    id: u64,
    is_enabled: bool,
    /// The hashes of the passwords, or `None` if any password is accepted (`nopass`).
    passwords: Option<Vec<Digest>>,
    /// The root selector, which has the rules outside parentheses, and then the others. Never empty.
    selectors: Vec<Selector>,
    rights: BTreeSet<Right>,
    /// Whether one selector allows everything. This is precomputed, because it is checked for every
    /// command.
    is_unrestricted: bool,
    /// When the user was created.
    pub created_ms: UnixTime,
    /// When the user expires, or `None` if it never does.
    pub expires_ms: Option<UnixTime>,
    /// When the user expires in the meta group's time, or `None` if it never does. It cannot be derived from
    /// `expires_ms`, because the meta group's time may have any offset from the wall clock.
    #[serde(rename = "expires_cluster_ms")]
    pub expires_meta_time: Option<GroupTime>,
    /// The rate limit in operations per second, enforced per node, or `None` for no limit.
    pub operations_per_second: Option<u64>,
}

impl User {
    /// Returns a disabled user without permissions. Its id is derived from `random`.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn new(
        name: &[u8],
        random: u64,
        created_ms: UnixTime,
        context: RuleContext<'_>,
    ) -> Result<Self, RuleError> {
        let is_valid =
            |name: &&str| (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(is_separator);
        let name = std::str::from_utf8(name).ok().filter(is_valid).ok_or(RuleError::Name)?;
        let id = if name == DEFAULT_USER { DEFAULT_ID } else { random.clamp(DEFAULT_ID + 1, ROOT_ID - 1) };
        let mut user = Self { name: name.to_owned(), id, created_ms, ..Self::redis_default() };
        user.reset(context);
        Ok(user)
    }

    /// Returns Redis's user `default`: `on nopass ~* &* +@all`.
    pub(crate) fn redis_default() -> Self {
        Self {
            name: DEFAULT_USER.to_owned(),
            id: DEFAULT_ID,
            is_enabled: true,
            passwords: None,
            selectors: vec![Selector::everything()],
            rights: BTreeSet::new(),
            is_unrestricted: true,
            created_ms: UnixTime::ZERO,
            expires_ms: None,
            expires_meta_time: None,
            operations_per_second: None,
        }
    }

    /// Returns the user `default` of a cluster in which it has never been changed. It has all rights too.
    pub fn open_default() -> Self {
        Self { rights: Right::ALL.into(), ..Self::redis_default() }
    }

    /// Returns the user of the root token.
    pub(crate) fn root(digest: Digest) -> Self {
        Self { name: "root".to_owned(), id: ROOT_ID, passwords: Some(vec![digest]), ..Self::open_default() }
    }

    /// Returns the user of an application that embeds the node. It has root's id and rights, but its own name
    /// in logs.
    pub(crate) fn embedder() -> Self {
        Self { name: "(embedded)".to_owned(), id: ROOT_ID, ..Self::open_default() }
    }

    /// Applies rules in order. A selector in parentheses may span several elements of `rules`. After an
    /// error the user is partly changed and must be discarded.
    ///
    /// # Errors
    /// The first invalid rule.
    pub fn apply<R: AsRef<[u8]>>(&mut self, rules: &[R], context: RuleContext<'_>) -> Result<(), RuleError> {
        let mut rules = rules.iter().map(AsRef::as_ref);
        while let Some(first) = rules.next() {
            let mut rule = first.to_vec();
            while rule.starts_with(b"(") && !rule.ends_with(b")") {
                rule.push(b' ');
                rule.extend(rules.next().ok_or_else(|| RuleError::Parenthesis(printable(first)))?);
            }
            self.apply_one(&rule, context).map_err(|problem| RuleError::Rule(printable(&rule), problem))?;
            let selected: usize = self.selectors.iter().map(Selector::rule_count).sum();
            if self.passwords().len() + selected > USER_RULES_MAX {
                return Err(RuleError::TooMany);
            }
        }
        self.is_unrestricted = self.any_selector(Selector::allows_everything);
        Ok(())
    }

    fn apply_one(&mut self, rule: &[u8], context: RuleContext<'_>) -> Result<(), RuleProblem> {
        let hash = |text| Digest::from_hex(text).ok_or(RuleProblem::Hash);
        match rule {
            [] => {}
            [b'>', password @ ..] => self.add_password(Digest::of(password)),
            [b'#', text @ ..] => self.add_password(hash(text)?),
            [b'<', password @ ..] => self.remove_password(Digest::of(password))?,
            [b'!', text @ ..] => self.remove_password(hash(text)?)?,
            _ => self.apply_text(std::str::from_utf8(rule).map_err(|_| RuleProblem::Syntax)?, context)?,
        }
        Ok(())
    }

    fn apply_text(&mut self, rule: &str, context: RuleContext<'_>) -> Result<(), RuleProblem> {
        if let Some(rules) = rule.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')) {
            let mut selector = Selector::new(context.has_all_channels);
            for (index, rule) in rules.split_ascii_whitespace().enumerate() {
                if index == USER_RULES_MAX {
                    return Err(RuleProblem::LongSelector);
                }
                // In an ACL file, this parenthesis would end the selector, and the following rules would
                // apply to the root selector.
                if rule.ends_with(')') {
                    return Err(RuleProblem::Syntax);
                }
                selector.apply(rule, context)?;
            }

            self.selectors.push(selector);
            return Ok(());
        }

        match rule.to_ascii_lowercase().as_str() {
            "on" => self.is_enabled = true,
            "off" => self.is_enabled = false,
            "nopass" => self.passwords = None,
            "resetpass" => self.passwords = Some(Vec::new()),
            "clearselectors" => self.selectors.truncate(1),
            "reset" => self.reset(context),
            // These rules are accepted but have no effect, because the payload of `RESTORE` is always
            // validated.
            "sanitize-payload" | "skip-sanitize-payload" => {}
            name if let Some(right) = Right::from_name(name) => _ = self.rights.insert(right),
            name if let Some(right) = name.strip_prefix("no").and_then(Right::from_name) => {
                self.rights.remove(&right);
            }
            _ => self.selectors.first_mut().ok_or(RuleProblem::Syntax)?.apply(rule, context)?,
        }

        Ok(())
    }

    fn reset(&mut self, context: RuleContext<'_>) {
        self.is_enabled = false;
        self.is_unrestricted = false;
        self.passwords = Some(Vec::new());
        self.selectors = vec![Selector::new(context.has_all_channels)];
        self.rights.clear();
    }

    pub(crate) fn add_password(&mut self, digest: Digest) {
        let passwords = self.passwords.get_or_insert_default();
        if !passwords.contains(&digest) {
            passwords.push(digest);
        }
    }

    /// Removes the passwords with these hashes. `None` stands for the flag `nopass`.
    pub(crate) fn remove_credentials(&mut self, credentials: &[Option<Digest>]) {
        match &mut self.passwords {
            Some(passwords) => passwords.retain(|digest| !credentials.contains(&Some(*digest))),
            None if credentials.contains(&None) => self.passwords = Some(Vec::new()),
            None => {}
        }
    }

    /// Adds the passwords of `other`.
    pub(crate) fn add_passwords_of(&mut self, other: &Self) {
        let passwords = self.passwords.get_or_insert_default();
        passwords.retain(|digest| !other.passwords().contains(digest));
        passwords.extend(other.passwords());
    }

    fn remove_password(&mut self, digest: Digest) -> Result<(), RuleProblem> {
        let at = self.passwords().iter().position(|known| *known == digest);
        self.passwords.get_or_insert_default().remove(at.ok_or(RuleProblem::UnknownPassword)?);
        Ok(())
    }

    /// Returns a copy of the user in which the names in `db=` rules are resolved to numbers again, by
    /// `namespace`.
    pub fn with_namespaces(&self, namespace: &dyn Fn(&str) -> NamespaceId) -> Self {
        let mut user = self.clone();
        for selector in &mut user.selectors {
            selector.renumber_namespaces(namespace);
        }
        user
    }

    /// Returns the names in the user's *dead bindings*: the parts of `db=` rules that are bound to a number
    /// for which `is_dead` holds, because no namespace has it. They allow nothing, even if the name is in
    /// use.
    pub fn dead_bindings(&self, is_dead: impl Fn(NamespaceId) -> bool) -> Vec<String> {
        let dead = self.selectors.iter().flat_map(Selector::bindings).filter(|(number, _)| is_dead(*number));
        let names: BTreeSet<&str> = dead.map(|(_, name)| name).collect();
        names.into_iter().map(str::to_owned).collect()
    }

    /// Returns a copy of the user without its [dead bindings](Self::dead_bindings), which has the rules that
    /// are in effect. Rules must be shown in this form.
    pub fn without_dead_bindings(&self, is_dead: impl Fn(NamespaceId) -> bool) -> Self {
        let mut user = self.clone();
        for selector in &mut user.selectors {
            selector.remove_namespaces(&is_dead);
        }
        user
    }

    /// Replaces the selectors and the rights with those of `other`. The credentials and limits stay.
    pub fn set_permissions_of(&mut self, other: &Self) {
        self.selectors.clone_from(&other.selectors);
        self.rights.clone_from(&other.rights);
        self.is_unrestricted = other.is_unrestricted;
    }

    /// Returns this user as the replacement for `earlier`. It inherits the id and the properties that no
    /// rule can express.
    pub(crate) fn succeeding(self, earlier: &Self) -> Self {
        let Self { id, created_ms, expires_ms, expires_meta_time, operations_per_second, .. } = *earlier;
        Self { id, created_ms, expires_ms, expires_meta_time, operations_per_second, ..self }
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the id. It is the same on all nodes, and random, so a client cannot cause a collision.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the name under which the user's consumption is counted, for resources that are divided among
    /// users, such as script threads. The name for `default` is empty.
    pub fn share(&self) -> String {
        if self.id == DEFAULT_ID { String::new() } else { format!("{:016x}", self.id) }
    }

    /// Like [`Self::share`], for the connections of a listener. The root token gets the empty name, which
    /// has no per-user limit, because an operator must be able to connect when connections run short.
    pub fn connection_share(&self) -> String {
        if self.id == ROOT_ID { String::new() } else { self.share() }
    }

    /// Returns whether the user may authenticate.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns whether the user has the flag `nopass`.
    pub fn accepts_any_password(&self) -> bool {
        self.passwords.is_none()
    }

    /// Returns whether anyone can sign in as this user.
    pub(crate) fn is_open(&self) -> bool {
        self.is_enabled && self.accepts_any_password()
    }

    /// Returns a hash of the user's rules and passwords.
    pub fn fingerprint(&self) -> String {
        Digest::of(self.describe(true).as_bytes()).to_hex()
    }

    /// Returns the hashes of the passwords.
    pub fn passwords(&self) -> &[Digest] {
        self.passwords.as_deref().unwrap_or_default()
    }

    /// Returns whether the user has expired.
    pub fn is_expired(&self, wall_ms: UnixTime) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= wall_ms)
    }

    /// Returns the root selector, and then the others.
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Returns whether `allows` holds for one of the selectors.
    pub fn any_selector(&self, allows: impl Fn(&Selector) -> bool) -> bool {
        self.selectors.iter().any(allows)
    }

    /// Returns whether the user may run every command on every key and channel.
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.is_unrestricted
    }

    /// Returns whether the user has a right.
    pub fn has_right(&self, right: Right) -> bool {
        self.rights.contains(&right) || right == Right::Replicate && self.rights.contains(&Right::Admin)
    }

    /// Returns whether some pattern lets the user read a key, so that its name may be shown.
    pub fn may_read(&self, key: &Key) -> bool {
        self.any_selector(|selector| selector.allows_stored_key(KeyAccess::READ, key))
    }

    /// Returns whether some pattern lets the user read every key that begins with `prefix`.
    pub fn may_read_all(&self, namespace: NamespaceId, prefix: &[u8]) -> bool {
        self.any_selector(|selector| selector.allows_prefix(KeyAccess::READ, namespace, prefix))
    }

    /// Returns the namespaces to which the user is limited, or `None` if it has no limit.
    ///
    /// A selector without a `db=` rule makes the user unlimited only if it allows some keys. Otherwise
    /// every user whose rules are all in parentheses would be unlimited, because of its empty root
    /// selector.
    pub fn namespaces(&self) -> Option<BTreeSet<NamespaceId>> {
        let mut limit: Option<BTreeSet<NamespaceId>> = None;
        for selector in &self.selectors {
            match selector.namespaces() {
                Some(namespaces) => limit.get_or_insert_default().extend(namespaces),
                None if selector.has_keys(KeyAccess::ANY) => return None,
                None => {}
            }
        }
        limit
    }

    /// Returns a right or a namespace that `other` holds and this user does not, as text for an error.
    pub fn lacks_of(&self, other: &Self) -> Option<String> {
        if let Some(right) = other.rights.iter().find(|right| !self.has_right(**right)) {
            return Some(format!("the `{}` right", right.name()));
        }
        let own = self.namespaces()?;
        match other.namespaces() {
            Some(namespaces) => namespaces.difference(&own).next().map(|number| format!("database {number}")),
            None => Some("all databases (`db=` limits a user to some)".to_owned()),
        }
    }

    /// Returns `on` or `off`, and `nopass` if it applies.
    pub fn flags(&self) -> Vec<&'static str> {
        let state = if self.is_enabled { "on" } else { "off" };
        if self.accepts_any_password() { vec![state, "nopass"] } else { vec![state] }
    }

    /// Returns the names of the rights.
    pub fn rights(&self) -> impl Iterator<Item = &'static str> {
        self.rights.iter().map(|right| right.name())
    }

    /// Returns the rules of each selector, and then each right.
    pub fn permissions(&self) -> Vec<String> {
        let mut rules = Vec::new();
        for (index, selector) in self.selectors.iter().enumerate() {
            rules.push(if index == 0 { selector.to_string() } else { format!("({selector})") });
        }
        rules.extend(self.rights().map(str::to_owned));
        rules
    }

    /// Returns the user's line in an ACL file. `shows_passwords` includes the hashes of the passwords.
    pub fn describe(&self, shows_passwords: bool) -> String {
        let mut words = vec!["user".to_owned(), self.name.clone(), self.flags().join(" ")];
        if shows_passwords {
            words.extend(self.passwords().iter().map(|digest| format!("#{}", digest.to_hex())));
        }
        words.extend(self.permissions());
        words.join(" ")
    }
}

/// Returns the start of a rule for an error message, which may be logged. It ends before any password.
fn printable(rule: &[u8]) -> String {
    const SHOWN_CHARACTERS: usize = 128;
    let mut text = String::new();
    for character in String::from_utf8_lossy(rule).chars().take(SHOWN_CHARACTERS) {
        text.push(if character.is_control() { ' ' } else { character });
        if matches!(character, '>' | '<') {
            return text + "...";
        }
    }
    text
}
