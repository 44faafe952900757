//! Tests of authorization against a reference model, and of token validity over time.

use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::key::Key;
use quorate_state::command::{
    Append, Branch, Command, Condition, Content, Copy, Delete, Expiry, Flush, Get, Incr, Persist, Rename,
    Set, SetBit, Touch, Txn,
};

use super::*;
use crate::limits::{AUTH_FAILURES_MAX, TOKENS_UNCONFIRMED_MAX};

fn number(name: &str) -> Option<u16> {
    ["default", "other"].iter().position(|known| *known == name).map(|at| at as u16)
}

fn token(id: u64, rules: &[String], expires_ms: Option<u64>) -> (Token, Secret) {
    let allow = rules.iter().map(|rule| Rule::parse(rule, number).unwrap()).collect();
    let name = format!("t{id}");
    NewToken { user: name.clone(), name, allow, expires_ms, operations_per_second: None }.issue(
        id,
        &[id as u8; 32],
        0,
    )
}

/// Returns the grant of a token with these rules.
fn grant(rules: &[String]) -> Grant {
    Grant::from_token(&token(1, rules, None).0)
}

/// Short keys of two namespaces, so that rules hit and miss.
fn keys() -> impl Strategy<Value = Key> {
    (0u16..2, "[ab]{1,3}").prop_map(|(namespace, text)| Key::new(namespace, text.as_bytes()).unwrap())
}

fn rules() -> impl Strategy<Value = String> {
    let verbs = prop::sample::select(vec!["read", "write", "read,write"]);
    let on = prop::sample::select(vec!["default", "other", "*"]);
    let keys = (verbs, on, "[ab]{0,2}").prop_map(|(verbs, on, prefix)| match prefix.as_str() {
        "" => format!("{verbs} on {on}"),
        prefix => format!("{verbs} on {on} prefix {prefix}"),
    });
    prop_oneof![8 => keys, 1 => Just("admin".to_owned()), 1 => Just("metrics".to_owned())]
}

fn commands() -> impl Strategy<Value = Command> {
    let simple = simple_commands().boxed();
    let several = || prop::collection::vec(simple_commands(), 0..3);
    let named = || prop::collection::vec(keys(), 0..2);
    let branch = (named(), several(), several()).prop_map(|(compared, then, otherwise)| {
        let compared = compared.into_iter().map(|key| (key, Condition::Present)).collect();
        Command::Branch(Branch { compared, then, otherwise })
    });
    let txn = (named(), several()).prop_map(|(watched, commands)| {
        let watched = watched.into_iter().map(|key| (key, Condition::Absent)).collect();
        Command::Txn(Txn::new(watched, commands))
    });
    prop_oneof![4 => simple, 1 => branch, 1 => txn, 1 => Just(Command::Flush(Flush::all_slots(None)))]
}

fn simple_commands() -> impl Strategy<Value = Command> {
    (keys(), keys(), 0..9).prop_map(|(key, to, kind)| simple_command(key, to, kind))
}

fn simple_command(key: Key, to: Key, kind: i32) -> Command {
    let (condition, expiry) = (Condition::None, Expiry::Never);
    let (value, content) = (Bytes::from_static(b"1"), Content::Octets);
    match kind {
        0 => Command::Get(Get::full(key)),
        1 => Command::Set(Set { key, value, content, expiry, condition }),
        2 => Command::Delete(Delete { key, condition }),
        3 => Command::Persist(Persist { key, condition }),
        4 => Command::Touch(Touch { key, ttl_ms: 1, condition }),
        5 => Command::Copy(Copy { from: key, to, replace: true }),
        6 => Command::Rename(Rename { from: key, to, if_absent: false }),
        7 => Command::SetBit(SetBit { key, offset: 0, bit: true, len_max: 8 }),
        _ => Command::Persist(Persist { key: to, condition }),
    }
}

