//! Executes Redis commands for the `store complexity` benchmark. As in a node, each command is planned
//! (translated into reads and state machine commands) and applied to a map, but there is no Raft log and no
//! network.

use anyhow::{Context as _, bail};
use bytes::Bytes;
use quorate_commands::plan::{Applied, Context, KeyspaceOp, Plan, ReadResult};
use quorate_commands::planners::spec::DataCommand;
use quorate_commands::planners::{find, find_step};
use quorate_commands::protocol::Value;
use quorate_primitives::Few;
use quorate_primitives::key::Key;
use quorate_primitives::limits::IDEMPOTENCY_TTL_MS;
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use quorate_primitives::slot::SLOTS;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{
    BatchBuilder, Command, Flush, Guarded, IdempotencyRecord, RecordTerms, Rejection, Reply,
};
use quorate_state::map::{DryRun, Lookup, Position, ScanRequest, SlotSet, TtlMap, TtlPolicies, ValuePart};

/// The group time in every log entry. It stands still, so that no TTL runs out.
const TIME_MS: u64 = 1_000;
/// The Unix time that commands with an absolute time, such as `EXPIREAT`, are compared with.
const WALL_MS: u64 = 1_800_000_000_000;

pub(super) struct Executor {
    map: TtlMap,
    context: Context,
}

impl Executor {
    pub(super) fn new() -> Self {
        let context = Context {
            namespace: 0,
            databases: 16,
            value_bytes_max: VALUE_BYTES_CEILING,
            wall_ms: UnixTime::from_ms(WALL_MS),
            seed: 0,
            caller: 0,
        };
        Self { map: TtlMap::owning_all(), context }
    }

    /// Returns a copy-on-write copy. No key may have an expiry time, because the copy has no expiry index.
    pub(super) fn fork(&self) -> Self {
        Self { map: self.map.frozen_view(), context: self.context }
    }

    /// Executes a command. An error reply is returned as `Err`, because the time of a failed command says
    /// nothing about its complexity.
    pub(super) fn call(&mut self, arguments: &[Bytes]) -> anyhow::Result<Value> {
        let (name, rest) = arguments.split_first().context("the command is empty")?;
        let command = find(name).with_context(|| format!("unknown command {name:?}"))?;
        anyhow::ensure!(
            command.spec.accepts_arity(arguments.len()),
            "wrong number of arguments for {name:?}"
        );
        self.context.seed += 1;
        match self.execute(command, rest) {
            Value::Error(error) => bail!("{name:?} failed: {error}"),
            reply => Ok(reply),
        }
    }

    fn execute(&mut self, command: &DataCommand, arguments: &[Bytes]) -> Value {
        let context = self.context;
        let plan = match command.plan(&context, arguments) {
            Ok(plan) => plan,
            Err(error) => return error,
        };

        match plan {
            Plan::Immediate(reply) => reply,
            Plan::Read { reads, builder } => builder.build(
                &context,
                &mut reads.iter().map(|(key, part)| self.read(key, part)).collect::<Vec<_>>(),
            ),
            Plan::Write { mut commands, builder } => {
                // In a server, the node fills in the memory budget of an idempotent command. Here it is
                // unlimited.
                if let [Command::Guarded(Guarded { request: Some(request), .. })] = &mut commands[..] {
                    request.terms =
                        RecordTerms { ttl_ms: IDEMPOTENCY_TTL_MS, budget_bytes: u64::MAX, ..request.terms };
                }
                builder
                    .build(&context, commands.iter().map(|command| self.write_unwrapped(command)).collect())
            }
            Plan::Pop(pops, nothing) => {
                let mut replies = pops
                    .into_iter()
                    .map(|pop| pop.builder.build(&context, Few::from([self.write(&pop.command)])));
                replies.find(|reply| !reply.is_null()).unwrap_or(nothing)
            }
            Plan::Steps(steps) => {
                let mut call = |name: &'static str, arguments: Vec<Bytes>| match self
                    .execute(find_step(name).expect("a step is a command"), &arguments)
                {
                    failed @ Value::Error(_) => Err(failed),
                    reply => Ok(reply),
                };
                steps.run(&mut call).unwrap_or_else(|failed| failed)
            }
            Plan::Wait(_) => Value::err("the command needs a node"),
            Plan::Keyspace(operation) => Value::count(self.on_keyspace(&operation)),
        }
    }

    fn read(&self, key: &Key, part: &ValuePart) -> ReadResult {
        let entry = match self.map.get_part(key, part) {
            Lookup::Hit(entry) => Some(entry),
            _ => None,
        };
        ReadResult { entry, time_ms: GroupTime::from_ms(TIME_MS) }
    }

