//! A mock server for the fuzzer. It translates each Redis command to a plan (the reads or writes that
//! execute it) as a real node does, and executes the plan directly against the state machine of one group,
//! without a network or Raft.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_commands::plan::{Applied, Context, KeyspaceOp, Plan, PopPlan, ReadResult};
use quorate_commands::planners::keyspace::{matching, random_key_reply, scan_reply};
use quorate_commands::protocol::Value;
use quorate_node::request_types::Few;
use quorate_primitives::key::Key;
use quorate_primitives::limits::FLOAT_TEXT_BYTES_MAX;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{BatchBuilder, Command, Replies};
use quorate_state::map::{Entry, Lookup, TtlMap, ValuePart};

/// Maximum value size, in bytes. Small enough for inputs to reach it, but larger than the result of a float
/// increment, which is exempt from the value size limit.
pub const VALUE_BYTES_MAX: usize = FLOAT_TEXT_BYTES_MAX + 1;
/// Initial wall clock, in Unix milliseconds.
const WALL_MS: u64 = 1_800_000_000_000;
/// Initial group time, in milliseconds. Far from the wall clock, so that mixing up the two is detected.
const TIME_MS: u64 = 5_000_000;
/// Milliseconds by which both clocks advance per command.
const STEP_MS: u64 = 7;

/// A map, its clocks, and all keys written so far.
pub struct Server {
    map: TtlMap,
    context: Context,
    /// The current group time.
    time_ms: u64,
    written_keys: BTreeSet<Key>,
}

impl Server {
    /// Creates an empty server.
    pub fn new() -> Self {
        let context = Context {
            namespace: 0,
            databases: 1,
            value_bytes_max: VALUE_BYTES_MAX,
            wall_ms: UnixTime::from_ms(WALL_MS),
            seed: 7,
            caller: 0,
        };
        Self { map: TtlMap::owning_all(), context, time_ms: TIME_MS, written_keys: BTreeSet::new() }
    }

    /// Executes a command and returns its reply.
    ///
    /// # Panics
    /// If its writes cannot be applied, or leave a value that exceeds the size limit.
    pub fn call(&mut self, frame: &[Bytes]) -> Value {
        self.time_ms += STEP_MS;
        self.context.wall_ms = self.context.wall_ms.plus_ms(STEP_MS);
        let Some(command) = quorate_commands::planners::find(&frame[0]) else {
            return Value::err("unknown command");
        };
        if !command.spec.accepts_arity(frame.len()) {
            return Value::err("wrong number of arguments");
        }
        match command.plan(&self.context, &frame[1..]) {
            Ok(plan) => {
                let writes = matches!(plan, Plan::Write { .. } | Plan::Keyspace(KeyspaceOp::Flush));
                assert!(!writes || command.spec.writes(), "{frame:?} is flagged read-only but writes");
                self.execute(plan)
            }
            Err(error) => {
                assert!(
                    matches!(error, Value::Error(_)),
                    "{frame:?} was rejected with the non-error reply {error:?}"
                );
                error
            }
        }
    }

    fn execute(&mut self, plan: Plan) -> Value {
        let context = self.context;
        match plan {
            Plan::Immediate(reply) => reply,

            Plan::Read { reads, builder: shape } => {
                assert!(!reads.is_empty(), "read plan without keys");

                // An empty log entry advances the map's group time, so that the read sees which keys have
                // expired.
                let time_ms = self.apply(&[]).time_ms;
                let mut found: Vec<ReadResult> = reads
                    .iter()
                    .map(|(key, part)| ReadResult { entry: self.entry(key, part), time_ms })
                    .collect();
                shape.build(&context, &mut found)
            }

            Plan::Write { commands, builder: shape } => {
                assert!(!commands.is_empty(), "write plan without commands");
                let Replies { time_ms, replies } = self.apply(&commands);
                let keys: BTreeSet<Key> = commands.iter().flat_map(Command::keys).cloned().collect();
                for key in keys.iter() {
                    self.assert_within_size_limit(key);
                }
                self.written_keys.extend(keys);
                shape.build(&context, replies.into_iter().map(|reply| Applied { reply, time_ms }).collect())
            }

            Plan::Pop(takes, nothing) => {
                let mut replies = takes.into_iter().map(|PopPlan { command, builder: shape }| {
                    self.execute(Plan::Write { commands: Few::from([command]), builder: shape })
                });
                replies.find(|reply| !reply.is_null()).unwrap_or(nothing)
            }

            Plan::Steps(steps) => {
                let mut call = |name: &'static str, arguments: Vec<Bytes>| {
                    let name = Bytes::from_static(name.as_bytes());
                    match self.call([name].into_iter().chain(arguments).collect::<Vec<_>>().as_slice()) {
                        failed @ Value::Error(_) => Err(failed),
                        reply => Ok(reply),
                    }
                };
                steps.run(&mut call).unwrap_or_else(|failed| failed)
            }

            Plan::Wait(_) => Value::err("the command needs a node"),
            Plan::Keyspace(keyspace) => self.execute_keyspace(keyspace),
        }
    }

    fn execute_keyspace(&mut self, keyspace: KeyspaceOp) -> Value {
        let keys =
            self.written_keys.iter().filter(|key| self.entry(key, &ValuePart::Full).is_some()).cloned();
        match keyspace {
            KeyspaceOp::Scan(plan) => scan_reply(plan.pattern.as_ref(), keys, plan.cursor),
            KeyspaceOp::Keys(pattern) => Value::Array(matching(Some(&pattern), keys).collect()),
            KeyspaceOp::Accesses(..) | KeyspaceOp::MemoryStats => Value::Null,
            KeyspaceOp::Size => Value::count(keys.count()),
            KeyspaceOp::Random => random_key_reply(keys.into_iter().next().as_ref()),
            KeyspaceOp::Flush | KeyspaceOp::FlushAll => {
                self.map = TtlMap::owning_all();
                Value::OK
            }
        }
    }

    fn assert_within_size_limit(&self, key: &Key) {
        let len = self.entry(key, &ValuePart::Full).map_or(0, |entry| entry.value.len());
        assert!(len <= VALUE_BYTES_MAX, "{key:?} has {len} bytes");
    }

    fn entry(&self, key: &Key, part: &ValuePart) -> Option<Entry> {
        match self.map.get_part(key, part) {
            Lookup::Hit(entry) => Some(entry),
            Lookup::Miss => None,
            Lookup::NotOwner => panic!("the map owns every slot"),
        }
    }

    /// Encodes commands as one log entry and applies it. An entry that cannot be applied would halt a real
    /// group.
    fn apply(&mut self, commands: &[Command]) -> Replies {
        let mut packer = BatchBuilder::new();
        for command in commands.iter() {
            packer.push(command);
        }
        let replies = self.map.apply(&packer.finish(GroupTime::from_ms(self.time_ms), self.context.wall_ms));
        replies.unwrap_or_else(|error| panic!("{commands:?} cannot be applied: {error}"))
    }
}

impl Default for Server {
    fn default() -> Self {
        Self::new()
    }
}
