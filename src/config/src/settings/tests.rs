//! Tests of the setting definitions and their parsers.

use super::parsers::{drain_timeout, http_url};
use super::*;
use crate::Config;

#[test]
fn every_config_field_is_a_setting() {
    let json = serde_json::to_value(Config::default()).unwrap();
    let mut fields: Vec<&str> = json.as_object().unwrap().keys().map(String::as_str).collect();

    // These settings are fields of `Settings` itself, and not of its `Config`.
    fields.extend(["log", "log-format", "threads", "shutdown-delay", "drain-timeout", "otlp-endpoint"]);
    // Secrets are never serialized.
    fields.extend(["requirepass", "acl-users"]);
    fields.sort_unstable();
    let mut names: Vec<&str> = SETTINGS.iter().map(|s| s.name).collect();
    names.sort_unstable();
    assert_eq!(names, fields);
}

#[test]
fn documented_defaults_match_actual_defaults() {
    for setting in SETTINGS {
        let mut settings = Settings::default();
        if let Some(text) = setting.default {
            setting.apply(&mut settings, text).unwrap();
        }
        assert_eq!(settings, Settings::default(), "{}", setting.name);
    }
}

#[test]
fn lists_and_addresses() {
    assert_eq!(list("a:1, b:2,").unwrap(), ["a:1", "b:2"]);
    for good in ["a_b-1.example.:1", "10.0.0.1:1", "[::1]:1", "::1:1", "[fe80::1%eth0]:1"] {
        assert_eq!(host_port(good).as_deref(), Ok(good));
    }
    for bad in ["a", ":1", "a:", "a:0", "a:70000", "u@a:1", "a:1:2", "[a]:1", "fe80::1", "${HOST}:1"] {
        assert!(host_port(bad).is_err(), "{bad}");
    }
}

#[test]
fn allowed_hosts_reject_ports() {
    assert_eq!(parsers::host_names("Cache.Example, *.a_b-c,*,").unwrap(), ["cache.example", "*.a_b-c", "*"]);
    for bad in ["cache:7070", "http://cache", "*cache", "a*.b", "caché"] {
        assert!(parsers::host_names(bad).is_err(), "{bad}");
    }
}

#[test]
fn drain_timeout_and_otlp_url_are_validated() {
    assert_eq!((drain_timeout("2500ms"), drain_timeout("30s")), (Ok(2_500), Ok(30_000)));
    for bad in ["0", "30", "999ms", "61m", "soon"] {
        assert!(drain_timeout(bad).is_err(), "{bad}");
    }
    assert_eq!(http_url("http://a:4318/"), Ok("http://a:4318".to_owned()));
    for bad in ["a:4318", "https://a:4318", "http://a", "http://a:4318/v1/traces", ""] {
        assert!(http_url(bad).is_err(), "{bad}");
    }
}

#[test]
fn listen_address_defaults_to_loopback() {
    for text in ["6379", "localhost:6379", "127.0.0.1:6379"] {
        assert_eq!(listen_address(text).unwrap().to_string(), "127.0.0.1:6379");
    }
    for bad in ["", "70000", "localhost", "example.org:6379"] {
        assert!(listen_address(bad).is_err(), "{bad}");
    }
}

#[test]
fn every_duration_setting_needs_a_unit() {
    for setting in SETTINGS.iter().filter(|setting| setting.value == "TIME") {
        let error = setting.apply(&mut Settings::default(), "300").unwrap_err().to_string();
        assert!(error.ends_with("did you mean 300s or 300ms?"), "{}: {error}", setting.name);
    }
}
