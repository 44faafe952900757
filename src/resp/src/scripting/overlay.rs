//! What a script sees and changes while it runs: copies of the entries it has asked for.
//!
//! Nothing is changed in the cluster before [`Workspace::commit`]. That succeeds only if everything that was read is
//! still so. Then all of it took effect at that moment.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use quorate_state::budget::ReplyBudget;
use quorate_state::command::{Access, Command, Condition, Rejection, Reply, Txn};
use quorate_base::key::Key;
use quorate_state::map::{Entry, Trial, ValuePart};
use quorate_base::slot::Slot;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::lua::budget::LimitExceeded;
use super::scheduler::panicked;
use quorate_net::auth::{Caller, Denied};
use quorate_util::clock;
use quorate_common::config::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::{SCRIPT_DATA_BYTES_MAX, SCRIPT_KEYS_MAX, SCRIPT_WRITE_BYTES_MAX};
use quorate_node::{ChannelMessage, Node, Read};
use quorate_util::random;
use quorate_redis::commands;
use quorate_redis::commands::collections::refusal_in_script;
use quorate_redis::commands::spec::{DataCommand, Spec};
use quorate_redis::protocol::encode::RespVersion;
use quorate_redis::plan::{Applied, Context, Found, Plan, TakePlan};
use quorate_common::Few;
use crate::server;
use crate::server::{Server, connection};
use crate::command_table;
use crate::command_table::{Known, What};
use quorate_redis::protocol::Value;
use quorate_redis::errors;
use crate::acl;

/// The error for a write by a read-only script.
const READ_ONLY: &str = "Write commands are not allowed from read-only scripts.";

/// The client for which commands are carried out.
#[derive(Debug, Clone)]
pub(super) struct Actor {
    pub(super) caller: Result<Caller, Denied>,
    /// The slot in which all keys must be, for a client of Redis Cluster.
    pub(super) slot: Option<Slot>,
}

/// A state of a workspace to which it can be rolled back.
#[derive(Debug, Clone, Copy)]
pub(super) struct Savepoint {
    commands: usize,
    messages: usize,
}

/// Entries that were read, and what commands made of them.
pub(crate) struct Workspace {
    node: Node,
    runtime: Handle,
    deadline: Instant,
    /// When the current script or transaction must stop. It is never after `deadline`.
    time_limit: Instant,
    consistency: Consistency,
    trial: Trial,
    /// What goes out once everything has taken effect.
    messages: Vec<ChannelMessage>,
    /// Limits the memory of buffered writes and messages. A rollback refunds nothing.
    write_budget: ReplyBudget,
    /// The conditions that hold as long as nobody changes what was read.
    read: Vec<(Key, Condition)>,
    /// How many times entries were read.
    looks: usize,
    /// The reason why nothing may be committed. A script cannot clear it by catching the error.
    failed: Option<Value>,
    actor: Actor,
    context: Context,
    is_read_only: bool,
    /// The version by whose rules the script gets answers.
    pub(crate) protocol: RespVersion,
}

impl Workspace {
    /// Creates an empty workspace. Entries are read with this consistency.
    pub(super) fn new(
        node: Node,
        (actor, context): (Actor, Context),
        consistency: Consistency,
        deadline: Instant,
    ) -> Self {
        let trial = Trial::new(clock::wall_ms(), &node.lifetimes());
        Self {
            node,
            trial,
            runtime: Handle::current(),
            deadline,
            time_limit: deadline,
            consistency,
            messages: Vec::new(),
            write_budget: ReplyBudget::new(SCRIPT_WRITE_BYTES_MAX),
            read: Vec::new(),
            looks: 0,
            failed: None,
            actor,
            context,
            is_read_only: false,
            protocol: RespVersion::default(),
        }
    }

    /// Carries out what follows for another client, or in another context.
    pub(super) fn begin(&mut self, actor: &Actor, context: Context, is_read_only: bool) {
        self.actor = actor.clone();
        self.context = Context { wall_ms: self.trial.time_ms(), ..context };
        self.is_read_only = is_read_only;
        self.protocol = RespVersion::default();
    }

    /// Returns the deadline of the request.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Lets the following commands run for `limit` in total, but not past the deadline.
    pub(super) fn limit_time(&mut self, limit: Option<Duration>) {
        self.time_limit = limit.map_or(self.deadline, |limit| self.deadline.min(Instant::now() + limit));
    }