    /// Like [`Self::write`], but converts a stored result to the reply of its command, as a node does.
    fn write_unwrapped(&mut self, command: &Command) -> Applied {
        let mut applied = self.write(command);
        if let (Command::Guarded(guarded), Reply::Stored(record)) = (command, &applied.reply) {
            let record = IdempotencyRecord::decode(record.clone()).expect("a new record decodes");
            applied.reply = guarded.shape.reply(record.result);
        }
        applied
    }

    fn write(&mut self, command: &Command) -> Applied {
        let mut batch = BatchBuilder::new();
        batch.push(command);
        let applied = self.map.apply(&batch.finish(GroupTime::from_ms(TIME_MS), UnixTime::from_ms(WALL_MS)));
        let mut reply = applied.expect("a batch that was just built decodes").replies.remove(0);
        if reply == Reply::Rejected(Rejection::TooCostly) {
            // A node computes such a command outside the log, on a copy of its keys.
            let mut copy = DryRun::new(GroupTime::from_ms(TIME_MS), &TtlPolicies::new());
            for key in command.keys() {
                copy.add(key, self.read(key, &ValuePart::Full).entry, GroupTime::from_ms(TIME_MS));
            }
            reply = copy.run(command);
        }
        Applied { reply, time_ms: GroupTime::from_ms(TIME_MS) }
    }

    /// Executes one group's part of a command on the whole keyspace, such as `SCAN`. Returns the number of
    /// keys that it found.
    fn on_keyspace(&mut self, operation: &KeyspaceOp) -> usize {
        match operation {
            KeyspaceOp::Scan(scan) => self.scan(scan.limit),
            KeyspaceOp::Keys(_) => self.scan(usize::MAX),
            KeyspaceOp::Random => self.scan(1),
            // The statistics are not in the map.
            KeyspaceOp::Accesses(..) | KeyspaceOp::MemoryStats => 0,
            KeyspaceOp::Size => self.map.key_count() as usize,
            KeyspaceOp::Flush | KeyspaceOp::FlushAll => {
                let namespace = (*operation == KeyspaceOp::Flush).then_some(0);
                self.write(&Command::Flush(Flush { namespace, slots: SlotSet::all() }));
                0
            }
        }
    }

    fn scan(&self, limit: usize) -> usize {
        let mut found = 0;
        let mut next = Some(Position::default());
        while let Some(from) = next.filter(|_| found < limit) {
            let request = ScanRequest {
                namespace: 0,
                slots: vec![(0, SLOTS - 1)],
                from,
                prefix: Vec::new(),
                limit,
                bytes: usize::MAX,
                values: false,
            };
            let page = self.map.view().scan(&request).expect("the map owns every slot");
            found += page.found.len();
            next = page.next;
        }
        found
    }
}

#[cfg(test)]
impl Executor {
    /// Returns the state machine commands that a Redis command puts into the log inside `MULTI`. There are
    /// none if the command always runs outside the log.
    pub(super) fn logged_commands(&self, arguments: &[Bytes]) -> Vec<Command> {
        let get = |(key, part)| Command::Get(quorate_state::command::Get { key, part });
        match find(&arguments[0]).unwrap().plan(&self.context, &arguments[1..]).unwrap() {
            Plan::Read { reads, .. } => reads.into_iter().map(get).collect(),
            Plan::Write { commands, .. } if commands.iter().any(Command::may_be_too_costly) => Vec::new(),
            Plan::Write { commands, .. } if matches!(commands[..], [Command::Guarded(_)]) => Vec::new(),
            Plan::Write { commands, .. } => commands
                .into_iter()
                .flat_map(
                    |command| if let Command::Txn(txn) = command { txn.commands } else { vec![command] },
                )
                .collect(),
            Plan::Immediate(_) | Plan::Pop(..) | Plan::Steps(_) | Plan::Keyspace(_) | Plan::Wait(_) => {
                Vec::new()
            }
        }
    }

    /// Applies one log entry.
    pub(super) fn apply(&mut self, commands: &[Command]) -> Vec<Reply> {
        let mut batch = BatchBuilder::new();
        for command in commands.iter() {
            batch.push(command);
        }
        self.map
            .apply(&batch.finish(GroupTime::from_ms(TIME_MS), UnixTime::from_ms(WALL_MS)))
            .unwrap()
            .replies
    }

    pub(super) fn map(&self) -> &TtlMap {
        &self.map
    }
}
