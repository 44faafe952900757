//! No command prints the credentials of a URL.

use std::process::Command;

use crate::support::Cluster;

/// Runs `quorate`, and returns whether it succeeded and everything that it printed.
fn quorate(arguments: &str, environment: &[(&str, &str)]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let output = command.args(arguments.split(' ')).envs(environment.iter().copied()).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn urls_are_never_printed_with_their_credentials() {
    let cluster = Cluster::single().await;
    let endpoint = cluster.servers[0].http.to_string();
    for template in [
        "import redis://USER@localhost:1/0",
        "import redis://USER@localhost:1/x",
        "import redis://USER@localhost:x",
        "import rediss://USER@localhost:1",
        "import valkey://USER@localhost:1",
        "import USER@localhost:1",
        "import http://USER@localhost:1",
        "import dump.rdb redis://USER@localhost:1",
        "import dump.rdb --rate redis://USER@localhost:1",
        "redis://USER@localhost:1",
        "status --endpoint http://USER@localhost:1",
        "status --endpoint=USER@localhost:1",
        "status --timeout http://USER@localhost:1",
        "mirror --from http://USER@localhost:1 --to localhost:1",
        "mirror --from localhost:1 --to http://USER@localhost:1",
        "mirror --from localhost:1 --to kafka://USER@localhost:1/topic",
        "mirror --from localhost:1 --to redis://USER@localhost:1",
        "mirror --from localhost:1 --to rediss://USER@localhost:1/x",
        "backup list s3://USER@bucket/path",
        "backup list https://USER@localhost/path",
        "backup schedule s3://USER@bucket/path --every 1h --keep 1d",
        "namespace set default --loader http://USER@origin/{key}",
        "node add 9 --http http://USER@localhost:1 --peer USER@localhost:2",
        "config dump --otlp-endpoint http://USER@localhost:1",
        "config dump --seeds USER@localhost:1",
    ] {
        for user in [":s3cret", "ann:s3cret", "ann:s3cret/s3cret", "ann:s3cret,s3cret@s3cret"] {
            let arguments = template.replace("USER", user);
            let (is_success, printed) = quorate(&arguments, &[("QUORATE_ENDPOINT", &endpoint)]);
            assert!(!is_success && !printed.contains("s3cret"), "{arguments}: {printed}");
        }
    }
    for arguments in
        ["status", "status --help", "import redis://localhost:1?password=s3cret --endpoint localhost:1"]
    {
        let (_, printed) = quorate(arguments, &[("QUORATE_ENDPOINT", "http://ann:s3cret@localhost:1")]);
        assert!(!printed.contains("s3cret"), "{arguments}: {printed}");
    }
}

#[test]
fn a_redis_url_may_have_a_password_and_a_database() {
    let (_, printed) = quorate("import redis://:s3cret@127.0.0.1:1/0", &[]);
    assert!(printed.starts_with("error: The Redis cannot be reached: 127.0.0.1:1: "), "{printed}");
}
