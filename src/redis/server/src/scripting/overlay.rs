//! The transaction overlay of a running script: private copies of the keys that it has accessed, with its
//! buffered writes.
//!
//! A script runs on a worker thread, and each of its `redis.call`s is executed here. A key is loaded from
//! the cluster when it is first used, and added to the *read set*. The command then runs on the copy in
//! `scratch`. A large collection is loaded without its elements (it is *omitted*); see `remote.rs`. `MULTI`
//! blocks and commands that cannot go directly through the Raft log use an overlay in the same way.
//!
//! Nothing changes in the cluster until [`Overlay::commit`], which succeeds only if every key that was read
//! is unchanged. The script then takes effect atomically at that moment. Otherwise the scheduler makes
//! another attempt with a new overlay. It first *latches* the keys, which makes other writes to them wait.

mod keyspace;
mod memory;
mod remote;
mod server_commands;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::{Caller, Denied};
use quorate_cluster::ClusterNode;
use quorate_commands::plan::{Applied, Context, Plan, PopPlan, ReadResult};
use quorate_commands::planners;
use quorate_commands::planners::collections::script_rejection;
use quorate_commands::planners::spec::{DataCommand, Spec};
use quorate_commands::protocol::Value;
use quorate_config::Consistency;
use quorate_lua::limits::SCRIPT_TIME_MAX;
use quorate_lua::{LimitExceeded, MemoryPolicy, ScriptHost};
use quorate_node::{
    Delegation, ExpiryLock, Latches, OptimisticTxn, Read, ReadOk, RequestContext, TransferCharge,
};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{REPLY_BYTES_MAX, SMALL_COLLECTION_BYTES_MAX};
use quorate_primitives::mutant;
use quorate_primitives::slot::Slot;
use quorate_primitives::{Few, GroupId};
use quorate_runtime::{clock, random};
use quorate_state::command::{Access, Command, Condition, Content, Rejection, Reply, Txn};
use quorate_state::map::{DryRun, Entry, ValuePart};
use quorate_state::reply_budget::ReplyBudget;
use tokio::runtime::Handle;
use tokio::time::Instant;

use self::memory::MemoryCheck;
use super::scheduler::{deadline_exceeded, panicked};
use crate::audit::{Action, ScriptAudit};
use crate::command_table::{CommandEntry, CommandKind};
use crate::commit_order::{Message, Publication};
use crate::limits::{
    SCRIPT_DATA_BYTES_MAX, SCRIPT_KEYS_MAX, SCRIPT_REMOTE_KEYS_MAX, SCRIPT_REPEATED_SOURCE_BYTES_MAX,
    SCRIPT_WRITE_BYTES_MAX,
};
use crate::server::{ServerCommand, connection};
use crate::{acl, command_table, commit_order, databases, server};

pub(super) use self::memory::out_of_memory;
pub(super) use self::server_commands::Origin;

const READ_ONLY: &str = "Write commands are not allowed from read-only scripts.";

fn unknown_command() -> Value {
    Value::err(crate::reply::UNKNOWN_IN_SCRIPT)
}

fn too_large_for_node(bytes_max: usize) -> Value {
    Value::err(format_args!(
        "the command reads more than the {bytes_max} bytes that this node's memory allows; read less at once, or give the \
         node more memory"
    ))
}

/// The client on whose behalf commands are executed.
#[derive(Debug, Clone)]
pub(super) struct Actor {
    pub(super) caller: Result<Caller, Denied>,
    /// The slot in which all keys must be, for a client of Redis Cluster.
    pub(super) slot: Option<Slot>,
    pub(super) origin: Origin,
}

/// A point to which the buffered writes of a script or transaction can be rolled back.
#[derive(Debug, Clone, Copy)]
pub(super) struct Savepoint {
    commands: usize,
    messages: usize,
}

