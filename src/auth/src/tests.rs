//! Tests of rules against a reference model, and of the validity of users over time.

use std::net::{IpAddr, Ipv4Addr};

use proptest::prelude::*;
use quorate_commands::command_info;
use quorate_config::Secret;
use quorate_primitives::key::Key;
use quorate_primitives::time::{BootTime, GroupTime, UnixTime};
use quorate_state::command::{Branch, Command, Condition, Delete, Flush, Get, Incr};

use super::*;
use crate::limits::USERS_UNCONFIRMED_MAX;

const FROM: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const CONTEXT: RuleContext<'static> =
    RuleContext { has_all_channels: false, namespace: &|name| name.parse().ok() };
/// How long a node accepts its users after a quorum last confirmed that its registry of users is current.
const STALE_MS: u64 = USERS_UNCONFIRMED_MAX.as_millis() as u64;

/// Returns a user with these ACL rules. Its id is the length of its name, so "a" has id 1 and "bb" has id
/// 2. A token contains the id of its user.
fn user(name: &str, rules: &str) -> User {
    let mut user = User::new(name.as_bytes(), name.len() as u64, UnixTime::ZERO, CONTEXT).unwrap();
    user.apply(&rules.split(' ').collect::<Vec<_>>(), CONTEXT).unwrap();
    user
}

fn command_rules() -> impl Strategy<Value = Vec<String>> {
    let targets =
        vec!["@all", "@read", "@slow", "@admin", "get", "set", "client", "client|id", "client|kill"];
    let rule = (any::<bool>(), prop::sample::select(targets));
    prop::collection::vec(
        rule.prop_map(|(adds, target)| format!("{}{target}", if adds { '+' } else { '-' })),
        1..8,
    )
}

/// Selectors for short keys of two namespaces, so that they hit and miss.
fn selectors() -> impl Strategy<Value = Vec<(&'static str, String, &'static str)>> {
    let selector = (
        prop::sample::select(vec!["R", "W", "RW"]),
        "[ab]{0,2}",
        prop::sample::select(vec!["0", "1", "0,1"]),
    );
    prop::collection::vec(selector, 1..4)
}

proptest! {
    #[test]
    fn last_rule_for_a_command_decides(rules in command_rules()) {
        let built = user("a", &rules.join(" "));
        for name in ["get", "set", "keys", "client|id", "client|kill", "config|set"] {
            let command = command_info::by_name(name).unwrap();
            let applies = |target: &str| match target.strip_prefix('@') {
                Some(category) => category == "all" || command.categories.contains(&category),
                None => name == target || name.starts_with(&format!("{target}|")),
            };
            let expected = rules.iter().rfind(|rule| applies(&rule[1..])).is_some_and(|rule| rule.starts_with('+'));
            prop_assert_eq!(built.selectors()[0].allows_command(command, None), expected, "{}", name);
        }
    }

    #[test]
    fn command_is_allowed_iff_one_selector_gives_all_its_access(
        selectors in selectors(),
        (namespace, name, kind) in (0u16..2, "[ab]{1,3}", 0..3),
    ) {
        let rules = selectors.iter().map(|(access, prefix, db)| format!("(%{access}~{prefix}* +@all db={db})"));
        let caller = Caller::unchecked(user("a", &rules.collect::<Vec<_>>().join(" ")));
        let key = Key::new(namespace, name.as_bytes()).unwrap();
        let condition = Condition::None;
        let (needed, command) = match kind {
            0 => ("R", Command::Get(Get::full(key.clone()))),
            1 => ("W", Command::Delete(Delete { key: key.clone(), condition })),
            _ => ("RW", Command::Incr(Incr { key: key.clone(), by: 1, init: Some(0), ttl_ms: None, condition })),
        };
        let allows = |needed: &str| selectors.iter().any(|(access, prefix, db)| {
            access.contains(needed) && name.starts_with(prefix) && db.contains(&namespace.to_string())
        });
        prop_assert_eq!(caller.check_command(&command).is_ok(), allows(needed));
        let compared = vec![(key, Condition::Present)];
        let branch = Command::Branch(Branch { compared, then: Vec::new(), otherwise: vec![command] });
        prop_assert_eq!(caller.check_command(&branch).is_ok(), allows(needed) && allows("R"));
        prop_assert!(caller.check_command(&Command::Flush(Flush::all_slots(None))).is_err());
    }

    #[test]
    fn readable_prefix_implies_readable_keys(pattern in r"[ab*?\\]{0,4}", name in "[ab*]{0,4}", len in 0usize..5) {
        let reader = user("a", &format!("~{pattern}"));
        let key = Key::new(0, name.as_bytes()).unwrap();
        prop_assert!(!reader.may_read_all(0, &name.as_bytes()[..len.min(name.len())]) || reader.may_read(&key));
    }

    #[test]
    fn acl_file_and_json_keep_a_user(rules in command_rules()) {
        let original = user("a", &format!("on >x %R~a ~b &c db=1 metrics (~* +select|0) {}", rules.join(" ")));
        let mut parsed = Vec::new();
        acl_file::parse(original.describe(true).as_bytes(), &mut parsed, || 1, UnixTime::ZERO, CONTEXT).unwrap();
        for command in command_info::every() {
            let allows = |user: &User| user.selectors()[0].allows_command(command, None);
            prop_assert_eq!(allows(&parsed[0]), allows(&original));
        }
        prop_assert_eq!(&parsed[0].permissions()[1..], &original.permissions()[1..]);
        prop_assert_eq!(parsed[0].passwords(), original.passwords());
        let json = serde_json::to_string(&original).unwrap();
        prop_assert_eq!(serde_json::from_str::<User>(&json).unwrap(), original);
    }
}

