//! A real process that starts on a full disk.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::machine::{Machine, PRODUCTION};
use crate::support::{Client, eventually};

const KEY: &str = "/v1/kv/default/key";
const VALUE: &str = r#"{"value":"v"}"#;

#[tokio::test]
async fn restart_does_not_write_the_identity_file() {
    let machine = Machine::new();
    drop(machine.start_all("node", &PRODUCTION[..1]).await);

    // The identity is first written to `node.new`, so a directory with that name makes every write fail.
    let temporary = machine.data("node", 1).join("node.new");
    let _ = fs::remove_file(&temporary);
    fs::create_dir(temporary).unwrap();
    machine.start_all("node", &PRODUCTION[..1]).await;
}

/// A small file system, until this value is dropped.
struct Volume(PathBuf);

impl Volume {
    fn mount(path: PathBuf) -> Self {
        fs::create_dir(&path).unwrap();
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=128m", "tmpfs"]).arg(&path).status();
        assert!(mounted.unwrap().success());
        Self(path)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
#[ignore = "needs root, to mount a file system"]
async fn node_starts_without_any_free_space_and_serves_reads() {
    let machine = Machine::new();
    let volume = Volume::mount(machine.directory.path().join("node"));
    let nodes = machine.start_all("node", &PRODUCTION[..1]).await;
    assert_eq!(Client::new(nodes[0].http).put(KEY, VALUE).await.status, 201);

    // The node has no snapshot, because opening one frees some space. The second ballast takes what the node
    // may have freed when it stopped.
    let ballasts = ["first", "second"].map(|name| volume.0.join(name));
    fill(&ballasts[0]);
    nodes[0].stop().await;
    fill(&ballasts[1]);

    let _nodes = machine.start_all("node", &PRODUCTION[..1]).await;
    let client = Client::new(nodes[0].http);
    assert_eq!(client.get(KEY).await.status, 200);
    assert_eq!(client.put(KEY, VALUE).await.status, 507);

    fs::remove_file(&ballasts[0]).unwrap();
    eventually("writes resume", async || (client.put(KEY, VALUE).await.status == 200).then_some(())).await;
}

/// Writes a file that takes all free space.
fn fill(path: &Path) {
    let filled = io::copy(&mut io::repeat(1), &mut File::create(path).unwrap());
    assert_eq!(filled.unwrap_err().kind(), io::ErrorKind::StorageFull);
}