    /// Returns when the current script or transaction must stop.
    pub(crate) fn time_limit(&self) -> Instant {
        self.time_limit
    }

    /// Fails once the time limit has passed.
    pub(super) fn check_time(&self) -> Result<(), LimitExceeded> {
        if Instant::now() < self.time_limit { Ok(()) } else { Err(LimitExceeded::Time) }
    }

    /// Returns the current state, for [`Self::go_back`].
    pub(super) fn done(&self) -> Savepoint {
        Savepoint { commands: self.trial.done(), messages: self.messages.len() }
    }

    /// Rolls back the writes since a savepoint, and discards the messages that were published since.
    pub(super) fn go_back(&mut self, savepoint: Savepoint) {
        self.trial.go_back(savepoint.commands);
        self.messages.truncate(savepoint.messages);
    }

    /// Sends the messages that were published.
    pub(super) async fn publish(self) {
        if let (false, Some(redis)) = (self.messages.is_empty(), self.node.redis()) {
            redis.publish(self.messages).await;
        }
    }

    /// Returns the keys that were read.
    pub(super) fn into_keys(self) -> Vec<Key> {
        self.read.into_iter().map(|(key, _)| key).collect()
    }

    /// Returns the reason why nothing may be committed, if there is one.
    pub(super) fn failed(&self) -> Option<&Value> {
        self.failed.as_ref()
    }

    /// Reads those of these keys that were not read yet.
    ///
    /// # Errors
    /// The answer that tells the client why not.
    pub(super) async fn load(&mut self, keys: impl IntoIterator<Item = Key>) -> Result<(), Value> {
        let mut keys: Vec<Key> = keys.into_iter().filter(|key| !self.trial.has(key)).collect();
        keys.sort_unstable();
        keys.dedup();
        if keys.is_empty() {
            return Ok(());
        }
        if self.read.len() + keys.len() > SCRIPT_KEYS_MAX || self.trial.bytes() > SCRIPT_DATA_BYTES_MAX {
            return Err(Value::err("the script reads and writes more than fits into one transaction"));
        }
        let (consistency, max_staleness, part) = (self.consistency, None, ValuePart::Whole);
        let reads =
            keys.iter().map(|key| Read { key: key.clone(), consistency, max_staleness, part: part.clone() });
        let found = self.node.read_together(reads.collect(), self.deadline).await;
        self.looks += 1;
        for (key, found) in keys.into_iter().zip(found) {
            let found = found.map_err(|error| errors::answer(&error))?;
            self.read.push((key.clone(), found.unchanged()));
            // A local answer has the time of the last log entry, which may be a second ago.
            let now_ms = found.time_ms.max(self.node.time_of(found.group));
            let before_ms = found
                .entry
                .as_ref()
                .and_then(|entry| entry.deadline)
                .map_or(now_ms, |due| due.saturating_sub(1));
            self.trial.add(&key, found.entry, now_ms.min(before_ms).max(found.time_ms));
        }
        Ok(())
    }

    /// Carries out a command of a script.
    pub(crate) fn call(&mut self, words: &[bytes::Bytes]) -> Value {
        // Lua would convert a panic into an error that the script can catch, and then commit half of a command.
        match catch_unwind(AssertUnwindSafe(|| self.called(words))) {
            Ok(result) => result.unwrap_or_else(|refused| refused),
            Err(_) => self.fail(panicked()),
        }
    }

    /// Prevents the commit. Returns the reason.
    fn fail(&mut self, reason: Value) -> Value {
        self.failed.get_or_insert(reason).clone()
    }

    /// Charges bytes that stay in memory until the commit.
    fn charge_write(&mut self, bytes: usize) -> Result<(), Value> {
        if self.write_budget.charge(bytes).is_ok() {
            return Ok(());
        }
        Err(self.fail(Value::err(format_args!(
            "writes and messages exceed the limit of {SCRIPT_WRITE_BYTES_MAX} bytes for one script or \
             transaction; split the work into smaller requests. Nothing was changed"
        ))))
    }