#[test]
fn errors_do_not_show_passwords() {
    for rules in [&["<hunter2"][..], &["(>hunter2)"], &["(>hunter2", "+get"], &["(+get", ">hunter2)"]] {
        let error = user("a", "on").apply(rules, CONTEXT).unwrap_err().to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn no_rule_can_end_its_selector_in_an_acl_file() {
    assert!(user("a", "on").apply(&["(~a) db=1 +acl +select|0)"], CONTEXT).is_err());
}

#[test]
fn acl_file_neither_has_nor_removes_a_user_that_expires() {
    let mut temporary = user("a", "on >x");
    temporary.expires_ms = Some(UnixTime::from_ms(1));
    let mut registry = registry(&[temporary, user("bb", "on >x")]);
    assert_eq!(registry.for_file().map(User::name).collect::<Vec<_>>(), ["bb"]);
    registry.replace_all(&User::open_default(), Vec::new(), clocks(0, 0)).unwrap();
    assert_eq!(registry.stored().map(User::name).collect::<Vec<_>>(), ["a"]);
}

fn clocks(wall_ms: u64, meta_time: u64) -> ExpiryClocks {
    ExpiryClocks { wall_ms: UnixTime::from_ms(wall_ms), meta_time: Some(GroupTime::from_ms(meta_time)) }
}

/// Returns a token that expires at 100 ms on the wall clock, and at 5,000 ms of the meta group's time.
fn expiring_token(name: &str) -> User {
    let mut token = user(name, "on >x");
    token.expires_ms = Some(UnixTime::from_ms(100));
    token.expires_meta_time = Some(GroupTime::from_ms(5_000));
    token
}

#[test]
fn token_is_reclaimed_only_if_both_clocks_have_passed_its_expiry() {
    let mut registry = registry(&[expiring_token("a")]);
    let unknown = ExpiryClocks { wall_ms: UnixTime::MAX, meta_time: None };
    for now in [clocks(u64::MAX, 4_999), clocks(99, u64::MAX), unknown] {
        registry.reclaim_for("a", now);
        assert_eq!(registry.remove_first_expired(now), None, "{now:?}");
        assert!(registry.get("a").is_some(), "{now:?}");
    }

    registry.reclaim_for("a", clocks(100, 5_000));
    assert_eq!(registry.get("a"), None);
}

#[test]
fn user_of_an_acl_file_does_not_inherit_the_expiry_of_an_expired_token() {
    let mut registry = registry(&[expiring_token("a")]);
    registry.replace_all(&User::open_default(), vec![user("a", "on >x")], clocks(100, 5_000)).unwrap();
    assert_eq!(registry.get("a").unwrap().expires_ms, None);
}

#[test]
fn requirepass_closes_an_open_default_user_but_adds_no_second_password() {
    for (rules, expected) in [(None, "pw"), (Some("on nopass"), "pw"), (Some("on >own"), "own")] {
        let mut users: Vec<User> = rules.map(|rules| user(DEFAULT_USER, rules)).into_iter().collect();
        acl_file::require_password(&mut users, b"pw");
        assert_eq!(users[0].passwords(), [Digest::of(expected.as_bytes())]);
        assert!(!users[0].has_right(Right::Admin));
    }
}

#[test]
fn configuration_seeds_only_once() {
    let mut registry = UserRegistry::default();
    let seeds = [user("a", "on >x"), user("bb", "on >x")];
    registry.seed(&seeds);
    registry.put(&User::open_default(), user("a", "on >y")).unwrap();
    registry.remove(&User::open_default(), "bb").unwrap();
    registry.seed(&seeds);
    assert!(!registry.agrees_with(&seeds[0]) && registry.get("bb").is_none());
    let default = [user(DEFAULT_USER, "on >pw")];
    registry.seed(&default);
    assert!(registry.agrees_with(&default[0]), "a later password must not leave the cluster open");
}

#[test]
fn node_of_a_cluster_replaces_only_its_own_previous_value() {
    let [first, second, third] = ["on >1", "on >2", "on >3"].map(|rules| [user("a", rules)]);

    // `record` is what a node remembers of its previous configuration. The argument `false` means that the
    // node is not alone in its cluster.
    let record = |users: &[User; 1]| [("a".to_owned(), users[0].fingerprint())].into();
    let mut registry = registry(&first);
    registry.reconfigure(&record(&first), &second, false);
    assert!(registry.agrees_with(&second[0]), "the first node of a rolling restart applies the change");
    for outdated in [&first, &third] {
        registry.reconfigure(&record(&first), outdated, false);
        registry.remove_dropped(&record(&first), false);
        assert!(registry.agrees_with(&second[0]));
    }
    registry.remove_dropped(&record(&second), false);
    assert!(registry.get("a").is_none());
}

#[test]
fn new_password_replaces_a_lost_one_in_a_user_that_was_changed_meanwhile() {
    let lost = Credentials::of([&user("a", "on >old")]);
    for (stored, configured, expected) in [
        ("on >old >extra +get", "on >new +@all", "on >extra >new +get"),
        ("off >old", "on >new", "off >new"),
        ("on >other", "on >new", "on >other"),
        ("on nopass", "on >new", "on nopass"),
        ("on >old", "on nopass", "on >old"),
        ("on >old", "off >new", "on >old"),
    ] {
        let mut registry = registry(&[user("a", stored)]);
        registry.replace_lost(&lost, &[user("a", configured)]);
        assert!(registry.agrees_with(&user("a", expected)), "{stored}, {configured}");
    }
}

/// Returns the moment at which both the wall clock and the monotonic clock show `ms`.
fn at(ms: u64) -> Now {
    Now::at(UnixTime::from_ms(ms), BootTime::from_ms(ms))
}

fn registry(users: &[User]) -> UserRegistry {
    let mut registry = UserRegistry::default();
    registry.seed(users);
    registry
}

fn authenticator() -> Authenticator {
    Authenticator::new(AuthenticatorOptions { root: Some(Secret::new("root-token")), ..Default::default() })
}

fn sign_in(authenticator: &Authenticator, name: &str, password: &str, now: Now) -> Result<Caller, Denied> {
    authenticator.authenticate(Some(name.as_bytes()), password.as_bytes(), FROM, now)
}

#[test]
fn users_are_valid_only_while_the_registry_is_confirmed() {
    let authenticator = authenticator();
    let refusal = |name, password, now| sign_in(&authenticator, name, password, now).err();
    let for_metrics = |ms| Now { accepts_stale_users: true, ..at(ms) };
    authenticator.update(5, registry(&[user("a", "on >x"), user(DEFAULT_USER, "on >pw")]));
    for now in [at(10), for_metrics(10)] {
        assert_eq!(refusal("a", "x", now), Some(Denied::Unconfirmed), "the registry on disk may be stale");
    }
    assert_eq!(refusal("default", "root-token", at(10)), None, "the root token needs no cluster");
    authenticator.confirm(BootTime::from_ms(10));
    let last = 10 + STALE_MS - 1;
    for (name, password) in [("a", "x"), ("default", "pw")] {
        let caller = sign_in(&authenticator, name, password, at(last)).unwrap();
        assert_eq!(authenticator.recheck(&caller, || at(last)), Ok(()));
        assert_eq!(authenticator.recheck(&caller, || at(last + 1)), Err(Denied::Unconfirmed));
        assert_eq!(refusal(name, password, at(last + 1)), Some(Denied::Unconfirmed));
        assert_eq!(refusal(name, "guess", at(last + 1)), Some(Denied::Unconfirmed), "a guess learns nothing");
        assert_eq!(
            refusal(name, password, for_metrics(last + 1)),
            None,
            "the alert for a lost quorum needs this"
        );
    }
}

#[test]
fn older_registry_does_not_restore_a_deleted_user() {
    let authenticator = authenticator();
    let users = [user("a", "on >x")];
    authenticator.confirm(BootTime::ZERO);
    authenticator.update(5, registry(&users));
    let caller = sign_in(&authenticator, "a", "x", at(1)).unwrap();
    authenticator.update(6, registry(&[]));
    authenticator.update(5, registry(&users));
    assert_eq!(sign_in(&authenticator, "a", "x", at(1)).err(), Some(Denied::Invalid));
    assert_eq!(
        authenticator.refresh(&caller).err(),
        Some(Denied::Invalid),
        "open connections are rejected too"
    );
}

#[test]
fn client_that_got_in_before_the_first_confirmation_must_leave_if_there_is_a_password() {
    let closed = || registry(&[user(DEFAULT_USER, "on >pw")]);
    let starting = authenticator();
    let running = authenticator();
    running.confirm(BootTime::ZERO);

    // Both nodes accept an anonymous client. But only `running` has confirmed that no password was needed
    // then, whereas `starting` has merely assumed it.
    for (authenticator, may_stay) in [(starting, false), (running, true)] {
        let caller = authenticator.anonymous(at(2 * STALE_MS)).unwrap();
        authenticator.update(5, closed());
        assert_eq!(authenticator.refresh(&caller).is_ok(), may_stay);
        assert_eq!(authenticator.anonymous(at(0)).err(), Some(Denied::Missing));
    }
    let restarted =
        Authenticator::new(AuthenticatorOptions { expects_changed_default: true, ..Default::default() });
    assert_eq!(restarted.anonymous(at(0)).err(), Some(Denied::Unconfirmed));
    assert_eq!(sign_in(&restarted, "default", "any", at(0)).err(), Some(Denied::Unconfirmed));
}

#[test]
fn disabling_ends_earlier_logins_even_if_the_user_is_enabled_again() {
    let authenticator = authenticator();
    authenticator.confirm(BootTime::ZERO);
    authenticator.update(1, registry(&[user("a", "on >x")]));
    let earlier = sign_in(&authenticator, "a", "x", at(1)).unwrap();

    authenticator.update(2, registry(&[user("a", "off >x")]));
    let own = authenticator.refresh(&earlier.surviving_disabling()).unwrap().unwrap().subject_to_disabling();
    authenticator.update(3, registry(&[user("a", "on >x")]));
    assert_eq!(authenticator.refresh(&earlier).err(), Some(Denied::Invalid));
    assert!(authenticator.refresh(&own).is_ok());

    authenticator.update(4, registry(&[user("a", "off >x")]));
    assert_eq!(authenticator.refresh(&own).err(), Some(Denied::Invalid));
}

#[test]
fn credential_is_lost_until_it_returns_or_the_cluster_revokes_it() {
    // The configured user before and after, the stored user, and whether a credential is lost.
    for (before, after, stored, is_lost) in [
        ("on >x", None, "on >x +get", true),
        ("on >x", None, "off >x", true),
        ("on nopass", None, "on nopass", true),
        ("on >x >y", Some("on >y"), "on >x >y", true),
        ("on >x", Some("off >x"), "on >x", true),
        ("on >x", Some("off >x"), "off >x", false),
        ("on >x", Some("on >x +get"), "on >x", false),
        ("on >x", None, "on >y", false),
        ("off >x", None, "on >x", false),
    ] {
        let before = [user("a", before)];
        let mut credentials = ConfiguredCredentials::default();
        credentials.configure(&before);
        credentials.configure(after.map(|rules| user("a", rules)).as_slice());
        credentials.forget_revoked(&registry(&[user("a", stored)]));
        assert_eq!(!credentials.lost().is_empty(), is_lost, "{after:?} {stored}");

        credentials.configure(&before);
        assert!(credentials.lost().is_empty());
    }
}

#[test]
fn required_passwords_refuse_nopass() {
    let authenticator =
        Authenticator::new(AuthenticatorOptions { requires_passwords: true, ..Default::default() });
    authenticator.update(1, registry(&[user("a", "on nopass")]));
    authenticator.confirm(BootTime::ZERO);
    assert_eq!(authenticator.anonymous(at(0)).err(), Some(Denied::Missing));
    for name in ["a", "default"] {
        assert_eq!(sign_in(&authenticator, name, "any", at(0)).err(), Some(Denied::Invalid));
    }
}

#[test]
fn token_needs_matching_id_and_secret_and_expires() {
    let authenticator = authenticator();
    let token = new_token(1, &[7; 32]);
    let mut one = user("a", &format!("on >{}", token.expose()));
    one.expires_ms = Some(UnixTime::from_ms(1_000));
    authenticator.confirm(BootTime::ZERO);
    authenticator.update(5, registry(&[one, user("bb", "on >x")]));
    let sign_in = |token: &str, ms| authenticator.authenticate(None, token.as_bytes(), FROM, at(ms));
    assert_eq!(sign_in(new_token(2, &[7; 32]).expose(), 1).err(), Some(Denied::Invalid), "another user's id");
    let caller = sign_in(token.expose(), 999).unwrap();
    assert_eq!(caller.name(), "a");
    assert_eq!(authenticator.recheck(&caller, || at(1_000)), Err(Denied::Expired));
    assert_eq!(sign_in(token.expose(), 1_000).err(), Some(Denied::Expired));
}

#[test]
fn token_also_expires_by_the_cluster_time() {
    let authenticator = authenticator();
    let token = new_token(1, &[7; 32]);
    let mut one = user("a", &format!("on >{}", token.expose()));
    one.expires_ms = Some(UnixTime::from_ms(86_400_000));
    one.expires_meta_time = Some(GroupTime::from_ms(5_000));
    authenticator.confirm(BootTime::ZERO);
    authenticator.update(5, registry(&[one]));
    let caller = authenticator.authenticate(None, token.expose().as_bytes(), FROM, at(0)).unwrap();

    // The meta group's time is 4,000 ms ahead of the monotonic clock, so the token expires when that clock
    // shows 1,000 ms. The wall clock stays at 0.
    authenticator.set_meta_time(GroupTime::from_ms(4_100), BootTime::from_ms(100));
    assert_eq!(authenticator.recheck(&caller, || Now::at(UnixTime::ZERO, BootTime::from_ms(999))), Ok(()));
    assert_eq!(
        authenticator.recheck(&caller, || Now::at(UnixTime::ZERO, BootTime::from_ms(1_000))),
        Err(Denied::Expired)
    );
}

#[test]
fn open_cluster_ignores_unknown_tokens_until_it_has_had_users() {
    let authenticator = authenticator();
    let token = new_token(1, &[7; 32]);
    let sign_in = || authenticator.authenticate(None, token.expose().as_bytes(), FROM, at(0));
    authenticator.confirm(BootTime::ZERO);
    assert_eq!(sign_in().unwrap().name(), DEFAULT_USER);

    // The registry is empty, but its version shows that it has been changed.
    authenticator.update(2, registry(&[]));
    assert_eq!(sign_in().err(), Some(Denied::Invalid));
}

#[test]
fn rate_limit_throttles_only_its_user() {
    let authenticator = authenticator();
    let mut slow = user("a", "on");
    let other = user("bb", "on");
    slow.operations_per_second = Some(10);
    authenticator.update(1, registry(&[slow.clone(), other.clone()]));
    authenticator.spend(&slow, 30, || 0);
    authenticator.spend(&other, 30, || 0);

    // 30 operations take 3 s at this rate, of which one second is allowed as a burst. The clock is in ns.
    assert_eq!(authenticator.check_rate(&slow, || 0), Err(Denied::Throttled { retry_after_ms: 2_000 }));
    assert_eq!(authenticator.check_rate(&slow, || 2_000_000_000), Ok(()));
    assert_eq!(authenticator.check_rate(&other, || 0), Ok(()));
}
