//! Tests of configuration precedence and the file format.

use std::io::Write;

use super::*;
use crate::settings::LogFormat;

fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file
}

/// A source with these values.
fn source(pairs: &[(&'static str, &'static str)]) -> impl Fn(&str) -> Option<String> {
    let pairs = pairs.to_vec();
    move |name| pairs.iter().find(|(n, _)| *n == name).map(|(_, v)| (*v).to_owned())
}

#[test]
fn no_sources_yield_defaults() {
    assert_eq!(load(None, source(&[]), source(&[])).unwrap(), Settings::default());
}

#[test]
fn flag_over_env_over_file_over_default() {
    let file = file("id = 1\nzone = \"file\"\nheartbeat = \"10ms\"\nelection-min = \"1s\"\n");
    let env = source(&[("QUORATE_ID", "2"), ("QUORATE_ZONE", "env"), ("QUORATE_HEARTBEAT", "")]);
    let flag = source(&[("id", "3")]);
    let node = load(Some(file.path()), env, flag).unwrap().node;
    assert_eq!((node.id, node.zone.as_str()), (3, "env"));

    // The empty variable counts as unset, so the heartbeat comes from the file. `election_max` is the
    // default.
    assert_eq!((node.heartbeat, node.election_min, node.election_max), (10, 1_000, 500));
}

#[test]
fn secrets_are_hidden_in_the_sources_and_in_syntax_errors() {
    let flag = source(&[("requirepass", "hunter2"), ("acl-users", "user a on >hunter2")]);
    let (settings, all) = load_with_origins(&[], None, source(&[]), flag).unwrap();
    assert_eq!(settings.node.requirepass.as_ref().unwrap().expose(), "hunter2");
    assert!(!format!("{all:?} {settings:?}").contains("hunter2"));
    let error = load(Some(file("id = 1\nrequirepass = hunter2\n").path()), source(&[]), source(&[]));
    let message = error.unwrap_err().to_string();
    assert!(message.contains(":2: ") && !message.contains("hunter2"), "{message}");
}

#[test]
fn file_accepts_units_numbers_and_lists() {
    let file = file(
        "memory-max = \"2GiB\"\nlog-segment = 1048576\nsnapshot-interval = \"10m\"\n\
         seeds = [\"a:1\", \"b:2\"]\nlog-format = \"json\"\n",
    );
    let settings = load(Some(file.path()), source(&[]), source(&[])).unwrap();
    assert_eq!((settings.node.memory_max, settings.node.log_segment), (2 << 30, 1 << 20));
    assert_eq!((settings.node.snapshot_interval, settings.log_format), (600, LogFormat::Json));
    assert_eq!(settings.node.seeds, ["a:1", "b:2"]);
}

#[test]
fn errors_name_their_source() {
    let message = |text: &str, env, flag| {
        let file = file(text);
        load(Some(file.path()), source(env), source(flag)).unwrap_err().to_string()
    };
    assert!(message("grups = 3", &[], &[]).ends_with("unknown key `grups`; did you mean `groups`?"));
    assert!(message("colour = 3", &[], &[]).contains("unknown key `colour`; valid keys: id, "));
    assert!(message("maxmemory = 1\nmemory-max = 2", &[], &[]).contains("memory-max is set twice"));
    assert!(message("", &[], &[("log", "wran")]).ends_with("did you mean warn?"));
    assert!(message("groups = -1", &[], &[]).starts_with("groups in "));
    assert!(
        message("groups = 1.5", &[], &[])
            .ends_with("expected a string, an integer, a boolean or an array, found a float")
    );
    assert!(message("groups =", &[], &[]).contains("is not TOML"));
    assert!(message("", &[("QUORATE_HTTP", "here")], &[]).starts_with("QUORATE_HTTP: `here`"));
    assert!(message("", &[], &[("log-segment", "big")]).starts_with("--log-segment: invalid size \"big\""));
    let missing = load(Some(Path::new("/nowhere/q.toml")), source(&[]), source(&[])).unwrap_err();
    assert!(missing.to_string().starts_with("cannot read the configuration file /nowhere/q.toml"));
}

#[test]
fn file_accepts_booleans_ports_and_redis_spellings() {
    let file = file("auth = true\nrebalance = false\nresp = 6379\nmaxmemory = \"2gb\"\n");
    let node = load(Some(file.path()), source(&[]), source(&[("log-keys", "true")])).unwrap().node;
    assert_eq!((node.auth, node.rebalance, node.log_keys), (true, false, true));
    assert_eq!((node.resp.map(|address| address.port()), node.memory_max), (Some(6379), 2 << 30));
}

#[test]
fn only_variables_that_resemble_a_setting_get_a_warning() {
    for (name, meant) in [
        ("MEMROY_MAX", "MEMORY_MAX"),
        ("MAXMEMORY", "MEMORY_MAX"),
        ("DATADIR", "DATA_DIR"),
        ("SEED", "SEEDS"),
        ("NODE_ID", "ID"),
    ] {
        let warning = variable_warning(&format!("QUORATE_{name}")).unwrap();
        assert!(warning.ends_with(&format!("did you mean QUORATE_{meant}?")), "{warning}");
    }

    // Kubernetes injects such variables for services called `quorate` and `quorate-peers`.
    let injected = ["SERVICE_HOST", "PORT", "PORT_7070_TCP_ADDR", "PEERS_SERVICE_PORT_PEER", "PEERS_PORT"];
    let others = ["CONFIG", "ENDPOINT", "TOKEN", "TOKEN_FILE", "BIN", "NODES", "MUTANT", "COMMIT"];
    let names = injected.iter().chain(&others).map(|suffix| format!("QUORATE_{suffix}"));
    for name in names.chain(SETTINGS.iter().map(Setting::env)) {
        assert_eq!(variable_warning(&name), None);
        assert_eq!(client_variable_warning(&name), None);
    }
}

#[test]
fn misspelt_client_variable_gets_a_warning() {
    let warning = client_variable_warning("QUORATE_ENDPONT").unwrap();
    assert!(warning.ends_with("did you mean QUORATE_ENDPOINT?"), "{warning}");
}
