//! Checks the rules of `ARCHITECTURE.md` that Cargo and clippy cannot, by searching the source tree.
//!
//! Comments and parts of longer identifiers do not match. Test code is searched like any other code.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::ROOT;

const SERVER: &[&str] = &["src"];
const STORE: &[&str] = &["raft-store"];
const PRODUCT: &[&str] = &["src", "raft-store"];
const WORKSPACE: &[&str] = &["src", "raft-store", "cluster-tests", "bench"];
const FRONT_ENDS: &[&str] = &["src/http", "src/redis", "src/tools"];
const THIS_FILE: &str = "src/quorate/tests/architecture.rs";
/// `max_width` in `rustfmt.toml`.
const COLUMNS_MAX: usize = 110;

/// A Rust file. `path` is relative to the workspace root.
struct Source {
    path: String,
    text: String,
}

impl Source {
    /// Returns whether `word` occurs outside of comments.
    fn uses(&self, word: &str) -> bool {
        self.text.lines().any(|line| has_word(line.split("//").next().unwrap_or_default(), word))
    }
}

fn has_word(line: &str, word: &str) -> bool {
    let is_identifier = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next().filter(|_| !word.ends_with(':'));
        !before.is_some_and(is_identifier) && !after.is_some_and(is_identifier)
    })
}

/// Returns every Rust file below `dirs`.
fn sources(dirs: &[&str]) -> Vec<Source> {
    let mut pending: Vec<PathBuf> = dirs.iter().map(|dir| Path::new(ROOT).join(dir)).collect();
    let mut sources = Vec::new();
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.ends_with("target") {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                let path = path.strip_prefix(ROOT).unwrap().to_str().unwrap().to_owned();
                sources.push(Source { path, text });
            }
        }
    }
    assert!(!sources.is_empty(), "no sources in {dirs:?}");
    sources
}

/// Asserts that no file below `dirs` uses `word`, unless its path starts with one of `allowed`.
#[track_caller]
fn assert_unused(word: &str, dirs: &[&str], allowed: &[&str]) {
    for source in sources(dirs) {
        if source.path != THIS_FILE && !allowed.iter().any(|prefix| source.path.starts_with(prefix)) {
            assert!(!source.uses(word), "{} must not use {word}", source.path);
        }
    }
}

#[test]
fn only_the_adapters_and_the_group_layer_use_openraft() {
    assert_unused("openraft::", PRODUCT, &["raft-store/src/", "src/group/"]);
}

#[test]
fn front_ends_do_not_use_raft_or_the_transport() {
    for word in ["quorate_group", "quorate_wal", "quorate_transport::peer"] {
        assert_unused(word, FRONT_ENDS, &[]);
    }
    // `quorate repair` parses the addresses of log entries.
    assert_unused("raft_store", FRONT_ENDS, &["src/tools/cli/src/repair"]);
}

#[test]
fn front_ends_do_not_use_each_other() {
    assert_unused("quorate_redis_server", &["src/http"], &[]);
    assert_unused("quorate_http", &["src/redis/server"], &[]);
    assert_unused("quorate_node", &["src/redis/commands", "src/redis/lua"], &[]);
}

#[test]
fn only_one_file_uses_sled() {
    assert_unused("sled", PRODUCT, &["raft-store/snapshots/src/database.rs"]);
}

/// A change that waits for a cluster version has a name in `version/gates.rs`.
#[test]
fn cluster_versions_are_not_compared_with_numbers() {
    let is_test = |source: &Source| source.path.contains("tests") || source.path.contains("recording");
    for source in sources(PRODUCT).iter().filter(|source| !is_test(source)) {
        for operator in ["<", "<=", ">", ">="] {
            for number in ["ClusterVersion::V", "ClusterVersion("] {
                let comparison = format!(" {operator} {number}");
                assert!(!source.text.contains(&comparison), "{} has `{comparison}`; use a Gate", source.path);
            }
        }
    }
}

#[test]
fn store_uses_no_clock_socket_or_randomness() {
    // The adapter between openraft's runtime and the simulator needs both a clock and random numbers.
    for word in ["Instant", "rand_core"] {
        assert_unused(word, STORE, &["raft-store/src/runtime.rs", "raft-store/src/random.rs"]);
    }
    for word in ["SystemTime", "tokio::time", "tokio::net", "std::net", "rand", "thread::sleep"] {
        assert_unused(word, STORE, &[]);
    }
}