    /// Applies a command to the copies of its keys. `prepaid_bytes` were charged for its arguments.
    fn apply(&mut self, command: &Command, prepaid_bytes: usize) -> Result<Applied, Value> {
        if self.is_read_only && command.uses().any(|(_, access)| access != Access::Reads) {
            return Err(Value::err(READ_ONLY));
        }
        let bytes_before = self.trial.bytes();
        let reply = self.trial.run(command);
        // A short command such as `SETRANGE` can create a large value. The decoded value of a `RESTORE` is kept for the
        // commit even if it replaces one of the same size.
        let mut growth = self.trial.bytes().saturating_sub(bytes_before) as usize;
        if let Command::Set(_) = command {
            growth = growth.max(command.bytes());
        }
        if growth > prepaid_bytes {
            self.charge_write(growth - prepaid_bytes)?;
        }
        Ok(Applied { reply, time_ms: self.trial.time_ms() })
    }

    /// Charges the arguments of a write, which are kept for the commit. Returns their bytes.
    fn charge_arguments(&mut self, arguments: &[bytes::Bytes]) -> Result<usize, Value> {
        let used_before = self.write_budget.used_bytes();
        for argument in arguments {
            self.charge_write(argument.len())?;
        }
        Ok(self.write_budget.used_bytes() - used_before)
    }

    fn called(&mut self, words: &[bytes::Bytes]) -> Result<Value, Value> {
        let known = self.admit(words)?;
        match known.what {
            What::Data(command) => self.run(command, &words[1..]),
            What::Server(Server::Echo) => Ok(connection::echo(&words[1..])),
            What::Server(Server::Ping) => Ok(connection::ping(&words[1..])),
            What::Server(Server::Time) => Ok(server::time(self.context.wall_ms)),
            What::Server(Server::Publish) => {
                let called = (known.what, known.spec);
                acl::check_command(
                    self.node.gate(),
                    &self.actor.caller,
                    called,
                    &self.context,
                    &words[1..],
                )?;
                self.charge_arguments(words)?;
                self.messages.push((words[1].clone(), words[2].clone()));
                Ok(Value::Int(0))
            }
            What::Server(Server::Select) => {
                self.context.namespace = connection::chosen(&self.context, &words[1..])?;
                Ok(Value::OK)
            }
            What::Server(_) => Err(Value::err("This Redis command is not allowed from script")),
        }
    }