/// The read set and buffered writes of one attempt of a script or transaction. It is large and often moved,
/// so it is always boxed.
pub(super) struct Overlay {
    node: ClusterNode,
    runtime: Handle,
    deadline: Instant,
    /// When the current script or transaction must stop. It is never after `deadline`.
    time_limit: Instant,
    /// The consistency at which keys are loaded. `Local` reads may be stale, which the commit detects.
    consistency: Consistency,
    /// The copies of the keys, and the commands that have changed them. Its clock stands still.
    scratch: DryRun,
    /// Pub/sub messages, published only after the commit.
    messages: Vec<Message>,
    /// Set by a commit that has messages.
    publication: Option<Publication>,
    /// Limits the memory of buffered writes and messages. A rollback refunds nothing.
    write_budget: ReplyBudget,
    /// The read set: for each key read, the condition that it is unchanged.
    read_set: Vec<(Key, Condition)>,
    /// The limit on the length of `read_set`.
    keys_max: usize,
    /// The total length of the keys in `read_set`. A missing key takes no memory in `scratch`.
    read_key_bytes: u64,
    /// How many requests have loaded keys. The reads of a single request see one state.
    read_requests: usize,
    /// Whether a key is known to have changed since it was read.
    is_outdated: bool,
    /// Keeps the fields of hashes from expiring until the commit; see `lock_expiry`.
    expiry_lock: Option<ExpiryLock>,
    /// Whether a key in the read set is a large collection.
    has_large_collections: bool,
    /// The part of the size of `scratch` that consists of large collections, as they were when read. It is
    /// exempt from the limit on copied bytes, because such collections usually share a replica's memory.
    shared_bytes: u64,
    /// Counts the collections that were fetched from other nodes towards this node's memory.
    fetch_charges: Vec<TransferCharge>,
    /// The size of the largest collection that one command has created. The limits on bytes exempt it.
    largest_result_bytes: usize,
    /// The number of commands that were sent to other nodes so far, as dry runs (which return the reply and
    /// change nothing) on their large collections.
    remote_calls: usize,
    /// Whether a command of a Redis Cluster client has named a key outside that client's slot.
    has_left_slot: bool,
    /// The reason why nothing may be committed. A script cannot clear it by catching the error.
    failed: Option<Value>,
    actor: Actor,
    context: Context,
    is_read_only: bool,
    memory: MemoryCheck,
    /// The record of the current script's audited calls, unless another node has forwarded the script.
    audit: Option<Arc<ScriptAudit>>,
}

impl Overlay {
    pub(super) fn new(
        node: ClusterNode,
        optimistic: &OptimisticTxn<'_>,
        actor: Actor,
        context: Context,
        consistency: Consistency,
        keys_max: usize,
    ) -> Box<Self> {
        let scratch = optimistic.begin_attempt(clock::wall_ms().as_group_time());
        let deadline = optimistic.deadline.at();

        Box::new(Self {
            node,
            scratch,
            runtime: Handle::current(),
            deadline,
            time_limit: deadline,
            consistency,
            messages: Vec::new(),
            publication: None,
            write_budget: ReplyBudget::new(SCRIPT_WRITE_BYTES_MAX),
            read_set: Vec::new(),
            keys_max,
            read_key_bytes: 0,
            read_requests: 0,
            is_outdated: false,
            expiry_lock: None,
            has_large_collections: false,
            shared_bytes: 0,
            fetch_charges: Vec::new(),
            largest_result_bytes: 0,
            remote_calls: 0,
            has_left_slot: false,
            failed: None,
            actor,
            context,
            is_read_only: false,
            memory: MemoryCheck::default(),
            audit: None,
        })
    }

    /// Prepares for the next script or command. Those of several clients may share one overlay.
    pub(super) fn begin(&mut self, actor: &Actor, context: Context, is_read_only: bool) {
        self.actor = actor.clone();
        self.context = Context { wall_ms: self.scratch.time_ms().as_unix_time(), ..context };
        self.is_read_only = is_read_only;
    }

    /// Prepares to record the audited calls of the next script, in place of those of its previous run.
    pub(super) fn begin_audit(&mut self, audit: Option<Arc<ScriptAudit>>) {
        if let Some(audit) = &audit {
            audit.reset();
        }
        self.audit = audit;
    }

    /// Refuses a script whose flags do not let it start while memory is full.
    pub(super) fn admit_script(&mut self, policy: MemoryPolicy) -> Result<(), Value> {
        self.memory.begin_script(&self.node, policy)
    }

    /// Executes a data command that is not part of a script.
    pub(super) fn run_command(
        &mut self,
        command: &'static DataCommand,
        arguments: &[Bytes],
    ) -> Result<Value, Value> {
        self.memory.record_command(&command.spec);
        self.run(command, arguments)
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the context of the dry run. It changes no key, so only the commit needs the clients.
    fn reading(&self) -> RequestContext<'static> {
        RequestContext::internal(self.deadline)
    }

    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    /// Returns the bytes of the writes and messages that wait for the commit.
    pub(super) fn written_bytes(&self) -> usize {
        self.write_budget.used_bytes() + self.largest_result_bytes
    }

