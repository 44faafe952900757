//! The other users of a machine can read neither a node's files nor its passwords.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Process, Redis};

const PASSWORD: &str = "password-in-the-arguments";

fn start_with_umask_022() -> Process {
    let any = "127.0.0.1:0";
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", r#"umask 022; exec "$0" "$@""#, env!("CARGO_BIN_EXE_quorate")])
        .args(["serve", "--resp-cluster=none", "--http", any, "--peer", any, "--resp", any])
        .args(["--dbfilename=dump.rdb", "--requirepass", PASSWORD]);
    Process::spawn(command)
}

/// Returns the path and the mode of everything below a directory. Files may disappear meanwhile.
fn modes_in(dir: &Path) -> Vec<(PathBuf, u32)> {
    let mut modes = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        modes.extend(entry.metadata().map(|metadata| (entry.path(), metadata.permissions().mode() & 0o777)));
        modes.extend(modes_in(&entry.path()));
    }
    modes
}

fn open_to_others(dir: &Path) -> Vec<PathBuf> {
    modes_in(dir).into_iter().filter(|(_, mode)| mode & 0o007 != 0).map(|(path, _)| path).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn others_can_read_neither_new_nor_existing_files() {
    let mut node = start_with_umask_022();
    let dir = node.data_dir.path().to_owned();
    node.ready().await;

    let mut redis = Redis::connect(node.resp).await;
    for command in [&format!("AUTH {PASSWORD}"), "SET key value", "SAVE"] {
        assert_eq!(redis.call(command).await, "+OK", "{command}");
    }
    assert_eq!(open_to_others(&dir), [] as [PathBuf; 0]);
    assert!(modes_in(&dir).contains(&(dir.join("dump.rdb"), 0o640)));

    // An earlier release has left its files open, beside a file of the user.
    node.terminate();
    node.exited().await;
    fs::write(dir.join("notes"), "").unwrap();
    for (path, mode) in modes_in(&dir).into_iter().chain([(dir.clone(), 0o750)]) {
        fs::set_permissions(path, Permissions::from_mode(mode | (mode & 0o070) >> 3)).unwrap();
    }
    for name in ["notes", "configured-credentials"] {
        fs::set_permissions(dir.join(name), Permissions::from_mode(0o644)).unwrap();
    }

    node.start_again();
    node.ready().await;
    assert_eq!(open_to_others(&dir), [dir.join("notes")]);
    assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o755);
}

#[tokio::test(flavor = "multi_thread")]
async fn password_is_not_in_the_process_title() {
    let node = start_with_umask_022();
    let title = fs::read_to_string(format!("/proc/{}/cmdline", node.pid().as_raw_nonzero())).unwrap();
    assert!(title.contains("--dbfilename=dump.rdb\0") && !title.contains(PASSWORD), "{title:?}");
}
