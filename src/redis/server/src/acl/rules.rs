//! Checks a Redis command against the ACL rules of a user. The functions only decide; `Guard` in the parent
//! module records refusals and builds the error replies. It skips these checks for a user without any
//! restriction. A *namespace* is a Redis database, and a command's *plan* is the reads and writes into
//! which it is translated.
//!
//! A user has one or more *selectors* (sets of rules), and a check succeeds if a single selector allows
//! everything. [`check_arguments`] decides as Redis does, from the command's categories and key
//! specifications. [`check_plan`] then checks the keys that the command will really use. That covers the
//! keys that are not among the arguments, such as the destination of `MOVE`, and any disagreement between a
//! key specification and a planner.
//!
//! Unlike in Redis, key patterns also limit the commands that list, count or flush keys.

use bytes::Bytes;
use quorate_auth::{KeyAccess, Right, Selector, User};
use quorate_commands::command_info::{self, CommandInfo};
use quorate_commands::plan::{KeyspaceOp, Plan, WaitPlan};
use quorate_commands::planners::args::is_keyword;
use quorate_commands::planners::spec::Property;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::command::{Access, Command};

use crate::command_table::{self, TopicKind};
use crate::pubsub::is_sentinel_channel;

/// The prefixes of the channels on which the server sends keyspace notifications and invalidations.
const SERVER_CHANNELS: [&[u8]; 3] = [b"__keyspace@", b"__keyevent@", b"__redis__:"];

/// The permission that a user lacks. If several selectors refuse, the refusal that is greatest in the order
/// of this enum is reported, as in Redis.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refusal {
    /// A command or subcommand, by name.
    Command(&'static str),
    /// A key, with its position among the command's keys.
    Key(usize, Bytes),
    Channel(Bytes),
    /// The option `BY` or `GET` of `SORT`, which may read any key.
    SortOption(&'static str),
}

/// A call of a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Invocation<'a> {
    pub(crate) command: &'static CommandInfo,
    /// The name and the arguments.
    pub(crate) args: &'a [Bytes],
    pub(crate) namespace: NamespaceId,
}

impl<'a> Invocation<'a> {
    /// Returns `None` if Redis has no such command. An unknown subcommand counts as its command.
    pub(crate) fn new(args: &'a [Bytes], namespace: NamespaceId) -> Option<Self> {
        let container =
            || command_info::by_name(&String::from_utf8_lossy(args.first()?).to_ascii_lowercase());
        Some(Self { command: command_info::for_call(args).or_else(container)?, args, namespace })
    }

    fn has(self, property: Property) -> bool {
        let Some((name, arguments)) = self.args.split_first() else { return false };
        command_table::find(name).is_some_and(|entry| entry.spec.call_has(arguments, property))
    }
}

/// Checks the command, and the keys and channels among its arguments.
pub(crate) fn check_arguments(user: &User, call: Invocation<'_>) -> Result<(), Refusal> {
    if call.command.flags.contains(&"no_auth") {
        return Ok(());
    }

    // `namespaces` is `Some` if the user is limited to certain databases.
    if call.has(Property::AllDatabases) && user.namespaces().is_some() {
        return Err(Refusal::Command(call.command.name));
    }
    any_selector(user, |selector| check_with(selector, call))
}

/// Returns success if one selector succeeds, and otherwise the most relevant refusal.
fn any_selector(user: &User, check: impl Fn(&Selector) -> Result<(), Refusal>) -> Result<(), Refusal> {
    let mut refusal = Refusal::Command("");
    for selector in user.selectors() {
        match check(selector) {
            Ok(()) => return Ok(()),
            Err(other) => refusal = refusal.max(other),
        }
    }
    Err(refusal)
}