    /// Returns the bytes of the copies of keys, without large collections.
    pub(super) fn copied_bytes(&self) -> u64 {
        self.scratch.bytes().saturating_sub(self.shared_bytes + self.largest_result_bytes as u64)
    }

    /// Returns whether the commands have published nothing, and have used only keys of one group. Those of a
    /// Redis Cluster client must also have stayed in its slot.
    pub(super) fn is_confined(&self) -> bool {
        self.messages.is_empty()
            && !self.has_left_slot
            && !self.node.spans_groups(self.read_set.iter().map(|(key, _)| key))
    }

    pub(super) fn has_large_collections(&self) -> bool {
        self.has_large_collections
    }

    /// Lets the following commands run until the deadline, or if `is_limited` for the time limit of a script.
    pub(super) fn limit_time(&mut self, is_limited: bool) {
        let limit =
            self.node.storage().own_config.script_timeout.map_or(SCRIPT_TIME_MAX, Duration::from_millis);
        self.time_limit = if is_limited { self.deadline.min(Instant::now() + limit) } else { self.deadline };
    }

    pub(super) fn time_limit(&self) -> Instant {
        self.time_limit
    }

    pub(super) fn check_time(&self) -> Result<(), LimitExceeded> {
        if Instant::now() < self.time_limit { Ok(()) } else { Err(LimitExceeded::Time) }
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint { commands: self.scratch.savepoint(), messages: self.messages.len() }
    }

    pub(super) fn rollback(&mut self, savepoint: Savepoint) {
        self.scratch.roll_back_to(savepoint.commands);
        self.messages.truncate(savepoint.messages);
    }

    /// Buffers the message of a `PUBLISH` in `MULTI`. Returns its index among the messages.
    pub(super) fn queue_message(&mut self, message: &Message) -> Result<usize, Value> {
        self.charge_write(message.channel.len() + message.text.len())?;
        self.messages.push(message.clone());
        Ok(self.messages.len() - 1)
    }

    pub(super) fn take_messages(&mut self) -> (Option<Publication>, Vec<Message>) {
        (self.publication.take(), std::mem::take(&mut self.messages))
    }

    pub(super) fn into_keys(self) -> Vec<Key> {
        self.read_set.into_iter().map(|(key, _)| key).collect()
    }

    /// Returns the hashes in the read set that have expiring fields. An expiring field changes its hash,
    /// which would cause a conflict, so the next attempt locks them with `lock_expiry`. Only hashes whose
    /// elements this node can read while they are locked are returned.
    pub(super) fn expiring_hashes(&self) -> Vec<Key> {
        let is_readable = |key: &&Key| {
            let is_small = |entry: Entry| entry.len <= SMALL_COLLECTION_BYTES_MAX as u64;
            self.node.local_collection(key, 0).is_some()
                || self.scratch.entry(key, &ValuePart::Metadata).is_some_and(is_small)
        };
        let is_expiring = |key: &&Key| {
            self.node
                .local_collection(key, 0)
                .is_some_and(|entry| entry.content.field_expiry_time().is_some())
        };
        let omitted = self.scratch.added_omitted().filter(is_expiring);
        self.scratch.expiring_hashes().filter(is_readable).chain(omitted).cloned().collect()
    }

    /// Loads latched hashes, and keeps their fields from expiring until the commit.
    pub(super) async fn lock_expiry(&mut self, hashes: &[Key], latches: &Latches) -> Result<(), Value> {
        let (lock, entries) =
            self.node.requests().coordinator.lock_expiry(hashes, latches, self.reading()).await?;
        self.expiry_lock = Some(lock);
        for (key, found) in entries {
            self.add(key, found).await?;
        }
        self.fetch_omitted().await
    }

    /// Loads the elements of all collections, so that the commands need nothing more from the cluster.
    pub(super) async fn fetch_omitted(&mut self) -> Result<(), Value> {
        for key in self.scratch.added_omitted().cloned().collect::<Vec<_>>() {
            self.fetch(&key).await?;
        }
        Ok(())
    }

    /// Returns whether everything that was read is the state of one moment during this request.
    pub(super) fn is_snapshot(&self) -> bool {
        self.consistency != Consistency::Local
            && self.read_requests <= 1
            && !self.is_outdated
            && self.expiry_lock.is_none()
    }