#[test]
fn state_machine_does_no_io_and_never_waits() {
    let core = ["raft-store/state/src/command", "raft-store/state/src/map", "raft-store/state/src/snapshot"];
    for word in ["std::fs", "std::io", "std::thread", "tokio", "async", "quorate_wal", "raft_store"] {
        assert_unused(word, &core, &[]);
    }
}

#[test]
fn only_one_file_of_the_server_and_of_the_client_generates_random_numbers() {
    assert_unused("rand", SERVER, &["src/runtime/src/random.rs", "src/clients/rust/src/random.rs"]);
}

#[test]
fn only_one_file_of_the_server_and_of_the_client_reads_the_wall_clock() {
    assert_unused("SystemTime", SERVER, &["src/runtime/src/clock.rs", "src/clients/rust/src/clock.rs"]);
}

/// The simulator replaces tokio's clock, but not that of the standard library. A duration from the latter
/// could reach a message, and the same seed would then give different runs.
#[test]
fn simulated_code_measures_time_with_tokio() {
    let simulated = ["src/auth", "src/cluster", "src/group", "src/http", "src/node", "src/redis/server"];
    for word in ["std::time::Instant", "std::time::{Duration, Instant}"] {
        assert_unused(word, &simulated, &[]);
    }
}

#[test]
fn only_one_module_spawns_blocking_tasks() {
    for word in ["spawn_blocking", "block_in_place"] {
        assert_unused(
            word,
            PRODUCT,
            &["raft-store/primitives/src/blocking.rs", "raft-store/primitives/src/blocking/slices.rs"],
        );
    }
}

#[test]
fn only_one_module_makes_files_durable() {
    // The log has its own disk interface, so that tests can cut its power.
    assert_unused(
        "sync_all",
        PRODUCT,
        &["raft-store/primitives/src/durable.rs", "raft-store/wal/src/disk.rs"],
    );
}

#[test]
fn nothing_depends_on_hash_map_order() {
    for word in ["HashMap", "HashSet"] {
        assert_unused(word, PRODUCT, &[]);
    }
}

#[test]
fn every_crate_but_the_allocator_forbids_unsafe_code() {
    for source in sources(PRODUCT) {
        if source.path.ends_with("/lib.rs") && !source.path.starts_with("raft-store/alloc/") {
            assert!(source.text.contains("#![forbid(unsafe_code)]"), "{} allows unsafe code", source.path);
        }
    }
}

#[test]
fn every_module_has_a_doc_comment() {
    for Source { path, text } in sources(WORKSPACE) {
        let is_tests = path.ends_with("/tests.rs") || path.ends_with("/tests/mod.rs");
        assert!(text.starts_with("//!") || is_tests, "{path} does not start with //!");
    }
}

#[test]
fn loops_are_written_with_for() {
    for Source { path, text } in sources(WORKSPACE) {
        assert!(path == THIS_FILE || !text.contains(".for_each("), "{path} uses for_each instead of a loop");
    }
}

/// rustfmt does not wrap comments.
#[test]
fn comments_are_no_wider_than_the_code() {
    for Source { path, text } in sources(WORKSPACE) {
        for line in text.lines().filter(|line| line.trim_start().starts_with("//")) {
            assert!(line.chars().count() <= COLUMNS_MAX, "{path} has a comment that is too wide: {line}");
        }
    }
}

/// Returns the paths of the Markdown documents.
fn documents() -> Vec<PathBuf> {
    let mut documents = Vec::new();
    let book = [
        "docs",
        "docs/getting-started",
        "docs/concepts",
        "docs/guides",
        "docs/operations",
        "docs/reference",
        "docs/design",
    ];
    for dir in ["", "raft-store", "cluster-tests", "bench"].into_iter().chain(book) {
        for entry in fs::read_dir(Path::new(ROOT).join(dir)).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "md") {
                documents.push(path);
            }
        }
    }
    documents
}

