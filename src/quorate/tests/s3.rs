//! Reading backups from a bucket that fails. `cluster-tests/python/compat/s3` tests a real object store.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_cluster::backup_repository::{BackupStorage, DamagedBackup, possible_bases};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::backup::text;
use crate::support::{Cluster, Redis};

const LOCATION: &str = "s3://bucket";

/// The contents of a mock bucket, and its faults.
#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// The object that is in an archive storage class.
    archived: Option<String>,
    /// Each response is cut off after this fraction of the object.
    parts: Option<usize>,
    /// Whether the object has another `ETag` in every request for a range.
    is_replaced: bool,
}

impl Bucket {
    /// Returns the bucket with the files of a directory.
    fn of(dir: &TempDir) -> Self {
        let files = fs::read_dir(dir).unwrap().map(Result::unwrap);
        let objects =
            files.map(|file| (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap()));
        Self { objects: objects.collect(), ..Self::default() }
    }

    fn respond(&self, target: &str, headers: &BTreeMap<String, String>) -> Vec<u8> {
        if target.contains("list-type=2") {
            return response("200 OK", "", self.listing().as_bytes());
        }
        let name = target.strip_prefix("/bucket/").unwrap();
        if self.archived.as_deref() == Some(name) {
            return response("403 Forbidden", "", b"<Error><Code>InvalidObjectState</Code></Error>");
        }

        let range = headers.get("range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
        let etag = if self.is_replaced && range.is_some() { "\"new\"" } else { "\"old\"" };
        if headers.get("if-match").is_some_and(|expected| expected != etag) {
            return response(
                "412 Precondition Failed",
                "",
                b"<Error><Code>PreconditionFailed</Code></Error>",
            );
        }

        let object = &self.objects[name];
        let size = object.len();
        let start = range.map_or(0, |(start, _)| start.parse().unwrap());
        let status = if range.is_some() { "206 Partial Content" } else { "200 OK" };
        let fields = format!("etag: {etag}\r\ncontent-range: bytes {start}-{}/{size}\r\n", size - 1);
        let mut whole = response(status, &fields, &object[start..]);
        let lost = (size - start).saturating_sub(size.div_ceil(self.parts.unwrap_or(1)));
        whole.truncate(whole.len() - lost);
        whole
    }

    fn listing(&self) -> String {
        let mut xml = String::new();
        for (name, object) in &self.objects {
            let modified = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            write!(xml, "<Contents><Key>{name}</Key><Size>{}</Size>{modified}</Contents>", object.len())
                .unwrap();
        }
        format!("<ListBucketResult>{xml}</ListBucketResult>")
    }
}

fn response(status: &str, fields: &str, body: &[u8]) -> Vec<u8> {
    let head =
        format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n{fields}\r\n", body.len());
    [head.as_bytes(), body].concat()
}

/// A server for one bucket.
struct Store {
    address: SocketAddr,
    bucket: Arc<Mutex<Bucket>>,
}

impl Store {
    async fn start(bucket: Bucket) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let store = Self { address: listener.local_addr().unwrap(), bucket: Arc::new(Mutex::new(bucket)) };
        let bucket = store.bucket.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, bucket.clone()));
            }
        });
        store
    }

    /// Runs `quorate backup` with this store's endpoint and credentials, and no others.
    fn backup(&self, arguments: &[&str]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_quorate"))
            .env_clear()
            .env("AWS_ENDPOINT", format!("http://{}", self.address))
            .envs([
                ("AWS_ALLOW_HTTP", "true"),
                ("AWS_ACCESS_KEY_ID", "id"),
                ("AWS_SECRET_ACCESS_KEY", "secret"),
            ])
            .arg("backup")
            .args(arguments)
            .output()
            .unwrap()
    }
}

async fn serve(mut stream: TcpStream, bucket: Arc<Mutex<Bucket>>) -> Option<()> {
    let mut lines = BufReader::new(&mut stream).lines();
    let request = lines.next_line().await.ok()??;
    let mut headers = BTreeMap::new();
    while let Some((name, value)) = lines.next_line().await.ok()??.split_once(": ") {
        headers.insert(name.to_lowercase(), value.to_owned());
    }

    let response = bucket.lock().respond(request.split(' ').nth(1)?, &headers);
    stream.write_all(&response).await.ok()
}

/// Returns a directory with `count` full backups of 100 keys.
async fn backups(count: usize) -> TempDir {
    let cluster = Cluster::single().await;
    let mut command = "mset".to_owned();
    for key in 0..100 {
        // The values are random, so that the backup does not shrink to its header.
        write!(command, " key:{key} ").unwrap();
        for _ in 0..40 {
            write!(command, "{:x}", quorate_runtime::random::bits64()).unwrap();
        }
    }
    Redis::connect(cluster.servers[0].resp).await.call(&command).await;

    let dir = quorate_test_dir::tempdir().unwrap();
    for _ in 0..count {
        text(&cluster, &["backup", "create", dir.path().to_str().unwrap()], b"");
    }
    dir
}

#[track_caller]
fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_fails(output: &Output, cause: &str) {
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(cause),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_object_is_marked_and_the_others_are_usable() {
    let bucket = Bucket::of(&backups(2).await);
    let names: Vec<String> = bucket.objects.keys().cloned().collect();
    let [intact, archived] = [&names[0], &names[1]].map(String::as_str);
    let store = Store::start(Bucket { archived: Some(archived.to_owned()), ..bucket }).await;

    let table = printed(store.backup(&["list", LOCATION]));
    let is_marked =
        |name| table.lines().find(|line| line.starts_with(name)).unwrap().contains("(unreadable)");
    assert!(is_marked(archived) && !is_marked(intact), "{table}");

    let rows: Value =
        serde_json::from_str(&printed(store.backup(&["list", LOCATION, "--output=json"]))).unwrap();
    assert!(rows[0]["error"].as_str().unwrap().contains("InvalidObjectState"), "{rows}");
    assert_eq!([&rows[0]["name"], &rows[1]["name"]], [archived, intact]);

    assert!(printed(store.backup(&["verify", LOCATION, intact])).contains("100 keys"));
    // The unreadable backup may be the newest, so the other one must not be selected in its place.
    assert_fails(&store.backup(&["verify", LOCATION]), "InvalidObjectState");
}

#[tokio::test(flavor = "multi_thread")]
async fn base_of_an_unreadable_incremental_backup_is_kept() {
    let dir = backups(1).await;
    let all = BackupStorage::Dir(dir.path().to_owned()).list().await.unwrap();
    let kept_for = |name: &str| {
        let damaged = [DamagedBackup { name: name.to_owned(), reason: String::new() }];
        possible_bases(&all, &all[0].head.cluster_id, &damaged)
    };

    assert_eq!(kept_for("2999-01-01T00-00-00Z-incremental-0000.quorate"), [&all[0]]);
    assert!(kept_for("2999-01-01T00-00-00Z-full-0000.quorate").is_empty());
    assert!(kept_for("2000-01-01T00-00-00Z-incremental-0000.quorate").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn download_resumes_after_the_retries_of_its_request_are_exhausted() {
    // `object_store` gives up after ten retries, as it does after three minutes.
    let store = Store::start(Bucket { parts: Some(13), ..Bucket::of(&backups(1).await) }).await;
    assert!(printed(store.backup(&["verify", LOCATION])).contains("100 keys"));

    store.bucket.lock().is_replaced = true;
    assert_fails(&store.backup(&["verify", LOCATION]), "PreconditionFailed");
}
