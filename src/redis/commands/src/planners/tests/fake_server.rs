//! A test server that executes plans on one group's map as a node would, with one log entry per command.

use bytes::Bytes;
use quorate_primitives::Few;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{BatchBuilder, Command, Condition, Content, Expiry, Replies, Set};
use quorate_state::map::{Entry, Lookup, TtlMap, ValuePart};

use super::super::args::arity_error;
use super::super::spec::DataCommand;
use super::super::{find, find_step};
use super::{CONTEXT, TIME_MS};
use crate::plan::{Applied, Context, Plan, PopPlan, ReadResult};
use crate::protocol::Value;

pub(super) struct Server {
    map: TtlMap,
    context: Context,
    time_ms: u64,
    /// How far the wall clock of the node that plans the commands is ahead of the leader's.
    pub(super) skew_ms: i64,
}

impl Server {
    pub(super) fn new() -> Self {
        Self { map: TtlMap::owning_all(), context: CONTEXT, time_ms: TIME_MS, skew_ms: 0 }
    }

    /// Advances both clocks.
    pub(super) fn advance_ms(&mut self, ms: u64) {
        self.time_ms += ms;
        self.context.wall_ms = self.context.wall_ms.plus_ms(ms);
    }

    /// Returns a key's version, or `None` if it is missing.
    pub(super) fn version(&self, key: &str) -> Option<u64> {
        self.entry(&test_key(key), &ValuePart::Metadata).map(|entry| entry.version)
    }

    /// Returns a key's content type, or `None` if it is missing.
    pub(super) fn content(&self, key: &str) -> Option<Content> {
        self.entry(&test_key(key), &ValuePart::Metadata).map(|entry| entry.content)
    }

    /// Writes a key as the HTTP API does.
    pub(super) fn put_json(&mut self, key: &str, json: &'static str) {
        let value = Bytes::from_static(json.as_bytes());
        let content = Content::Json;
        let expiry = Expiry::Never;
        let condition = Condition::None;
        self.apply_command(&Command::Set(Set { key: test_key(key), value, content, expiry, condition }));
    }

    fn entry(&self, key: &Key, part: &ValuePart) -> Option<Entry> {
        match self.map.get_part(key, part) {
            Lookup::Hit(entry) => Some(entry),
            Lookup::Miss => None,
            Lookup::NotOwner => panic!("the map owns every slot"),
        }
    }

    /// Executes a command line, quoted as for `redis-cli`, and returns the reply.
    pub(super) fn call(&mut self, line: &str) -> Value {
        self.call_args(&split_args(line))
    }

    pub(super) fn call_args(&mut self, args: &[Bytes]) -> Value {
        let command = find(&args[0]).unwrap_or_else(|| panic!("no command {:?}", args[0]));
        if !command.spec.accepts_arity(args.len()) {
            return arity_error(command.spec.name);
        }
        self.execute(command, &args[1..])
    }

    fn execute(&mut self, command: &DataCommand, args: &[Bytes]) -> Value {
        let context = Context { wall_ms: self.context.wall_ms.shifted(self.skew_ms), ..self.context };
        match command.plan(&context, args) {
            Ok(plan) => self.execute_plan(plan),
            Err(error) => error,
        }
    }

    fn execute_plan(&mut self, plan: Plan) -> Value {
        let context = self.context;
        match plan {
            Plan::Immediate(reply) => reply,
            Plan::Read { reads, builder } => {
                self.apply(None);
                let time_ms = self.map.time_ms();
                let found =
                    reads.iter().map(|(key, part)| ReadResult { entry: self.entry(key, part), time_ms });
                builder.build(&context, &mut found.collect::<Vec<_>>())
            }
            Plan::Write { commands, builder } => {
                let applied = commands.iter().map(|command| self.apply_command(command)).collect();
                builder.build(&context, applied)
            }
            Plan::Pop(takes, nothing) => {
                let mut replies = takes.into_iter().map(|PopPlan { command, builder }| {
                    self.execute_plan(Plan::Write { commands: Few::from([command]), builder })
                });
                replies.find(|reply| !reply.is_null()).unwrap_or(nothing)
            }
            Plan::Steps(steps) => {
                let mut call = |name: &'static str, arguments: Vec<Bytes>| match self
                    .execute(find_step(name).unwrap(), &arguments)
                {
                    failed @ Value::Error(_) => Err(failed),
                    reply => Ok(reply),
                };
                steps.run(&mut call).unwrap_or_else(|failed| failed)
            }
            Plan::Wait(wait) => panic!("{wait:?} needs a node"),
            Plan::Keyspace(keyspace) => panic!("{keyspace:?} is about all groups"),
        }
    }

    fn apply_command(&mut self, command: &Command) -> Applied {
        let Replies { time_ms, mut replies } = self.apply(Some(command));
        Applied { reply: replies.remove(0), time_ms }
    }

    fn apply(&mut self, command: Option<&Command>) -> Replies {
        let mut packer = BatchBuilder::new();
        if let Some(command) = command {
            packer.push(command);
        }
        self.map.apply(&packer.finish(GroupTime::from_ms(self.time_ms), self.context.wall_ms)).unwrap()
    }
}

fn test_key(key: &str) -> Key {
    Key::new(CONTEXT.namespace, key.as_bytes()).unwrap()
}

/// Splits a line into arguments at spaces. An argument must be in `"…"` if it is empty or contains `\xHH`,
/// `\"`, an escaped newline or a space.
pub(super) fn split_args(line: &str) -> Vec<Bytes> {
    let mut args = Vec::new();
    let mut rest = line;
    while !rest.is_empty() {
        let (arg, remainder) = match rest.strip_prefix('"') {
            Some(quoted) => unquoted(quoted),
            None => {
                let (arg, remainder) = rest.split_once(' ').unwrap_or((rest, ""));
                (arg.as_bytes().to_vec(), remainder)
            }
        };
        args.push(arg.into());
        rest = remainder.trim_start();
    }
    args
}

fn unquoted(quoted: &str) -> (Vec<u8>, &str) {
    let mut arg = Vec::new();
    let mut rest = quoted;
    loop {
        let (taken, len) = match rest.as_bytes() {
            [b'"', ..] => return (arg, &rest[1..]),
            [b'\\', b'x', ..] => (u8::from_str_radix(&rest[2..4], 16).unwrap(), 4),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', other, ..] => (*other, 2),
            [byte, ..] => (*byte, 1),
            [] => panic!("no end of {quoted}"),
        };
        arg.push(taken);
        rest = &rest[len..];
    }
}
