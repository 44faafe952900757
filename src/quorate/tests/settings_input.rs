//! Settings and their files, as editors, shells and container tools really write them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use quorate_client::tls_from_files;
use tempfile::TempDir;

use crate::support::{Certs, Process, Redis};

const TOKEN: &str = "0123456789abcdefghijklmnopqrstuvwxyz";

/// A temporary working directory for the binary.
struct Workdir(TempDir);

/// The exit code of a command, and its standard output followed by its standard error.
struct Finished {
    code: Option<i32>,
    text: String,
}

impl Workdir {
    fn new() -> Self {
        Self(quorate_test_dir::tempdir().unwrap())
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.path().join(name);
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path
    }

    /// Runs the binary with the words of `line` as its arguments, and with only these variables.
    fn run(&self, line: &str, variables: &[(&str, &str)]) -> Finished {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.current_dir(self.0.path()).env_clear().envs(variables.iter().copied());

        let output = command.args(line.split_whitespace()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        Finished { code: output.status.code(), text }
    }

    fn validate(&self, variables: &[(&str, &str)]) -> Finished {
        self.run("config validate", variables)
    }
}

impl Finished {
    #[track_caller]
    fn succeeded_with(&self, fragment: &str) {
        assert!(self.code == Some(0) && self.text.contains(fragment), "{fragment}: {}", self.text);
    }

