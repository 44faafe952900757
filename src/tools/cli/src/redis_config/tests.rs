//! Tests of the translation of Redis's configuration.

use std::collections::BTreeSet;

use quorate_config::Config;
use quorate_config::namespace::EvictionPolicy;
use quorate_config::saves::ShutdownSave;
use quorate_config::validation::problems;

use super::directives::{DIRECTIVES, Mapping, Outcome, Row, outcome_of};
use super::*;

/// Translates a file and flags. `|` separates the flags and their values.
fn translate(file: &str, flags: &str) -> anyhow::Result<Translation> {
    let mut reader = DirectiveReader::default();
    reader.read_text(file.as_bytes(), "redis.conf")?;
    reader.read_command_line(&flags.split_terminator('|').map(str::to_owned).collect::<Vec<_>>())?;
    translation::translate(&reader.directives)
}

fn config(file: &str, flags: &str) -> Config {
    let translation = translate(file, flags).unwrap();
    load_with_origins(&translation.settings, None, |_| None, |_| None).unwrap().0.node
}

fn error(file: &str, flags: &str) -> String {
    translate(file, flags).err().expect("the start is stopped").to_string()
}

fn resp(file: &str) -> Option<String> {
    let settings = translate(file, "").unwrap().settings;
    settings.into_iter().find(|raw| raw.name == "resp")?.text.filter(|text| text != "none")
}

#[test]
fn every_directive_has_one_row_and_maps_to_an_existing_setting() {
    let mut seen = BTreeSet::new();
    for name in DIRECTIVES.iter().flat_map(Row::names) {
        assert!(seen.insert(name), "{name} has two rows");
        if let Some(Outcome::Mapped(Mapping::Value(setting, _))) = outcome_of(name) {
            assert!(SETTINGS.iter().any(|known| known.name == setting), "{name}");
        }
    }
}