/// A long snake-case word is taken for a test name, unless it is a metric.
fn is_test_name(word: &str) -> bool {
    let is_snake_case = word.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    is_snake_case && word.matches('_').count() > 3 && !word.starts_with("quorate_")
}

#[test]
fn documents_cite_only_existing_files_tests_and_links() {
    let sources = sources(WORKSPACE);
    let code: String = sources.iter().map(|source| source.text.as_str()).collect();
    let paths: Vec<String> = sources.iter().map(|source| format!("/{}", source.path)).collect();
    let mut stale = Vec::new();
    for document in documents() {
        let text = fs::read_to_string(&document).unwrap();
        for word in text.split('`') {
            // A path that contains `NAME` is a placeholder.
            let is_file =
                word.ends_with(".rs") && !word.contains(char::is_whitespace) && !word.contains("NAME");
            if is_file && !paths.iter().any(|path| path.ends_with(&format!("/{word}"))) {
                stale.push(format!("{}: file {word}", document.display()));
            }
            let name = word.rsplit("::").next().unwrap_or_default();
            if is_test_name(name) && !code.contains(name) {
                stale.push(format!("{}: test {name}", document.display()));
            }
        }
        for rest in text.split("](").skip(1) {
            let link = rest.split([')', '#']).next().unwrap_or_default();
            if !link.is_empty() && !link.contains(':') && !document.with_file_name(link).exists() {
                stale.push(format!("{}: link {link}", document.display()));
            }
        }
    }
    assert!(stale.is_empty(), "{stale:#?}");
}

#[test]
fn search_ignores_comments_and_longer_identifiers() {
    let source = |text: &str| Source { path: "x.rs".into(), text: text.into() };
    assert!(source("use sled::Db; // fast").uses("sled"));
    assert!(!source("// sled\nlet x = 1; // sled").uses("sled"));
    assert!(!source("let unsledded = brand();").uses("rand"));
    assert!(!source("let unsledded = brand();").uses("sled"));
}

/// The manifests disable the test targets that would be empty, so a test that is added there would not run.
#[test]
fn disabled_test_targets_contain_no_tests() {
    let without_tests = [
        "src/quorate/src",
        "cluster-tests/src",
        "cluster-tests/dir",
        "cluster-tests/svg",
        "cluster-tests/checker/src/bin",
    ];
    assert_unused("cfg(test)", &without_tests, &[]);
    for source in sources(WORKSPACE) {
        let has_doctests =
            ["src/clients/rust/", "src/telemetry/"].iter().any(|dir| source.path.starts_with(dir));
        let comments = source.text.lines().filter_map(|line| line.trim().strip_prefix("//"));

        // Every second code fence closes a block, and so names no language.
        let mut languages = comments.filter_map(|line| line.split_once(" ```")).step_by(2);
        let is_runnable = languages.any(|(_, language)| !["text", "sh"].contains(&language));
        assert!(has_doctests || !is_runnable, "{} has an example; enable its crate's doctests", source.path);
    }
}

#[test]
fn reading_guide_names_only_functions_that_exist() {
    let document = fs::read_to_string(Path::new(ROOT).join("ARCHITECTURE.md")).unwrap();
    let guide = document.split("\n## ").nth(1).unwrap();
    assert!(guide.starts_with("Reading guide"), "the reading guide must be the first section");

    let walks: Vec<&str> = guide.split("\n### ").skip(1).collect();
    assert_eq!(
        walks.len(),
        5,
        "the guide follows a PUT, a GET, an expiry, a snapshot and a change of voters"
    );

    for walk in walks {
        // The first two lines of a table are its header.
        let steps: Vec<&str> = walk.lines().filter(|line| line.starts_with('|')).skip(2).collect();
        assert!(!steps.is_empty(), "this part of the guide has no steps: {walk}");

        for step in steps {
            let cells: Vec<&str> = step.split('|').map(str::trim).collect();
            let path = cells[1].trim_matches('`');
            let text = fs::read_to_string(Path::new(ROOT).join(path)).expect(path);
            let source = Source { path: path.to_owned(), text };

            for function in cells[2].split(", ") {
                let function = function.trim_matches('`');
                assert!(source.uses(&format!("fn {function}")), "{path} has no function {function}");
            }
        }
    }
}