/// Reference model: lists every permission that a command requires.
fn needed(command: &Command) -> Vec<(Verb, Key)> {
    let pairs = |verbs: &[Verb], key: &Key| verbs.iter().map(|verb| (*verb, key.clone())).collect::<Vec<_>>();
    const BOTH: &[Verb] = &[Verb::Read, Verb::Write];
    match command {
        Command::Get(c) => pairs(&[Verb::Read], &c.key),
        Command::SetBit(c) => pairs(BOTH, &c.key),
        Command::Incr(c) => pairs(BOTH, &c.key),
        Command::Copy(c) => [pairs(&[Verb::Read], &c.from), pairs(&[Verb::Write], &c.to)].concat(),
        Command::Rename(c) => [pairs(BOTH, &c.from), pairs(&[Verb::Write], &c.to)].concat(),
        Command::Txn(c) => c.commands.iter().flat_map(needed).collect(),
        Command::Branch(c) => {
            let compared = c.compared.iter().map(|(key, _)| (Verb::Read, key.clone()));
            compared.chain(c.then.iter().chain(&c.otherwise).flat_map(needed)).collect()
        }
        one => one.keys().map(|key| (Verb::Write, key.clone())).collect(),
    }
}

/// Whether the text of a rule allows a verb on a key.
fn rule_allows(rule: &str, verb: Verb, key: &Key) -> bool {
    let Some((verbs, on)) = rule.split_once(" on ") else { return false };
    let (namespace, prefix) = on.split_once(" prefix ").unwrap_or((on, ""));
    let named = namespace == "*" || number(namespace) == Some(key.namespace());
    verbs.split(',').any(|known| known == verb.name())
        && named
        && key.user_key().starts_with(prefix.as_bytes())
}

proptest! {
    #[test]
    fn command_is_allowed_iff_all_its_permissions_are_granted(
        rules in prop::collection::vec(rules(), 1..4),
        command in commands(),
    ) {
        let allowed = needed(&command).iter().all(|(verb, key)| rules.iter().any(|rule| rule_allows(rule, *verb, key)));
        let watched = |key: &Key| [Verb::Read, Verb::Write].iter().any(|v| rules.iter().any(|r| rule_allows(r, *v, key)));
        let expected = match &command {
            Command::Flush(_) => rules.iter().any(|rule| rule == "admin"),
            Command::Txn(txn) => allowed && txn.watched.iter().all(|(key, _)| watched(key)),
            _ => allowed,
        };
        prop_assert_eq!(Caller::Granted(grant(&rules).into()).check_command(&command).is_ok(), expected);
    }

    #[test]
    fn allowed_command_touches_only_permitted_keys(
        rules in prop::collection::vec(rules(), 1..4),
        command in commands(),
    ) {
        let grant = grant(&rules);
        let reach = |key: &Key| grant.allows_key(Verb::Read, key) || grant.allows_key(Verb::Write, key);
        let allowed = Caller::Granted(grant.clone().into()).check_command(&command).is_ok();
        prop_assert!(!allowed || command.keys().all(reach));
    }

    #[test]
    fn adding_a_rule_never_revokes_access(
        rules in prop::collection::vec(rules(), 1..4),
        more in rules(),
        command in commands(),
    ) {
        let before = Caller::Granted(grant(&rules).into()).check_command(&command).is_ok();
        let after = Caller::Granted(grant(&[rules, vec![more]].concat()).into()).check_command(&command).is_ok();
        prop_assert!(!before || after);
    }

    #[test]
    fn readable_prefix_implies_readable_keys(
        rules in prop::collection::vec(rules(), 1..4),
        key in keys(),
        len in 0usize..4,
    ) {
        let grant = grant(&rules);
        let prefix = &key.user_key()[..len.min(key.user_key().len())];
        prop_assert!(!grant.allows(Verb::Read, key.namespace(), prefix) || grant.allows_key(Verb::Read, &key));
    }
}