fn check_with(selector: &Selector, call: Invocation<'_>) -> Result<(), Refusal> {
    let Invocation { command, args, namespace } = call;
    let arguments = args.get(1..).unwrap_or_default();
    let refused = Refusal::Command(command.name);
    if !selector.allows_command(command, arguments.first().map(|first| &first[..])) {
        return Err(refused);
    }

    let channels = |names: &[Bytes], allows: &dyn Fn(&[u8]) -> bool| {
        names.iter().find(|name| !allows(name)).map_or(Ok(()), |name| Err(Refusal::Channel(name.clone())))
    };
    match command.name {
        // Subscribers trust the events on the server's own channels, so a user with any restriction
        // on keys or commands must not publish to those channels.
        "publish" | "spublish" => channels(&arguments[..arguments.len().min(1)], &|name| {
            !is_server_channel(name) && selector.allows_channel(name)
        }),
        "subscribe" | "ssubscribe" => {
            channels(arguments, &|name| allows_topic(selector, TopicKind::Channel, name))
        }
        "psubscribe" => channels(arguments, &|name| allows_topic(selector, TopicKind::Pattern, name)),
        "pubsub|numsub" | "pubsub|shardnumsub" => {
            channels(arguments.get(1..).unwrap_or_default(), &|name| shows_channel(selector, name))
        }

        // These commands reveal keys, so they need read access to all of them, which the empty prefix
        // stands for.
        "cluster|countkeysinslot" | "cluster|getkeysinslot" => {
            selector.allows_prefix(KeyAccess::READ, namespace, b"").then_some(()).ok_or(refused)
        }
        "cache.invalidate" if is_flush(args) && !may_flush(selector) => Err(Refusal::Command("flushdb")),
        "cache.invalidate" => {
            // Any key may have a tag, so an invalidation by tag needs the permission to write all
            // keys.
            let prefix = match arguments {
                [kind, prefix] if is_keyword(kind, "prefix") => prefix.clone(),
                _ => Bytes::new(),
            };
            selector
                .allows_prefix(KeyAccess::WRITE, namespace, &prefix)
                .then_some(())
                .ok_or(Refusal::Key(0, prefix))
        }

        "cache.once" => match Invocation::new(args.get(2..).unwrap_or_default(), namespace) {
            Some(nested) if nested.command.name != command.name => check_with(selector, nested),
            _ => check_keys(selector, call),
        },
        // A lock is stored under a prefixed key that is not among the arguments, so the permission
        // is checked on the command's plan instead.
        "lock.acquire" | "lock.release" => Ok(()),
        "sort" | "sort_ro" => check_keys(selector, call).and_then(|()| check_sort_options(selector, call)),
        _ => check_keys(selector, call),
    }
}

/// Returns whether a call, which begins with the command's name, invalidates every key of its database.
pub(crate) fn is_flush(args: &[Bytes]) -> bool {
    matches!(args, [name, kind, prefix]
        if is_keyword(name, "cache.invalidate") && is_keyword(kind, "prefix") && prefix.is_empty())
}

fn may_flush(selector: &Selector) -> bool {
    command_info::by_name("flushdb").is_some_and(|flush| selector.allows_command(flush, None))
}

/// Returns the call that `CACHE.ONCE key command argument…` makes.
pub(crate) fn wrapped<'a>(name: &str, arguments: &'a [Bytes]) -> Option<&'a [Bytes]> {
    arguments.get(1..).filter(|_| name == "cache.once")
}

fn check_keys(selector: &Selector, call: Invocation<'_>) -> Result<(), Refusal> {
    let keys = call.command.keys(call.args).ok_or(Refusal::Command(call.command.name))?;
    for (position, (key, flags)) in keys.into_iter().enumerate() {
        let reads = flags.contains(&"access") || call.has(Property::RevealsValue);
        let writes = ["insert", "update", "delete"].iter().any(|flag| flags.contains(flag));
        if !selector.allows_key(KeyAccess { reads, writes }, call.namespace, key) {
            return Err(Refusal::Key(position, key.clone()));
        }
    }
    Ok(())
}

fn check_sort_options(selector: &Selector, call: Invocation<'_>) -> Result<(), Refusal> {
    if selector.allows_prefix(KeyAccess::READ, call.namespace, b"") {
        return Ok(());
    }
    // A pattern without a star names no key.
    for pair in call.args.get(2..).unwrap_or_default().windows(2).filter(|pair| pair[1].contains(&b'*')) {
        if let Some(option) =
            ["BY", "GET"].into_iter().find(|option| pair[0].eq_ignore_ascii_case(option.as_bytes()))
        {
            return Err(Refusal::SortOption(option));
        }
    }
    Ok(())
}

