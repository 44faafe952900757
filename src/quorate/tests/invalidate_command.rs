//! `quorate invalidate`.

use crate::support::Namespace;
use crate::support::machine::quorate;

/// Runs the command in the namespace, and returns its exit code and what it has printed.
fn invalidate(namespace: &Namespace, arguments: &[&str]) -> (i32, String) {
    let endpoint = namespace.client.addr.to_string();
    let mut command = quorate();
    command.args(["invalidate", "--endpoint", &endpoint, "-n", &namespace.name]).args(arguments);
    let output = command.output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_keys_with_a_tag_or_the_prefix_are_invalidated() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    for (key, tag) in [("a", "red"), ("b", "green"), ("c", "a,b"), ("d", "blue"), ("page:1", "blue")] {
        assert_eq!(redis.call(&format!("CACHE.SET {key} v TAGS 1 {tag}")).await, "+OK");
    }

    assert_eq!(invalidate(&namespace, &["--tag", "red", "green", "--tag", "unused"]), (0, "OK\n".to_owned()));
    assert_eq!(redis.call("MGET a b c d page:1").await, r#"[nil, nil, "v", "v", "v"]"#);

    let (code, printed) = invalidate(&namespace, &["--tag", "a,b", "--prefix", "page:", "-o", "json"]);
    assert_eq!((code, printed.trim()), (0, r#"{"invalidated":true}"#));
    assert_eq!(redis.call("MGET c d page:1").await, r#"[nil, "v", nil]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_whole_namespace_is_invalidated_only_with_confirmation() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    assert_eq!(redis.call("SET k v").await, "+OK");

    for (arguments, remedy) in [(&[][..], "--tag"), (&["--prefix", ""], "--yes"), (&["--tag", ""], "255")] {
        let (code, printed) = invalidate(&namespace, arguments);
        assert!(code != 0 && printed.contains(remedy), "{arguments:?}: {code} {printed}");
    }
    assert_eq!(redis.call("EXISTS k").await, ":1");

    assert_eq!(invalidate(&namespace, &["--prefix", "", "--yes"]).0, 0);
    assert_eq!(redis.call("EXISTS k").await, ":0");
}