#[test]
fn incr_requires_read_permission_but_append_does_not() {
    let key = Key::new(0, b"a").unwrap();
    let (condition, content, suffix) = (Condition::None, Content::Octets, Bytes::new());
    let incr = Command::Incr(Incr { key: key.clone(), by: 1, init: Some(0), condition });
    let append = Command::Append(Append { key, suffix, content, len_max: 8, condition });
    let writer = Caller::Granted(grant(&["write on *".into()]).into());
    assert!(writer.check_command(&incr).is_err() && writer.check_command(&append).is_ok());
    let both = Caller::Granted(grant(&["write on *".into(), "read on *".into()]).into());
    assert!(both.check_command(&incr).is_ok());
}

const FROM: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn at(ms: u64) -> Now {
    Now { wall_ms: ms, boot_ms: ms }
}

fn registry(tokens: &[Token]) -> TokenRegistry {
    let mut registry = TokenRegistry::default();
    tokens.iter().for_each(|token| registry.add(token.clone()).unwrap());
    registry
}

fn root() -> Secret {
    Secret::new("x".repeat(32))
}

fn authenticate(authenticator: &Authenticator, secret: &Secret, ms: u64) -> Result<String, Denied> {
    authenticator.authenticate(secret.expose().as_bytes(), FROM, at(ms)).map(|grant| grant.id.clone())
}

#[test]
fn tokens_are_valid_only_while_registry_is_confirmed() {
    let (authenticator, (token, secret)) =
        (Authenticator::new(Some(&root())), token(1, &["admin".into()], None));
    authenticator.update(5, &registry(std::slice::from_ref(&token)));
    assert_eq!(
        authenticate(&authenticator, &secret, 10),
        Err(Denied::Unconfirmed),
        "the registry on disk may be stale"
    );
    assert_eq!(
        authenticate(&authenticator, &root(), 10),
        Ok("root".into()),
        "the root token needs no cluster"
    );
    authenticator.confirm(10);
    let authenticated = authenticator.authenticate(secret.expose().as_bytes(), FROM, at(10)).unwrap();
    let last = 10 + TOKENS_UNCONFIRMED_MAX.as_millis() as u64 - 1;
    assert_eq!(
        (authenticate(&authenticator, &secret, last), authenticator.recheck(&authenticated, at(last))),
        (Ok(token.id), Ok(()))
    );
    assert_eq!(authenticate(&authenticator, &secret, last + 1), Err(Denied::Unconfirmed));
    assert_eq!(authenticator.recheck(&authenticated, at(last + 1)), Err(Denied::Unconfirmed));
    authenticator.confirm(last);
    assert_eq!(authenticator.recheck(&authenticated, at(last + 1)), Ok(()));
}

/// The alert for a lost quorum needs the metrics of a node that has lost its quorum.
#[test]
fn metrics_are_readable_with_a_stale_registry() {
    let (authenticator, (token, secret)) =
        (Authenticator::new(Some(&root())), token(1, &["metrics".into()], None));
    let authenticate = |secret: &Secret, ms| {
        authenticator
            .authenticate_for_metrics(secret.expose().as_bytes(), FROM, at(ms))
            .map(|grant| grant.id.clone())
    };
    authenticator.update(5, &registry(std::slice::from_ref(&token)));
    assert_eq!(authenticate(&secret, 10), Err(Denied::Unconfirmed), "the registry on disk may be stale");
    authenticator.confirm(10);
    let late = 10 + 2 * TOKENS_UNCONFIRMED_MAX.as_millis() as u64;
    assert_eq!(authenticate(&secret, late), Ok(token.id));
    assert_eq!(authenticate(&root(), late), Ok("root".into()));
    authenticator.update(6, &registry(&[]));
    assert_eq!(authenticate(&secret, late), Err(Denied::Invalid), "a known deletion takes effect");
}