/// Checks the keys of a plan, which belongs to `command` or to one of its steps.
pub(crate) fn check_plan(
    user: &User,
    command: &'static CommandInfo,
    arguments: &[Bytes],
    namespace: NamespaceId,
    plan: &Plan,
) -> Result<(), Refusal> {
    let first_argument = arguments.first().map(|first| &first[..]);
    // The check of the arguments may have missed a key: a key specification that searches for a keyword can
    // be misled by a name that looks like that keyword. So if the command reveals all its keys, require
    // read access to every key of the plan here.
    let planned = wrapped(command.name, arguments).and_then(command_info::for_call).unwrap_or(command);
    let least = KeyAccess { reads: planned.reveals_all_keys(), writes: false };
    any_selector(user, |selector| {
        if !selector.allows_command(command, first_argument) {
            return Err(Refusal::Command(command.name));
        }
        match plan {
            // The steps of a multi-step command are checked individually as they run.
            Plan::Immediate(_) | Plan::Steps(_) => Ok(()),
            Plan::Read { reads, .. } => reads.iter().try_for_each(|(key, _)| check_key(selector, least, key)),
            Plan::Write { commands, .. } => {
                commands.iter().try_for_each(|stored| check_stored(selector, least, stored))
            }
            Plan::Pop(pops, _) => pops.iter().try_for_each(|pop| check_stored(selector, least, &pop.command)),
            Plan::Wait(WaitPlan::Lock(lock, _)) => check_key(selector, KeyAccess::WRITE, &lock.key),
            // A fill lease makes other clients wait, so acquiring one needs write permission.
            Plan::Wait(WaitPlan::Fill(fill)) => check_key(selector, KeyAccess::BOTH, &fill.key),
            Plan::Keyspace(KeyspaceOp::Accesses(key, _)) => check_key(selector, KeyAccess::ANY, key),
            Plan::Keyspace(operation) if allows_keyspace(selector, namespace, operation) => Ok(()),
            Plan::Keyspace(_) => Err(Refusal::Command(command.name)),
        }
    })
}

fn check_key(selector: &Selector, access: KeyAccess, key: &Key) -> Result<(), Refusal> {
    let refusal = || Refusal::Key(0, Bytes::copy_from_slice(key.user_key()));
    selector.allows_stored_key(access, key).then_some(()).ok_or_else(refusal)
}

/// Checks a command of the state machine. Each of its keys needs at least the access `least`.
fn check_stored(selector: &Selector, least: KeyAccess, command: &Command) -> Result<(), Refusal> {
    for (key, _) in command.compared() {
        check_key(selector, least, key)?;
    }
    for (key, access) in command.own_keys() {
        check_key(selector, KeyAccess { writes: access != Access::Reads, ..least }, key)?;
    }
    command.nested().try_for_each(|nested| check_stored(selector, least, nested))
}

/// Returns whether a selector allows a keyspace command. It needs access to every key that the command
/// could return or delete. With a pattern, those are all keys that start with the pattern's literal prefix.
fn allows_keyspace(selector: &Selector, namespace: NamespaceId, operation: &KeyspaceOp) -> bool {
    let (access, prefix) = match operation {
        // Like the statistics of `INFO`, `MEMORY STATS` covers all namespaces.
        KeyspaceOp::MemoryStats => return selector.namespaces().is_none(),
        KeyspaceOp::FlushAll if selector.namespaces().is_some() => return false,
        KeyspaceOp::Flush | KeyspaceOp::FlushAll => (KeyAccess::WRITE, None),
        KeyspaceOp::Scan(plan) => (KeyAccess::READ, plan.pattern.as_ref().map(|glob| glob.literal_prefix())),
        KeyspaceOp::Keys(pattern) => (KeyAccess::READ, Some(pattern.literal_prefix())),
        KeyspaceOp::Size | KeyspaceOp::Random | KeyspaceOp::Accesses(..) => (KeyAccess::READ, None),
    };
    selector.allows_prefix(access, namespace, &prefix.unwrap_or_default())
}

/// Returns whether the user may have a subscription.
pub(crate) fn may_subscribe(user: &User, kind: TopicKind, name: &[u8]) -> bool {
    user.any_selector(|selector| allows_topic(selector, kind, name))
}

/// Returns whether a selector allows a subscription. Every user may subscribe to Sentinel events.
fn allows_topic(selector: &Selector, kind: TopicKind, name: &[u8]) -> bool {
    match kind {
        _ if is_sentinel_channel(name) => true,
        TopicKind::Channel | TopicKind::Shard => selector.allows_channel(name),
        TopicKind::Pattern => selector.allows_channel_pattern(name),
    }
}

/// Returns whether `PUBSUB` shows a channel to the user.
pub(crate) fn may_inspect(user: &User, channel: &[u8]) -> bool {
    user.has_right(Right::Admin) || user.any_selector(|selector| shows_channel(selector, channel))
}

/// Returns whether `PUBSUB` may show a channel. The names of keyspace notification channels contain keys,
/// so the server's own channels are shown only to a user that may read all keys.
fn shows_channel(selector: &Selector, channel: &[u8]) -> bool {
    let reads_all_keys =
        || selector.namespaces().is_none() && selector.allows_prefix(KeyAccess::READ, 0, b"");
    selector.allows_channel(channel) && (!is_server_channel(channel) || reads_all_keys())
}

fn is_server_channel(channel: &[u8]) -> bool {
    SERVER_CHANNELS.iter().any(|prefix| channel.starts_with(prefix))
}