    pub(super) fn failed(&self) -> Option<&Value> {
        self.failed.as_ref()
    }

    /// Loads the keys that are not in the overlay yet.
    ///
    /// # Errors
    /// The error reply if a read fails or the overlay exceeds its limits.
    pub(super) async fn load(&mut self, keys: impl IntoIterator<Item = Key>) -> Result<(), Value> {
        self.load_with(keys, None).await
    }

    /// Like [`Self::load`], but `too_large` replaces the error reply of every size limit.
    async fn load_with(
        &mut self,
        keys: impl IntoIterator<Item = Key>,
        too_large: Option<&Value>,
    ) -> Result<(), Value> {
        let mut keys: Vec<Key> = keys.into_iter().filter(|key| !self.scratch.has(key)).collect();
        keys.sort_unstable();
        keys.dedup();
        if keys.is_empty() {
            return Ok(());
        }

        if self.read_set.len() + keys.len() > self.keys_max
            || self.copied_bytes().max(self.read_key_bytes) > SCRIPT_DATA_BYTES_MAX
        {
            let detail = format!(
                "the script accesses too many keys or too much data for one transaction: the limits are \
                 {SCRIPT_KEYS_MAX} keys and {SCRIPT_DATA_BYTES_MAX} bytes; split it"
            );
            return Err(too_large.cloned().unwrap_or_else(|| Value::err(detail)));
        }

        // A speculative read may return the value of a transaction that has not committed yet. That is
        // safe, because reads at `Local` consistency are always validated.
        let is_validated = self.consistency == Consistency::Local;
        let part = if is_validated { ValuePart::Speculative } else { ValuePart::UnlessLarge };
        let read = |key: &Key| Read::new(key.clone(), self.consistency, part.clone());
        let reads: Vec<Read> = keys.iter().map(read).collect();
        let found = match self.consistency {
            Consistency::Local => self.node.read_optimistically(reads, self.reading()).await,
            _ => self.node.read_consistent(&reads, self.reading()).await,
        };
        self.read_requests += 1;

        for (key, found) in keys.into_iter().zip(found) {
            let found = found.map_err(|error| match too_large {
                Some(reply) if error.kind == ErrorKind::TooLarge => reply.clone(),
                _ => Value::from(error),
            })?;
            self.add(key, found).await?;
        }
        Ok(())
    }

    /// Sets the overlay's time to the wall clock of a group's leader, if this node's clock differs too much
    /// from it. Otherwise this node's clock would decide whether a Unix expiry time has passed, and how
    /// long a stream's entry has been idle. Call this before any key is added.
    fn adopt_leader_clock(&mut self, group: GroupId) {
        if let Some(wall_ms) = self.node.storage().differing_leader_clock(group) {
            self.context.wall_ms = wall_ms;
            self.scratch.set_time(wall_ms.as_group_time());
        }
    }

    /// Adds a key as it was read.
    async fn add(&mut self, key: Key, found: ReadOk) -> Result<(), Value> {
        if self.read_set.is_empty() {
            self.adopt_leader_clock(found.group);
        }

        self.read_set.push((key.clone(), found.unchanged()));
        self.read_key_bytes += key.user_key().len() as u64;
        // The copy keeps the TTL that remains at the time of the read, on the group's own clock. A stale
        // read reports the time of the last log entry, which may be a second old. That time is therefore
        // advanced, but not up to the expiry time of a key that was read as present.
        let now_ms = found.time_ms.max(self.node.storage().time_of(found.group));
        let before_ms = found
            .entry
            .as_ref()
            .and_then(|entry| entry.expiry_time)
            .map_or(now_ms, |expiry_time| expiry_time.minus_ms(1));
        let omitted_version =
            found.entry.as_ref().filter(|entry| entry.is_omitted()).map(|entry| entry.version);
        self.has_large_collections |= omitted_version.is_some();

        // If this node's replica has the omitted collection at the version that was read, share its
        // elements.
        let local = omitted_version.and_then(|version| self.node.local_collection(&key, version));
        self.is_outdated |= local.as_ref().is_some_and(|local| Some(local.version) != omitted_version);
        let local = local.filter(|local| Some(local.version) == omitted_version);
        let is_shared = local.is_some();
        let bytes_before = self.scratch.bytes();
        self.scratch.add(&key, local.or(found.entry), now_ms.min(before_ms).max(found.time_ms));
        if is_shared {
            self.shared_bytes += self.scratch.bytes() - bytes_before;
        } else if omitted_version.is_some() && self.scratch.added_omitted().count() > SCRIPT_REMOTE_KEYS_MAX {
            self.fetch(&key).await?;
        }
        Ok(())
    }