#[test]
fn older_registry_does_not_restore_deleted_token() {
    let (authenticator, (token, secret)) =
        (Authenticator::new(Some(&root())), token(1, &["admin".into()], None));
    authenticator.confirm(0);
    authenticator.update(5, &registry(std::slice::from_ref(&token)));
    let authenticated = authenticator.authenticate(secret.expose().as_bytes(), FROM, at(1)).unwrap();
    authenticator.update(6, &registry(&[]));
    authenticator.update(5, &registry(&[token]));
    assert_eq!(authenticate(&authenticator, &secret, 1), Err(Denied::Invalid));
    assert_eq!(
        authenticator.recheck(&authenticated, at(1)),
        Err(Denied::Invalid),
        "open connections are rejected too"
    );
}

#[test]
fn token_needs_matching_id_and_secret_and_expires() {
    let (authenticator, (one, secret)) =
        (Authenticator::new(Some(&root())), token(1, &["admin".into()], Some(1_000)));
    let (two, _) = token(2, &["admin".into()], None);
    authenticator.confirm(0);
    authenticator.update(5, &registry(&[one.clone(), two]));
    let swapped = Secret::new(secret.expose().replacen("0001_", "0002_", 1));
    assert_eq!(authenticate(&authenticator, &swapped, 1), Err(Denied::Invalid), "another token's secret");
    let authenticated = authenticator.authenticate(secret.expose().as_bytes(), FROM, at(999)).unwrap();
    assert_eq!(authenticator.recheck(&authenticated, at(999)), Ok(()));
    assert_eq!(authenticator.recheck(&authenticated, at(1_000)), Err(Denied::Expired));
    assert_eq!(authenticate(&authenticator, &secret, 1_000), Err(Denied::Expired));
    for bad in ["", "root", &"x".repeat(31), &"x".repeat(33), &"x".repeat(100_000)] {
        assert_eq!(authenticate(&authenticator, &Secret::new(bad), 1), Err(Denied::Invalid));
    }
}

#[test]
fn failure_limit_exempts_valid_tokens() {
    let authenticator = Authenticator::new(Some(&root()));
    for _ in 0..AUTH_FAILURES_MAX {
        assert_eq!(authenticate(&authenticator, &Secret::new("guess"), 0), Err(Denied::Invalid));
    }
    assert!(matches!(
        authenticate(&authenticator, &Secret::new("guess"), 0),
        Err(Denied::Limited { retry_after_ms: 1_000 })
    ));
    assert_eq!(authenticate(&authenticator, &root(), 0), Ok("root".into()));
}

#[test]
fn rate_limit_throttles_only_its_token() {
    let authenticator = Authenticator::new(Some(&root()));
    let (slow, _) = token(2, &[], None);
    let mut registry = TokenRegistry::default();
    registry.add(Token { operations_per_second: Some(10), ..slow.clone() }).unwrap();
    authenticator.update(1, &registry);
    let (slow, other) = (Grant::from_token(&slow), grant(&["read on *".into()]));
    authenticator.spend(&slow, 30, 0);
    authenticator.spend(&other, 30, 0);
    assert_eq!(authenticator.check_rate(&slow, 0), Err(Denied::Throttled { retry_after_ms: 2_000 }));
    assert_eq!(
        (authenticator.check_rate(&slow, 2_000_000_000), authenticator.check_rate(&other, 0)),
        (Ok(()), Ok(()))
    );
}

#[test]
fn cluster_and_key_permissions_are_separate() {
    let (admin, everything) = (grant(&["admin".into()]), grant(&["read,write on *".into()]));
    assert!(admin.allows_cluster(Verb::Admin) && !admin.allows_cluster(Verb::Metrics));
    assert!(!admin.allows_any_key() && !admin.allows(Verb::Read, 0, b"a"));
    assert!(!everything.allows_cluster(Verb::Admin) && everything.allows_any_key());
    assert!(!everything.allows_cluster(Verb::Read), "read is not a cluster permission");
}