#[test]
fn lone_carriage_return_hides_no_directive() {
    for first in ["# The cache", "daemonize no", "port 6379"] {
        let error = error(&format!("{first}\rrequirepass secret\r"), "");
        assert!(error.starts_with("redis.conf:1: a carriage return"), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
    assert_eq!(resp("# The cache\r\nport 7000\r\n"), resp("port 7000"));
}

#[test]
fn directives_that_restrict_access_are_never_unnecessary() {
    let restricting = "requirepass user aclfile acl-pubsub-default rename-command protected-mode bind port unixsocketperm \
        unixsocketgroup tls-port tls-auth-clients tls-auth-clients-user tls-ca-cert-file tls-ca-cert-dir tls-protocols \
        tls-ciphers tls-ciphersuites enable-debug-command maxclients include";
    for name in restricting.split_whitespace() {
        assert!(matches!(outcome_of(name), Some(Outcome::Mapped(_) | Outcome::Refused { .. })), "{name}");
    }
}

#[test]
fn defaults_are_those_of_redis_and_open_only_its_port() {
    let config = Config { id: 1, ..config("", "") };
    assert_eq!(problems(&config), [""; 0]);
    assert_eq!(
        config.unencrypted_listeners(),
        ["0.0.0.0:6379", "[::]:6379"].map(|address| ("--resp", address.parse().unwrap()))
    );
    assert_eq!((config.maxmemory_policy, config.protected_mode.name()), (EvictionPolicy::None, "yes"));
    assert_eq!(problems(&Config { peer: "0.0.0.0:7170".parse().unwrap(), ..config.clone() }).len(), 1);
    assert!(problems(&Config { seeds: vec!["a:1".into()], ..config })[0].contains("QUORATE_PEER"));
}

#[test]
fn flags_override_the_file_and_follow_the_rules_of_redis() {
    let file =
        "# it's a comment\r\n  MaxMemory 1gb\nrequirepass \" a\\x41\"\ntimeout 5\ndir /d\nunixsocket r.sock";
    assert_eq!(config(file, "").requirepass.unwrap().expose(), " aA");
    let config = config(file, "--save|--maxmemory 100m|--requirepass|--x y|--slowlog-log-slower-than|-1");
    assert_eq!((config.memory_max, config.timeout, config.slow_log), (100_000_000, 5, 0));
    assert_eq!(config.requirepass.unwrap().expose(), "--x y");
    assert_eq!(config.unixsocket.unwrap(), Path::new("/d/r.sock"));
}

#[test]
fn quorate_settings_override_directives() {
    let settings = translate("port 1\ntimeout 5", "").unwrap().settings;
    let env = |name: &str| (name == "QUORATE_RESP").then(|| "2".to_owned());
    let node = load_with_origins(&settings, None, env, |_| None).unwrap().0.node;
    assert_eq!((node.resp.unwrap().port(), node.resp_others.len(), node.timeout), (2, 0, 5));
}

#[test]
fn bind_has_the_addresses_of_redis() {
    assert_eq!(resp("bind 127.0.0.1 -::1\nport 1").unwrap(), "127.0.0.1:1,-[::1]:1");
    assert_eq!(resp("bind ::1 127.0.0.1").unwrap(), "127.0.0.1:6379,[::1]:6379");
    assert_eq!(resp("bind 127.0.0.1 * -::*").unwrap(), "0.0.0.0:6379,-[::]:6379");
    assert_eq!(resp("bind 127.0.0.1 10.0.0.1").unwrap(), "10.0.0.1:6379,127.0.0.1:6379");
    assert_eq!(resp("port 0\nunixsocket s"), None);
    assert_eq!(resp("bind \"\"\nunixsocket s"), None);
}

#[test]
fn tls_port_is_never_unencrypted_and_requires_client_certificates_by_default() {
    assert!(error("tls-port 1", "").contains("port 0"));
    assert!(error("tls-port 1\nport 0", "").contains("tls-cert-file"));
    let files = "tls-cert-file c\ntls-key-file k\ntls-ca-cert-file a";
    assert_eq!(config(files, "").client_tls(), None);
    assert_eq!(config(files, "--port|0|--tls-port|1").client_tls().unwrap().ca.unwrap(), Path::new("a"));
}

#[test]
fn users_become_the_lines_of_an_acl_file() {
    let users = config("user a on >p \"(+get ~k)\"", "--user|b|off").acl_users.unwrap();
    assert_eq!(users.expose(), "user a on >p (+get ~k)\nuser b off\n");
    assert!(error("user a on \">p +@all\"", "").contains("#HASH"));
}

#[test]
fn appendonly_decides_which_file_is_imported_first() {
    assert_eq!(config("dbfilename d.rdb", "").import_files, [Path::new("d.rdb")]);
    assert_eq!(
        config("appendonly yes\nappenddirname a", "").import_files[0],
        Path::new("a/appendonly.aof.manifest")
    );
}

#[test]
fn errors_name_every_directive_and_its_alternative_but_no_password() {
    let message =
        error("replicaof a 1\nrename-command CONFIG hunter2\nrequirpass hunter2", "--requirepass=hunter2");
    for part in ["replicaof (redis.conf:1)", "QUORATE_SEEDS", "ACL rule", "mean requirepass?", "with a space"]
    {
        assert!(message.contains(part) && !message.contains("hunter2"), "{message}");
    }
    assert!(error("", "--requirepass").contains("expected one value"));
    assert!(error("", "--logfile|--requirepass|hunter2").contains("value is missing"));
    assert!(error("", "--seeds|a:1").contains("QUORATE_SEEDS"));
    assert!(translate("replicaof NO ONE\ncluster-enabled no", "").is_ok());
}

#[test]
fn save_points_accumulate_until_an_empty_directive() {
    for (file, flags, expected) in [
        ("", "", "3600 1 300 100 60 10000"),
        ("save 900 1\nsave 300 10", "--save|60 1", "900 1 300 10 60 1"),
        ("save 900 1\nsave \"\"\nsave 5 0", "", "5 0"),
        ("save 900 1", "--save||--timeout|0", ""),
        ("", "--save", ""),
    ] {
        assert_eq!(config(file, flags).save.to_string(), expected, "{file} {flags}");
    }
    assert!(error("save 900\nsave 1", "").contains("pairs of seconds"));

    let signals = config("shutdown-on-sigint NOSAVE now\nshutdown-on-sigterm force", "");
    assert_eq!(
        (signals.shutdown_on_sigint, signals.shutdown_on_sigterm),
        (ShutdownSave::NoSave, ShutdownSave::Default)
    );
    assert!(error("shutdown-on-sigterm save nosave", "").contains("one of save and nosave"));
}

#[test]
fn directive_whose_effect_is_missing_warns_or_stops_the_start_unless_it_is_replaced() {
    let warnings = |file, flags| translate(file, flags).unwrap().warnings;
    let [pidfile] = &warnings("pidfile a\npidfile b", "")[..] else { panic!("expected one warning") };
    assert!(pidfile.contains("no such file is written"), "{pidfile}");
    assert_eq!(warnings("pidfile a\nlogfile b\nmin-replicas-to-write 1", "").len(), 3);
    assert_eq!(warnings("pidfile a\ndaemonize yes\nlogfile \"\"", "--pidfile||--daemonize|no"), [""; 0]);
    assert!(error("daemonize yes", "").contains("--daemonize no"));
}

#[test]
fn includes_take_effect_in_place_and_must_end() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [("1.conf", "port 1\ntimeout 1"), ("2.conf", "port 2"), ("loop", "include loop")] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let start = format!("dir {}\n", dir.path().display());
    let config = config(&format!("{start}port 3\ninclude *.conf\ntimeout 4"), "");
    assert_eq!((config.resp.unwrap().port(), config.timeout), (2, 4));
    assert!(error(&format!("{start}include loop"), "").contains("include itself"));
    assert!(error(&format!("{start}include missing"), "").contains("cannot read"));
}

#[test]
fn printed_file_is_equivalent() {
    let conf =
        "requirepass 'a \"b'\nuser a on >p\nuser b off\nmaxmemory 1gb\nhz 10\nnotify-keyspace-events Ex";
    let text = as_file(&translate(conf, "").unwrap());
    assert!(text.contains("#   hz\n"), "{text}");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    let loaded = load_with_origins(&[], Some(file.path()), |_| None, |_| None).unwrap().0;
    assert_eq!(loaded.node, config(conf, ""));
}
