//! Compares the encoding and the effect of commands with their [recordings](quorate_recording).
//!
//! Each replica applies the log with its own code, so two builds that apply one entry differently diverge
//! without any error. A case therefore applies log entries to a populated map, and records:
//!
//! - `entries`: their bytes. The map decodes these, as it would decode the log of an older leader.
//! - `replies`: the encoded replies.
//! - `events`: the keyspace events, which replicas number alike to continue them after a failover.
//! - `state`: the digest of the map, which covers everything that a snapshot stores.
//! - `later`: the digest a day later, which also depends on the expiry indexes that a snapshot omits.
//!
//! Each case is applied at every cluster version from 3 on, because a stored log may have any of them.
//!
//! Changing how the map is populated would change every case, so a new case creates further keys itself.

mod collections;
mod commands;

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_primitives::version::{ClusterVersion, PROTOCOL_VERSION};
use quorate_recording::{Recording, show};

use crate::collection::{CollectionCall, CollectionCommand, ImplicitArgument};
use crate::command::{BatchBuilder, Command, CommandBatch, OnCollection, put_replies};
use crate::map::{FrozenMap, TtlMap};

/// The group time at which the map is populated.
const START_MS: u64 = 1_000_000;
/// The wall clock at that time. It differs from group time, so that a case shows which of them is used.
const START_UNIX_MS: u64 = 1_700_000_000_000;
/// The time from populating the map to the first entry of a case, and the usual time between entries.
const STEP_MS: u64 = 10;
const DAY_MS: u64 = 86_400_000;

/// The populated map, and the cases that have been applied to copies of it.
struct Cases {
    recording: Recording,
    populated: FrozenMap,
    /// The cluster version of the entries.
    version: ClusterVersion,
}

impl Cases {
    /// Returns the recording of the cases that `record` adds at each version. It starts from an empty map.
    fn at_each_version(path: &str, record: impl Fn(&mut Self)) -> Recording {
        let mut recording = Recording::new(path);
        for version in (ClusterVersion::V3.0..=PROTOCOL_VERSION).map(ClusterVersion) {
            let mut cases = Self { recording, populated: TtlMap::new().freeze(), version };
            record(&mut cases);
            recording = cases.recording;
        }
        recording
    }

    /// Returns whether a case that this version has added is to be recorded.
    fn is_since(&self, version: u16) -> bool {
        self.version.0 >= version
    }

    /// Applies a command to the map from which all later cases start. That is a case too, so that a failure
    /// lists the command that has changed before the cases that only depend on it.
    fn populate(&mut self, subject: &str, name: &str, command: Command) {
        self.populated = self.log(subject, &format!("populate {name}"), vec![(0, batch(&[command]))]);
    }

    /// Records a case, and returns the resulting state. Each entry comes with its delay after the previous
    /// one, in ms.
    fn log(&mut self, subject: &str, name: &str, entries: Vec<(u64, BatchBuilder)>) -> FrozenMap {
        let mut map = TtlMap::from_frozen(self.populated.clone());
        map.events().enable(true);

        let mut elapsed_ms = 0;
        let mut inputs = Vec::new();
        let mut replies = Vec::new();
        for (delay_ms, builder) in entries {
            elapsed_ms += delay_ms;
            let bytes = stamped(builder, self.version, elapsed_ms).as_bytes().clone();
            inputs.push(show(&bytes));

            let entry = CommandBatch::from_bytes(bytes).unwrap();
            let mut encoded = Vec::new();
            put_replies(&mut encoded, &map.apply(&entry).unwrap());
            replies.push(show(&encoded));
        }

        let mut events = Vec::new();
        for event in map.events().take() {
            let key = event.key.user_key().escape_ascii();
            events.push(format!("{}:{}:{key}", event.class.letter(), event.name));
        }

        let state = map.freeze();
        let digest = map.digest();
        map.apply(&stamped(BatchBuilder::new(), self.version, elapsed_ms + DAY_MS)).unwrap();

        let value = format!(
            "entries={} replies={} events={} state={digest:016x} later={:016x}",
            inputs.join(","),
            replies.join(","),
            show(events.join(" ").as_bytes()),
            map.digest()
        );
        let suffix =
            if self.version.is_default() { String::new() } else { format!(" at version {}", self.version) };
        self.recording.case(subject, &format!("{name}{suffix}"), value);
        state
    }
}

fn batch(commands: &[Command]) -> BatchBuilder {
    let mut builder = BatchBuilder::new();
    for command in commands {
        builder.push(command);
    }
    builder
}

fn stamped(mut builder: BatchBuilder, version: ClusterVersion, elapsed_ms: u64) -> CommandBatch {
    builder.set_cluster_version(version);
    builder.finish(GroupTime::from_ms(START_MS + elapsed_ms), UnixTime::from_ms(START_UNIX_MS + elapsed_ms))
}

fn key(name: &str) -> Key {
    Key::new(0, name.as_bytes()).unwrap()
}

/// Parses an operation and its arguments, and appends the implicit argument as a proposing node does.
fn call(line: &str) -> CollectionCall {
    let mut words = line.split(' ').map(|word| Bytes::from(word.to_owned()));
    let command = CollectionCommand::find(&words.next().unwrap()).expect(line);

    let mut arguments: Vec<Bytes> = words.collect();
    match command.implicit_argument {
        Some(ImplicitArgument::Seed) => arguments.push(Bytes::from_static(b"any seed")),
        Some(ImplicitArgument::WallClock) => arguments.push(Bytes::new()),
        None => {}
    }
    CollectionCall { command, arguments }
}

fn on(name: &str, line: &str) -> Command {
    Command::OnCollection(OnCollection { key: key(name), call: call(line) })
}