    /// Marks the attempt as failed, so that nothing is committed. Returns `reason`.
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
        if command.may_be_too_costly()
            && self.repeated_source_bytes(command) > SCRIPT_REPEATED_SOURCE_BYTES_MAX as u64
        {
            let reply = Reply::Rejected(Rejection::OverBudget);
            return Ok(Applied { reply, time_ms: self.scratch.time_ms() });
        }

        if let Some(reply) = self.apply_remotely(command)? {
            return Ok(Applied { reply, time_ms: self.scratch.time_ms() });
        }

        let bytes_before = self.scratch.bytes();
        let reply = self.scratch.run(command);
        // A short command such as `SETRANGE` can create a large value. The decoded value of a `RESTORE` is
        // kept for the commit even if it replaces one of the same size.
        let mut growth = self.scratch.bytes().saturating_sub(bytes_before) as usize;
        if let Command::Set(_) = command {
            growth = growth.max(command.bytes());
        }

        // Only the largest created collection is exempt, so the previous largest is charged in its place.
        if growth > self.largest_result_bytes && self.has_created_collection(command) {
            growth = std::mem::replace(&mut self.largest_result_bytes, growth);
        }

        if growth > prepaid_bytes {
            self.charge_write(growth - prepaid_bytes)?;
        }
        Ok(Applied { reply, time_ms: self.scratch.time_ms() })
    }

    /// Returns whether a command has just replaced the value of a key with a collection.
    fn has_created_collection(&self, command: &Command) -> bool {
        let entry = command.overwritten_key().and_then(|key| self.scratch.entry(key, &ValuePart::Metadata));
        entry.is_some_and(|entry| matches!(entry.content, Content::Collection(_)))
    }

    /// Returns the bytes that a command processes because it names a source key more than once.
    fn repeated_source_bytes(&self, command: &Command) -> u64 {
        let mut seen = BTreeSet::new();
        let repeated = command.uses().filter(|(key, access)| *access == Access::Reads && !seen.insert(*key));
        repeated
            .filter_map(|(key, _)| self.scratch.entry(key, &ValuePart::Metadata))
            .map(|entry| entry.len)
            .sum()
    }

    /// Charges the arguments of a write, which are kept for the commit. Returns their bytes.
    fn charge_arguments(&mut self, arguments: &[Bytes]) -> Result<usize, Value> {
        let used_before = self.write_budget.used_bytes();
        for argument in arguments {
            self.charge_write(argument.len())?;
        }
        Ok(self.write_budget.used_bytes() - used_before)
    }

    fn dispatch(&mut self, args: &[Bytes]) -> Result<Value, Value> {
        let entry = command_table::find(&args[0]).ok_or_else(unknown_command)?;
        let Some(action) = Action::of(entry, args, self.context.namespace) else {
            return self.execute_call(entry, args);
        };

        // Only the client's node logs. No client sees this error, because that node then runs the script.
        let Some(audit) = self.audit.clone() else {
            return Err(self.fail(Value::err("a forwarded script cannot call an audited command")));
        };
        let result = self.execute_call(entry, args);
        let (Ok(reply) | Err(reply)) = &result;
        audit.record_call(action, reply);
        result
    }

    fn execute_call(&mut self, entry: &'static CommandEntry, args: &[Bytes]) -> Result<Value, Value> {
        self.admit(entry, args)?;
        match entry.kind {
            CommandKind::Data(command) => {
                self.memory.admit_call(&self.node, entry.spec.resolve(&args[1..]).unwrap_or(entry.spec))?;
                self.run(command, &args[1..])
            }
            CommandKind::Server(ServerCommand::Echo) => Ok(connection::echo(&args[1..])),
            CommandKind::Server(ServerCommand::Ping) => Ok(connection::ping(&args[1..])),
            CommandKind::Server(ServerCommand::Time) => Ok(server::time(self.context.wall_ms)),

            CommandKind::Server(command @ (ServerCommand::Publish | ServerCommand::Spublish)) => {
                self.charge_arguments(args)?;
                let is_shard = command == ServerCommand::Spublish;

                // The script needs its reply before the message is sent, so only this node's subscribers
                // count, as in Redis Cluster.
                let subscribers = self.actor.origin.shared()?.broker.count_subscribers(is_shard, &args[1]);
                self.messages.push(Message { is_shard, channel: args[1].clone(), text: args[2].clone() });
                Ok(Value::count(subscribers))
            }

            CommandKind::Server(ServerCommand::Select) => {
                let database = databases::parse_select(&self.context, &args[1..])?;
                databases::check_exists(&self.node, database)?;
                self.context.namespace = database;
                Ok(Value::OK)
            }

            CommandKind::Server(command) => self.run_server(command, entry.spec, args),
        }
    }

    fn admit(&self, entry: &'static CommandEntry, args: &[Bytes]) -> Result<(), Value> {
        let resolved = match (entry.spec.resolve(&args[1..]), entry.kind) {
            (Some(resolved), _) => resolved,
            // Redis has subcommands that Quorate lacks, such as `CLUSTER RESET`, and forbids them in scripts.
            (None, CommandKind::Server(_)) => entry.spec,
            (None, CommandKind::Data(_)) => return Err(unknown_command()),
        };

        if !resolved.accepts_arity(args.len()) {
            return Err(Value::err("Wrong number of args calling Redis command from script"));
        }

        // Redis checks the arguments of XREADGROUP only after it has checked for a write.
        let is_forbidden_write = self.is_read_only && entry.spec.name == "xreadgroup";
        if !is_forbidden_write && let Some(refusal) = script_rejection(entry.spec, &args[0], &args[1..]) {
            return Err(refusal);
        }

        // A read-only script may be executed twice after a lost response, so it must not publish either.
        if self.is_read_only
            && (entry.spec.writes()
                || matches!(
                    entry.kind,
                    CommandKind::Server(ServerCommand::Publish | ServerCommand::Spublish)
                ))
        {
            return Err(Value::err(READ_ONLY));
        }

        self.guard().check_command(entry, &self.context, args)
    }

    fn guard(&self) -> acl::Guard<'_> {
        let caller = &self.actor.caller;
        acl::Guard { node: &self.node, caller, client: None, is_in_transaction: false }
    }

    /// Executes a data command against the overlay.
    ///
    /// # Errors
    /// The error reply if the command was not executed.
    fn run(&mut self, command: &'static DataCommand, arguments: &[Bytes]) -> Result<Value, Value> {
        self.run_for((&command.spec, arguments), command, arguments)
    }

    /// Like [`Self::run`], for a command that may be a step of the one that the client has `called`.
    /// Permissions are checked for the called command.
    fn run_for(
        &mut self,
        called: (&'static Spec, &[Bytes]),
        command: &DataCommand,
        arguments: &[Bytes],
    ) -> Result<Value, Value> {
        self.check_time().map_err(Value::err)?;
        let context = Context { seed: random::bits64(), ..self.context };
        let plan = command.plan(&context, arguments)?;
        databases::check_plan(&self.node, &context, &plan)?;
        let (called_spec, called_arguments) = called;
        self.guard().check_plan(called_spec, called_arguments, &context, &plan)?;

        match plan {
            Plan::Immediate(value) => Ok(value),
            Plan::Read { reads, builder } => {
                let found = self.read_parts(&reads)?;
                Ok(builder.build(&self.context, &mut { found }))
            }

            Plan::Write { commands, builder } => {
                self.ensure_loaded(commands.iter().flat_map(Command::keys))?;
                let prepaid_bytes = self.charge_arguments(arguments)?;
                let mut applied = Few::new();
                for command in &commands {
                    applied.push(self.apply(command, prepaid_bytes)?);
                }
                Ok(builder.build(&self.context, applied))
            }

            Plan::Pop(pops, empty_reply) => {
                let prepaid_bytes = self.charge_arguments(arguments)?;
                for PopPlan { command, builder } in pops {
                    self.ensure_loaded(command.keys())?;
                    let applied = Few::from([self.apply(&command, prepaid_bytes)?]);
                    match builder.build(&self.context, applied) {
                        reply if reply.is_null() => {}
                        reply => return Ok(reply),
                    }
                }
                Ok(empty_reply)
            }

            Plan::Steps(steps) => {
                let savepoint = self.savepoint();
                let reply = steps.run(&mut |name, arguments| self.step(called, name, &arguments));
                if reply.is_err() {
                    self.rollback(savepoint);
                } else if let Some(name) = store_event_name(command.spec.name) {
                    self.scratch.name_store(savepoint.commands, name);
                }
                reply
            }

            Plan::Keyspace(operation) => self.run_keyspace(operation),
            Plan::Wait(_) => Err(Value::err("This Redis command is not allowed from script")),
        }
    }

    fn read_parts(&mut self, reads: &[(Key, ValuePart)]) -> Result<Few<ReadResult>, Value> {
        self.ensure_loaded(reads.iter().map(|(key, _)| key))?;
        let time_ms = self.scratch.time_ms();
        let mut budget = ReplyBudget::default();
        let bytes_max = self.node.storage().replicas.deps().plan.client_bytes_max as usize;
        let mut found = Few::new();
        for (key, part) in reads {
            self.check_time().map_err(Value::err)?;
            if bytes_max < REPLY_BYTES_MAX && self.reply_exceeds(key, part, bytes_max) {
                return Err(too_large_for_node(bytes_max));
            }
            let entry = self.read_part(key, part)?;
            budget.charge(entry.as_ref().map_or(0, Entry::uncompressed_bytes)).map_err(Value::err)?;
            if budget.used_bytes() > bytes_max {
                return Err(too_large_for_node(bytes_max));
            }
            found.push(ReadResult { entry, time_ms });
        }
        Ok(found)
    }

    /// Returns whether the reply to a read of a collection would exceed `bytes_max`. This is tested only
    /// for a collection that is larger than that, by executing the read under a budget, so no larger reply
    /// is built.
    fn reply_exceeds(&self, key: &Key, part: &ValuePart, bytes_max: usize) -> bool {
        let ValuePart::Call(call) = part else { return false };
        if self.scratch.entry(key, &ValuePart::Metadata).is_none_or(|entry| entry.len <= bytes_max as u64) {
            return false;
        }
        let Some(Entry { content: Content::Collection(collection), .. }) =
            self.scratch.entry(key, &ValuePart::Full)
        else {
            return false;
        };
        matches!(
            call.at_unix_time(self.context.wall_ms)
                .execute_read(Some(&collection), &mut ReplyBudget::new(bytes_max)),
            Err(Rejection::OverBudget)
        )
    }

    /// Executes one of the commands of which a multi-step command, such as `SORT`, consists.
    fn step(
        &mut self,
        called: (&'static Spec, &[Bytes]),
        name: &str,
        arguments: &[Bytes],
    ) -> Result<Value, Value> {
        let command =
            planners::find_step(name).ok_or_else(|| Value::err("internal error: unknown command step"))?;
        match self.run_for(called, command, arguments)? {
            failed @ Value::Error(_) => Err(failed),
            reply => Ok(reply),
        }
    }

    /// Loads the keys that a command needs, blocking the worker thread.
    fn ensure_loaded<'k>(&mut self, keys: impl Iterator<Item = &'k Key>) -> Result<(), Value> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }

        let mut missing = Vec::new();
        for key in keys {
            self.has_left_slot |= self.actor.slot.is_some_and(|slot| key.slot() != slot);
            if !self.scratch.has(key) {
                missing.push(key.clone());
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        if let Some(slot) = self.actor.slot
            && missing.iter().any(|key| key.slot() != slot)
        {
            let error = "Script attempted to access a non local key in a cluster node";
            return Err(Value::err(error));
        }
        let loaded = self.runtime.clone().block_on(self.load(missing));
        loaded.map_err(|failed| self.fail(failed))
    }

    /// Returns whether all conditions were true at one time, without locking their keys.
    ///
    /// The groups are queried at different times. That suffices if every condition was already true before
    /// the first query. But a stale read may have returned a *write intent* (the uncommitted write of a
    /// cross-group transaction), whose condition becomes true only later. One group could then confirm the
    /// state after that transaction, when another has confirmed the state before it. If that is possible,
    /// the conditions are checked twice.
    fn validate(
        &self,
        watched: &[(Key, Condition)],
        context: RequestContext<'_>,
    ) -> impl Future<Output = Result<bool>> + Send {
        let node = &self.node;
        let is_applied = |(key, condition): &(Key, Condition)| {
            let replica = node.group_of(key).ok().and_then(|group| node.storage().replicas.get(group));
            replica.is_some_and(|replica| replica.map().read().meets(key, *condition))
        };
        let may_have_intents = self.consistency == Consistency::Local
            && node.spans_groups(watched.iter().map(|(key, _)| key))
            && !watched.iter().all(is_applied);
        mutant!(ValidateScriptOnce => let may_have_intents = false);
        async move {
            if may_have_intents && !node.are_unchanged(watched, context).await? {
                return Ok(false);
            }
            node.are_unchanged(watched, context).await
        }
    }

    /// Commits the buffered writes if every key in the read set is unchanged and the `watched` conditions
    /// hold. Returns `false` on a conflict. Large values are sent to their groups first (*staged*), which
    /// extends the deadline, but the commit does not begin after `commit_by`. The `delegation` has the
    /// replies that the commit stores for the nodes that have forwarded their scripts to this one.
    ///
    /// # Errors
    /// Fails like any write.
    pub(super) async fn commit(
        &mut self,
        watched: &[(Key, Condition)],
        optimistic: &mut OptimisticTxn<'_>,
        delegation: Option<Delegation>,
        commit_by: Instant,
    ) -> Result<bool> {
        let latches = optimistic.latches.take();
        let mut commands = optimistic.changes_of(&self.scratch);
        optimistic.stage(&mut commands).await?;

        // The sender of a forwarded script may have fenced its proposal, which makes the group refuse this
        // commit, and then run the script itself. A fence expires, so the commit must not be arbitrarily
        // late.
        if Instant::now() > commit_by {
            return Err(deadline_exceeded());
        }

        // `mutant!` inserts a deliberate bug for testing the tests, and otherwise does nothing.
        mutant!(TrustDryRuns => self.read_set.retain(|(key, _)| !self.scratch.is_omitted(key)););
        // Reads that are a snapshot need no validation, unless writes depend on them.
        let is_valid = commands.is_empty() && self.is_snapshot();
        let reads = self.read_set.iter().filter(|_| !is_valid);
        let mut watched: Vec<_> = reads.chain(watched).cloned().collect();

        // Without writes, validating the reads is enough, except for a forwarded script that publishes. It
        // must commit a record of its replies, or its sender might run it again and publish twice.
        let lock = self.expiry_lock.take();
        if commands.is_empty() && lock.is_none() && (delegation.is_none() || self.messages.is_empty()) {
            return if watched.is_empty() {
                Ok(true)
            } else {
                self.validate(&watched, optimistic.context()).await
            };
        }

        if is_valid {
            // The commit needs a key by which it is routed.
            watched.extend(self.read_set.first().map(|(key, _)| (key.clone(), Condition::None)));
        }
        let unlocks = lock.as_ref().map(ExpiryLock::id);
        let txn = Txn {
            watched,
            commands,
            dry_run_epoch: Some(optimistic.namespace_epoch),
            allows_oom: self.memory.allows_oom(),
            unlocks,
            required: Default::default(),
        };

        let has_messages = !self.messages.is_empty();
        let (written, publication) =
            commit_order::write(&self.node, txn, latches, delegation, has_messages, optimistic.context())
                .await?;
        self.publication = publication;

        let Some(written) = optimistic.unless_conflict(written) else { return Ok(false) };
        match written.reply {
            Reply::Many(_) => Ok(true),
            Reply::Rejected(rejection) => Err(Error::not_applied(ErrorKind::TooLarge, rejection.to_string())),
            _ => Err(Error::unknown(
                ErrorKind::Internal,
                "internal error: unexpected reply type for the \
                    script's transaction",
            )),
        }
    }
}

/// Returns Redis's keyspace event for a multi-step command that stores its result.
fn store_event_name(command: &str) -> Option<&'static str> {
    match command {
        "sort" => Some("sortstore"),
        "geosearchstore" => Some("geosearchstore"),
        "georadius" | "georadiusbymember" => Some("georadiusstore"),
        _ => None,
    }
}

impl ScriptHost for Overlay {
    fn call(&mut self, args: &[Bytes]) -> Value {
        // Catch panics: Lua would let the script catch one as an error and commit half a command.
        match catch_unwind(AssertUnwindSafe(|| self.dispatch(args))) {
            Ok(result) => result.unwrap_or_else(|error| error),
            Err(_) => self.fail(panicked()),
        }
    }

    fn may_call(&self, args: &[Bytes]) -> Option<bool> {
        command_table::find(&args[0])?;
        Some(self.actor.caller.as_ref().is_ok_and(|caller| acl::dry_run(caller, &self.context, args).is_ok()))
    }
}
