//! The `quorate` binary prints results and errors as JSON with `-o json`.

use std::process::{Command, Output};

use serde_json::Value;

fn quorate(arguments: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quorate")).args(arguments.split(' ')).output().unwrap()
}

#[test]
fn errors_are_one_json_object_on_stderr() {
    for (arguments, code, exit_code) in [
        ("get -o json", "usage", 2),
        ("-o json backup", "usage", 2),
        ("config validate -o json --http nonsense", "usage", 2),
        ("status -o json --endpoint 127.0.0.1:1 --timeout 1s", "unavailable", 5),
    ] {
        let output = quorate(arguments);
        let error: Value = serde_json::from_slice(&output.stderr).unwrap();
        assert_eq!((error["code"].as_str(), output.status.code()), (Some(code), Some(exit_code)), "{error}");
        assert!(error["message"].is_string() && output.stdout.is_empty(), "{arguments}");
    }
}

#[test]
fn local_commands_print_json() {
    for arguments in ["version -o json", "config dump -o json", "plan --keys 1000 --value-bytes 1KiB -o json"]
    {
        let result: Value = serde_json::from_slice(&quorate(arguments).stdout).unwrap();
        assert!(result.is_object(), "{arguments}");
    }
}