    fn admit(&self, words: &[bytes::Bytes]) -> Result<&'static Known, Value> {
        let known = command_table::find(&words[0]);
        let unknown = || Value::err("Unknown Redis command called from script");
        let known = known.ok_or_else(unknown)?;
        let called = match (known.spec.resolve(&words[1..]), known.what) {
            (Some(called), _) => called,
            // Redis has subcommands that Quorate lacks, such as `CLUSTER RESET`, and forbids them in scripts.
            (None, What::Server(_)) => known.spec,
            (None, What::Data(_)) => return Err(unknown()),
        };
        if !called.takes(words.len()) {
            return Err(Value::err("Wrong number of args calling Redis command from script"));
        }
        // Redis checks the arguments of XREADGROUP only after it has checked for a write.
        let is_refused_write = self.is_read_only && known.spec.name == "xreadgroup";
        if !is_refused_write && let Some(refusal) = refusal_in_script(known.spec, &words[0], &words[1..]) {
            return Err(refusal);
        }
        // A read-only script may be executed twice after a lost response, so it must not publish either.
        if self.is_read_only && (known.spec.writes() || matches!(known.what, What::Server(Server::Publish))) {
            return Err(Value::err(READ_ONLY));
        }
        Ok(known)
    }

    /// Returns whether the client may call a command, or `None` if there is no such command.
    pub(crate) fn may_call(&self, words: &[bytes::Bytes]) -> Option<bool> {
        let known = command_table::find(&words[0])?;
        let gate = self.node.gate();
        let called = (known.what, known.spec);
        let may = acl::check_command(gate, &self.actor.caller, called, &self.context, &words[1..]);
        Some(match known.what {
            What::Data(command) => may.is_ok() && self.plan(command, &words[1..]).is_ok(),
            What::Server(_) => may.is_ok(),
        })
    }

    fn plan(&self, command: &DataCommand, arguments: &[bytes::Bytes]) -> Result<Plan, Value> {
        let context = Context { chance: random::bits64(), ..self.context };
        let plan = command.plan(&context, arguments)?;
        acl::check_plan(self.node.gate(), &self.actor.caller, &command.spec, &self.context, &plan)?;
        Ok(plan)
    }

    /// Carries out a command about data.
    ///
    /// # Errors
    /// The answer to a command that was not carried out.
    pub(super) fn run(&mut self, command: &DataCommand, arguments: &[bytes::Bytes]) -> Result<Value, Value> {
        self.check_time().map_err(Value::err)?;
        let plan = self.plan(command, arguments)?;
        let time_ms = self.trial.time_ms();
        match plan {
            Plan::Now(value) => Ok(value),
            Plan::Read { keys, part, shape } => {
                self.need(keys.iter())?;
                let mut budget = ReplyBudget::default();
                let mut found = Few::new();
                for key in &keys {
                    self.check_time().map_err(Value::err)?;
                    let entry = self.trial.entry(key, &part);
                    budget.charge(entry.as_ref().map_or(0, Entry::plain_bytes)).map_err(Value::err)?;
                    found.push(Found { entry, time_ms });
                }
                Ok(shape.answer(&self.context, found))
            }
            Plan::Write { commands, shape } => {
                self.need(commands.iter().flat_map(Command::keys))?;
                let prepaid_bytes = self.charge_arguments(arguments)?;
                let mut applied = Few::new();
                for command in &commands {
                    applied.push(self.apply(command, prepaid_bytes)?);
                }
                Ok(shape.answer(&self.context, applied))
            }
            Plan::Take(takes, nothing) => {
                let prepaid_bytes = self.charge_arguments(arguments)?;
                for TakePlan { command, shape } in takes {
                    self.need(command.keys())?;
                    let applied = Few::from([self.apply(&command, prepaid_bytes)?]);
                    match shape.answer(&self.context, applied) {
                        answer if answer.is_null() => {}
                        answer => return Ok(answer),
                    }
                }
                Ok(nothing)
            }
            Plan::Steps(steps) => {
                let done = self.done();
                let answer = steps.run(&mut |name, arguments| self.step(name, &arguments));
                if answer.is_err() {
                    self.go_back(done);
                }
                answer
            }
            Plan::Keyspace(_) => Err(about_all_keys(&command.spec)),
        }
    }

    /// Carries out a step of a command.
    fn step(&mut self, name: &str, arguments: &[bytes::Bytes]) -> Result<Value, Value> {
        let command = commands::find_step(name).ok_or_else(|| Value::err("a step that does not exist"))?;
        match self.run(command, arguments)? {
            failed @ Value::Error(_) => Err(failed),
            answer => Ok(answer),
        }
    }

    /// Reads what a command needs, while the thread waits.
    fn need<'k>(&mut self, keys: impl Iterator<Item = &'k Key>) -> Result<(), Value> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        let missing: Vec<Key> = keys.filter(|key| !self.trial.has(key)).cloned().collect();
        if missing.is_empty() {
            return Ok(());
        }
        if let Some(slot) = self.actor.slot
            && missing.iter().any(|key| key.slot() != slot)
        {
            let refused = "Script attempted to access a non local key in a cluster node";
            return Err(Value::err(refused));
        }
        let loaded = self.runtime.clone().block_on(self.load(missing));
        loaded.map_err(|failed| self.fail(failed))
    }

    /// Lets everything take effect, if all that was read is still so. Returns whether it was. `watched` are further
    /// conditions.
    ///
    /// # Errors
    /// Fails as a write does.
    pub(super) async fn commit(&self, watched: &[(Key, Condition)]) -> Result<bool> {
        let commands = self.trial.commands();
        let watched: Vec<_> = self.read.iter().chain(watched).cloned().collect();
        if commands.is_empty() {
            // What was read in one look was so at one moment.
            let is_sure =
                self.consistency != Consistency::Local && self.looks == 1 && watched.len() == self.read.len();
            return if watched.is_empty() || is_sure {
                Ok(true)
            } else {
                self.node.are_unchanged(&watched, self.deadline).await
            };
        }
        let written = self.node.write(Command::Txn(Txn { watched, commands }), self.deadline).await?;
        match written.reply {
            Reply::Many(_) => Ok(true),
            Reply::Rejected(Rejection::VersionMismatch { .. }) => Ok(false),
            Reply::Rejected(rejection) => Err(Error::not_applied(ErrorKind::TooLarge, rejection.to_string())),
            _ => Err(Error::unknown(ErrorKind::Internal, "the transaction was answered by something else")),
        }
    }
}

fn about_all_keys(spec: &Spec) -> Value {
    let name = spec.name.to_ascii_uppercase();
    Value::err(format_args!("{name} is not supported within scripts: it is about the keys of all groups"))
}