    #[track_caller]
    fn refused_with(&self, fragment: &str) {
        assert!(self.code == Some(2) && self.text.contains(fragment), "{fragment}: {}", self.text);
    }
}

/// Returns `text` as Windows saves it: with CRLF and a byte order mark, in UTF-8 and in both kinds of UTF-16.
fn windows_encodings(text: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> { text.encode_utf16().flat_map(bytes).collect() };

    [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

fn pem(certs: &Certs, name: &str) -> String {
    fs::read_to_string(certs.file(name)).unwrap()
}

/// Writes a node's TLS files to `dir`, and returns the command that validates them.
fn with_tls_files(dir: &Workdir, certs: &Certs) -> &'static str {
    for name in ["node.pem", "node.key", "ca.pem"] {
        dir.write(name, pem(certs, name));
    }
    "config validate --tls-cert node.pem --tls-key node.key --tls-ca ca.pem"
}

#[test]
fn every_certificate_of_a_bundle_is_read() {
    let dir = Workdir::new();
    let [first, second] = [Certs::new(), Certs::new()].map(|certs| pem(&certs, "ca.pem"));
    let show = |bundle: &[u8]| {
        dir.write("ca.pem", bundle);
        dir.run("tls show ca.pem -o json", &[]).text
    };
    let clean = show(format!("{first}{second}").as_bytes());
    assert_eq!(clean.matches("subject").count(), 2, "{clean}");

    let mut bundles = vec![
        format!("{}{second}", first.trim_end()).into_bytes(),
        format!("{first}  {}", second.replace('\n', "\n  ")).into_bytes(),
        format!("{first}# {}\n{second}", first.replace('\n', "\n# ")).into_bytes(),
        [first.as_bytes(), b"Autorit\xe9\n".as_slice(), second.as_bytes()].concat(),
    ];
    for (one, other) in windows_encodings(first.trim_end()).iter().zip(&windows_encodings(&second)) {
        bundles.push([one.as_slice(), other.as_slice()].concat());
        bundles.push([one.as_slice(), second.as_bytes()].concat());
        bundles.push([first.as_bytes(), other.as_slice()].concat());
    }
    for bundle in bundles {
        assert_eq!(show(&bundle), clean, "{}", bundle.escape_ascii());
    }
}

#[test]
fn bundle_with_an_unreadable_certificate_is_refused_by_node_and_client() {
    let (dir, certs) = (Workdir::new(), Certs::new());
    let validate = with_tls_files(&dir, &certs);
    let ca = pem(&certs, "ca.pem");

    for (second, reason) in [
        (ca.replace("-----BEGIN CERTIFICATE-----\n", ""), "only 1 of its 2"),
        (ca.replace("-----END CERTIFICATE-----\n", ""), "only 1 of its 2"),
        (ca.replace("-----", "\u{2014}\u{2013}"), "only 1 of its 2"),
        (ca.replace('\n', " "), "only 1 of its 2"),
        (ca.replace(' ', "\u{a0}"), "only 1 of its 2"),
        (format!("#{ca}"), "only 1 of its 2"),
        (ca.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), "openssl x509"),
    ] {
        let bundle = dir.write("ca.pem", format!("{ca}{second}"));

        dir.run(validate, &[]).refused_with(reason);
        let error = tls_from_files(Some(&bundle), None).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }

    let der = quorate_transport::tls::pem::certificates(ca.as_bytes()).unwrap()[0].to_vec();
    dir.write("ca.pem", [ca.as_bytes(), der.as_slice()].concat());
    dir.run(validate, &[]).refused_with("one of its certificates is DER");
}

#[test]
fn certificate_and_key_are_read_in_every_encoding_and_an_encrypted_key_is_named() {
    let (dir, certs) = (Workdir::new(), Certs::new());
    let validate = with_tls_files(&dir, &certs);
    let [cert, key] = ["node.pem", "node.key"].map(|name| pem(&certs, name));

    for (cert, key) in windows_encodings(&cert).into_iter().zip(windows_encodings(&key)) {
        let (cert, key) = (dir.write("node.pem", cert), dir.write("node.key", key));

        dir.run(validate, &[]).succeeded_with("can start");
        tls_from_files(Some(&certs.file("ca.pem")), Some((&cert, &key))).unwrap();
    }

    dir.write("node.key", key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"));
    dir.run(validate, &[]).refused_with("the private key is encrypted");
}

#[test]
fn configuration_files_are_read_in_every_encoding() {
    let dir = Workdir::new();
    for file in windows_encodings("requirepass caf\u{e9}\nport 6380\n") {
        dir.write("redis.conf", file);
        dir.run("config from-redis redis.conf", &[]).succeeded_with("requirepass = \"caf\u{e9}\"");
    }
    for file in windows_encodings("zone = \"z\u{fc}rich\"\n") {
        dir.write("quorate.toml", file);
        dir.run("config dump -o raw --config quorate.toml", &[]).succeeded_with("zone = \"z\u{fc}rich\"");
    }

    // Invalid UTF-8 is allowed in a comment, and never replaced in a value.
    dir.write("redis.conf", b"\xef\xbb\xbf# caf\xe9\nrequirepass caf\xe9\n");
    dir.run("config from-redis redis.conf", &[]).refused_with("redis.conf:2: a value is not UTF-8");
}

#[tokio::test]
async fn acl_and_token_files_are_read_in_every_encoding() {
    let dir = Workdir::new();
    let users = |password: usize| windows_encodings(&format!("user app on >caf\u{e9}{password} +@all\n"));
    let tokens = windows_encodings(&format!("{TOKEN}\n"));
    let node = Process::start_with(&[
        format!("--acl-file={}", dir.write("users.acl", &users(9)[1]).display()),
        format!("--root-token-file={}", dir.write("root-token", &tokens[1]).display()),
    ]);
    node.ready().await;

    for (index, token) in tokens.iter().enumerate() {
        dir.write("token", token);
        let list = format!("token list --token-file token --timeout 30s --endpoint http://{}", node.http);
        dir.run(&list, &[]).succeeded_with("");

        dir.write("users.acl", &users(index)[index]);
        let mut redis = Redis::connect(node.resp).await;
        assert_eq!(redis.call("ACL LOAD").await, "+OK");
        assert_eq!(redis.call_args(&["AUTH", "app", &format!("caf\u{e9}{index}")]).await, "+OK");
    }
}

#[test]
fn validation_refuses_the_files_that_a_start_would_refuse() {
    let dir = Workdir::new();
    dir.write("users.acl", "user app on +nonsense\n");
    dir.write("root-token", "short\n");

    dir.validate(&[("QUORATE_ACL_FILE", "users.acl")]).refused_with("invalid ACL file users.acl: line 1");
    dir.validate(&[("QUORATE_ACL_FILE", "missing.acl")]).refused_with("cannot read the ACL file");
    dir.validate(&[("QUORATE_ACL_USERS", "app on")]).refused_with("invalid --acl-users");
    dir.validate(&[("QUORATE_ROOT_TOKEN_FILE", "root-token")]).refused_with("must contain one line");

    let joining = [("QUORATE_ID", "2"), ("QUORATE_SEEDS", "a:1"), ("QUORATE_ADVERTISE_PEER", "other:1")];
    dir.run(with_tls_files(&dir, &Certs::new()), &joining)
        .refused_with("advertises the peer address other:1");

    assert!(!dir.0.path().join("quorate-data").exists());
}

#[test]
fn characters_of_a_host_are_checked() {
    let dir = Workdir::new();
    let validate = |name: &str, value: &str| dir.validate(&[("QUORATE_ID", "1"), (name, value)]);

    validate("QUORATE_SEEDS", "a:7170 b:7170").refused_with("only commas separate addresses");
    validate("QUORATE_SEEDS", "a:7170;b:7170").refused_with("only commas separate addresses");
    validate("QUORATE_SEEDS", "http://a:7170").refused_with("remove the scheme");
    validate("QUORATE_ADVERTISE_PEER", "$(POD_NAME).peers:7170").refused_with("is not an address");
    validate("QUORATE_SEEDS", "a_1.example:7170, [fe80::1%eth0]:7170").succeeded_with("can start");
}

#[tokio::test]
async fn data_directory_that_was_written_for_a_shell_is_refused_unless_it_holds_a_node() {
    let dir = Workdir::new();
    for (path, cause) in [
        ("~/data", "only a shell expands"),
        ("./~bob/data", "only a shell expands"),
        ("\"/data\"", "includes its quotes"),
        ("$HOME/data", "not expanded"),
        ("/var/lib/${NAME}", "not expanded"),
    ] {
        dir.validate(&[("QUORATE_DATA_DIR", path)]).refused_with(cause);
    }
    dir.run("serve --data-dir ~/data --http none --peer none --resp none --resp-cluster none", &[])
        .refused_with("only a shell expands");
    assert_eq!(fs::read_dir(dir.0.path()).unwrap().count(), 0);

    let node = Process::start();
    node.ready().await;
    std::os::unix::fs::symlink(node.data_dir.path(), dir.0.path().join("~")).unwrap();
    dir.run("config validate --data-dir ~", &[]).succeeded_with("only a shell expands");
    dir.run("config validate --data-dir ~ --id 2", &[]).refused_with("belongs to node 1");
}

#[tokio::test]
async fn new_backup_directory_that_was_written_for_a_shell_is_refused() {
    let (dir, node) = (Workdir::new(), Process::start());
    node.ready().await;
    let create = format!("backup create ~/backups --timeout 30s --endpoint http://{}", node.http);
    dir.run(&create, &[]).refused_with("only a shell expands");

    fs::create_dir_all(dir.0.path().join("~/backups")).unwrap();
    dir.run(&create, &[]).succeeded_with("-full-");
}

#[tokio::test]
async fn kept_quotes_and_newlines_are_named() {
    let dir = Workdir::new();
    dir.validate(&[("QUORATE_ZONE", "\"a\"")]).succeeded_with("--zone \"a\" includes its quotes");
    dir.validate(&[("QUORATE_DBFILENAME", "'dump.rdb'")]).succeeded_with("includes its quotes");
    dir.validate(&[("QUORATE_ACL_FILE", "\"/users.acl\"")]).refused_with("includes its quotes");
    dir.validate(&[("QUORATE_MEMORY_MAX", "\"1gb\"")]).refused_with("includes its quotes");

    for (password, cause) in [("hunter2\n", "ends with a newline"), ("'hunter2'", "includes its quotes")] {
        let finished = dir.validate(&[("QUORATE_REQUIREPASS", password)]);
        finished.succeeded_with(cause);
        assert!(!finished.text.contains("hunter2"), "{}", finished.text);
    }

    // The node keeps the password as it is, because clients may already send it like that.
    let node = Process::start_with(&["--requirepass=hunter2\n"]);
    node.wait_for_log("ends with a newline").await;
    node.ready().await;
    assert_eq!(Redis::connect(node.resp).await.call_args(&["AUTH", "hunter2\n"]).await, "+OK");
}

#[tokio::test]
async fn empty_variable_is_unset_unless_it_is_the_endpoint() {
    let (dir, node) = (Workdir::new(), Process::start());
    node.ready().await;
    let empty = [
        ("QUORATE_CA_FILE", ""),
        ("QUORATE_CERT_FILE", ""),
        ("QUORATE_KEY_FILE", ""),
        ("QUORATE_TOKEN", ""),
        ("QUORATE_TOKEN_FILE", ""),
        ("QUORATE_CONFIG", ""),
        ("QUORATE_REDIS_CONFIG", ""),
    ];

    dir.validate(&empty).succeeded_with("can start");
    dir.run(&format!("node list --timeout 30s --endpoint http://{}", node.http), &empty).succeeded_with("1");
    dir.run("version", &[("QUORATE_ENDPOINT", "")]).refused_with("--endpoint");
}

#[tokio::test]
async fn spellings_of_kubernetes_go_and_ansible_are_accepted() {
    let flags = "--log-keys=True --rebalance=Yes --auth-lockout=OFF --log-format=JSON --resp=None -o JSON";
    let dir = Workdir::new();
    dir.run(&format!("config validate {flags}"), &[]).succeeded_with("\"valid\":true");

    // The cluster stores each value in the form that older nodes understand.
    let node = Process::start();
    node.ready().await;
    let config = |line: &str| dir.run(&format!("config {line} --timeout 0.5m --endpoint {}", node.http), &[]);
    let values = [
        ("snapshot-rate", "3Gi", "3GiB"),
        ("snapshot-log", "1.5mb", "1536KiB"),
        ("slow-log", "1.5s", "1500ms"),
        ("replace-after", "1h7m0s", "67m"),
    ];
    for (name, given, stored) in values {
        config(&format!("set {name} {given}")).succeeded_with("");
        config("show").succeeded_with(stored);
    }
}
