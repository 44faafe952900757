//! Commands about connections and about the server itself: one file for each family.

mod acl;
mod admin;
mod cache;
mod client;
mod client_args;
mod cluster;
mod command;
mod config;
pub(crate) mod connection;
mod info;
mod locks;
pub(crate) mod pubsub;
mod slowlog;
mod subcommands;
mod tracking;

use bytes::Bytes;

use crate::RespShared;
use quorate_redis::commands::spec::{KeyPositions, NO_FLAGS, Spec};
use crate::pubsub::TopicKind;
use quorate_redis::plan::Context;
use crate::scripting::commands;
use crate::session::Session;
use crate::transaction;
use quorate_redis::protocol::Value;
use quorate_node::Node;

pub(crate) use admin::time;

/// A command about a connection or the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Server {
    Acl,
    Asking,
    Auth,
    CacheAbsent,
    CacheGet,
    CacheInvalidate,
    CacheOnce,
    CacheSet,
    Client,
    Cluster,
    Command,
    Config,
    Debug,
    Discard,
    Echo,
    Eval,
    EvalRo,
    Evalsha,
    EvalshaRo,
    Exec,
    Function,
    Hello,
    Info,
    LockAcquire,
    LockRelease,
    Multi,
    Ping,
    Psubscribe,
    Publish,
    Pubsub,
    Punsubscribe,
    Quit,
    Readonly,
    Readwrite,
    Reset,
    Script,
    Select,
    Slowlog,
    Spublish,
    Ssubscribe,
    Subscribe,
    Sunsubscribe,
    Time,
    Unsubscribe,
    Unwatch,
    Wait,
    Watch,
}

/// One call of such a command.
pub(crate) struct Call<'a> {
    pub(crate) shared: &'a RespShared,
    pub(crate) node: &'a Node,
    /// The context in which the connection's commands are planned.
    pub(crate) context: Context,
    pub(crate) session: &'a mut Session,
    /// The arguments after the name of the command.
    pub(crate) arguments: &'a [Bytes],
}

impl Server {
    /// Returns whether `RESP_SERVER_WORDS_MAX` applies to a call with these arguments. The exempt commands take a list of
    /// keys, channels or scripts, or another command, and their cost is linear in its size.
    pub(crate) fn is_brief(self, arguments: &[Bytes]) -> bool {
        let has = |name: &str| arguments.first().is_some_and(|word| client_args::is(word, name));
        match self {
            Self::CacheInvalidate | Self::CacheOnce | Self::Pubsub | Self::Script | Self::Watch => false,
            Self::Client => !has("tracking"),
            Self::Command => !has("getkeys") && !has("getkeysandflags"),
            _ => !self.is_about_messages() && !commands::is_call(self),
        }
    }

    /// Returns whether the commands behind this one on a connection mean something else without it.
    pub(crate) fn changes_connection(self) -> bool {
        let about_transactions =
            matches!(self, Self::Discard | Self::Exec | Self::Multi | Self::Unwatch | Self::Watch);
        let about_connections = matches!(
            self,
            Self::Asking
                | Self::Auth
                | Self::Client
                | Self::Hello
                | Self::Readonly
                | Self::Readwrite
                | Self::Reset
                | Self::Select
        );
        about_transactions || about_connections
    }

    /// Returns whether the command changes what the connection hears.
    fn is_about_messages(self) -> bool {
        let begins = matches!(self, Self::Psubscribe | Self::Ssubscribe | Self::Subscribe);
        begins || matches!(self, Self::Punsubscribe | Self::Sunsubscribe | Self::Unsubscribe)
    }

    /// Returns whether the command may be called on a connection that hears messages, whatever its protocol version.
    pub(crate) fn may_join_messages(self) -> bool {
        self.is_about_messages() || matches!(self, Self::Ping | Self::Quit | Self::Reset)
    }

    /// Returns whether the command is carried out at once, even while the connection queues commands for
    /// `EXEC`.
    pub(crate) fn ends_queueing(self) -> bool {
        matches!(self, Self::Exec | Self::Discard | Self::Multi | Self::Watch | Self::Quit | Self::Reset)
    }
}

/// Returns the error for a command that cannot be queued. `EXEC` answers every command of the queue once, so none
/// of them may turn answers off or on, or have several.
pub(crate) fn unfit_for_queue(server: Server, arguments: &[Bytes]) -> Option<Value> {
    let about_answers =
        server == Server::Client && arguments.first().is_some_and(|word| word.eq_ignore_ascii_case(b"reply"));
    let takes_time =
        matches!(server, Server::CacheGet | Server::CacheSet | Server::LockAcquire | Server::LockRelease);
    (about_answers || takes_time || server.is_about_messages())
        .then(|| Value::err("Command not allowed inside a transaction"))
}

/// Carries out a command. Returns `None` if it has no answer.
pub(crate) async fn run(server: Server, call: &mut Call<'_>) -> Option<Value> {
    Some(match server {
        Server::Acl => acl::run(call),
        Server::Asking => connection::ok(call),
        Server::Auth => connection::auth(call),
        Server::CacheAbsent => cache::absent(call).await,
        Server::CacheGet => cache::get(call).await,
        Server::CacheInvalidate => cache::invalidate(call).await,
        Server::CacheOnce => cache::once(call).await,
        Server::CacheSet => cache::set(call).await,
        Server::Client => return client::run(call).await,
        Server::Cluster => cluster::run(call).await,
        Server::Command => command::run(call),
        Server::Config => config::run(call).await,
        Server::Debug => admin::debug(call).await,
        Server::Discard => transaction::discard(call),
        Server::Echo => connection::echo(call.arguments),
        Server::Eval | Server::EvalRo | Server::Evalsha | Server::EvalshaRo => {
            let sent = [(server, call.arguments)];
            commands::several(call, &sent).await.pop().unwrap_or(Value::Null)
        }
        Server::Exec => transaction::exec(call).await,
        Server::Function => admin::function(call),
        Server::Hello => connection::hello(call),
        Server::Info => info::run(call).await,
        Server::LockAcquire => locks::acquire(call).await,
        Server::LockRelease => locks::release(call).await,
        Server::Multi => transaction::multi(call),
        Server::Ping if call.session.only_hears() => connection::pong(call.arguments),
        Server::Ping => connection::ping(call.arguments),
        Server::Psubscribe => pubsub::subscribe(call, TopicKind::Pattern).await,
        Server::Publish => pubsub::publish(call, false).await,
        Server::Pubsub => pubsub::pubsub(call).await,
        Server::Punsubscribe => pubsub::unsubscribe(call, TopicKind::Pattern).await,
        Server::Quit => connection::quit(call),
        Server::Readonly => connection::readonly(call, true),
        Server::Readwrite => connection::readonly(call, false),
        Server::Reset => connection::reset(call),
        Server::Script => commands::script(call).await,
        Server::Select => connection::select(call),
        Server::Slowlog => slowlog::run(call),
        Server::Spublish => pubsub::publish(call, true).await,
        Server::Ssubscribe => pubsub::subscribe(call, TopicKind::Shard).await,
        Server::Subscribe => pubsub::subscribe(call, TopicKind::Channel).await,
        Server::Sunsubscribe => pubsub::unsubscribe(call, TopicKind::Shard).await,
        Server::Time => admin::time(call.context.wall_ms),
        Server::Unsubscribe => pubsub::unsubscribe(call, TopicKind::Channel).await,
        Server::Unwatch => connection::unwatch(call),
        Server::Wait => admin::wait(call),
        Server::Watch => transaction::watch(call).await,
    })
}

/// Returns the answer to an unknown subcommand.
pub(crate) fn no_subcommand(command: &str, subcommand: &[u8]) -> Value {
    let subcommand = crate::reply::quoted(subcommand);
    Value::err(format_args!("unknown subcommand '{subcommand}'. Try {command} HELP."))
}

/// Returns the answer to a subcommand with too many or too few arguments.
pub(crate) fn wrong_number(command: &str, subcommand: &[u8]) -> Value {
    let subcommand = crate::reply::quoted(subcommand).to_ascii_lowercase();
    Value::err(format_args!("wrong number of arguments for '{command}|{subcommand}' command"))
}

/// Returns the answer to `HELP` in Redis's form: a status for each line.
pub(crate) fn help(command: &'static str, lines: &[&'static str]) -> Value {
    let head = Value::Bulk(Bytes::from(format!("{command} <subcommand> [<arg> ...]. Subcommands are:")));
    Value::Array([head].into_iter().chain(lines.iter().map(|line| Value::Simple(line))).collect())
}

const fn about(
    group: &'static str,
    name: &'static str,
    arity: i32,
    since: &'static str,
    summary: &'static str,
) -> Spec {
    Spec::new(group, name, arity, NO_FLAGS, KeyPositions::NONE).docs(since, "O(1)", summary)
}

/// Describes a command that Redis has not.
const fn own(group: &'static str, name: &'static str, arity: i32, summary: &'static str) -> Spec {
    about(group, name, arity, "", summary)
}

const fn shard(name: &'static str, arity: i32, summary: &'static str) -> Spec {
    let channels = if arity > 0 { KeyPositions::ONE } else { KeyPositions::ALL };
    Spec::new("pubsub", name, arity, NO_FLAGS, channels).docs("7.0.0", "O(N) for N subscribers", summary)
}

const fn scripted(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    let spec = Spec::new("scripting", name, -3, NO_FLAGS, KeyPositions::COUNTED);
    spec.docs(since, "Depends on the script", summary)
        .differs("A script that ends with an error changes nothing. It may use any key of any group, but no command about all keys.")
}

/// Every command about connections and the server, with its description.
pub(crate) const COMMANDS: &[(Spec, Server)] = &[
    (
        about("server", "acl", -2, "6.0.0", "Who this connection is.").with(subcommands::ACL)
            .differs("Users are tokens, which `quorate token` makes and deletes."),
        Server::Acl,
    ),
    (
        about("cluster", "asking", 1, "3.0.0", "Accepted for clients of Redis Cluster.")
            .differs("Without effect: no slot is ever half moved."),
        Server::Asking,
    ),
    (
        about("connection", "auth", -2, "1.0.0", "Authenticate the connection.")
            .differs("The password is a token; its user's name or `default` may go with it."),
        Server::Auth,
    ),
    (
        own("cache", "cache.absent", -4, "Note that there is nothing to fetch: `key PX ms [FILL token]`.")
            .differs("Not in Redis. Null if the key has changed since the token was given."),
        Server::CacheAbsent,
    ),
    (
        own("cache", "cache.get", -2, "Read a key, or get the turn to fetch it: `key [FILL ms [WAIT ms] [REFRESH ms]]`.")
            .differs("Not in Redis. With FILL the answer is the value and the token of the turn. See `docs/origin.md`."),
        Server::CacheGet,
    ),
    (
        own("cache", "cache.invalidate", -3, "Let keys disappear together: `TAG tag …` or `PREFIX prefix`.")
            .differs("Not in Redis. Takes as long for millions of keys as for one."),
        Server::CacheInvalidate,
    ),
    (
        own("cache", "cache.once", -3, "Carry out a command once, however often it comes: `name command …`.")
            .differs("Not in Redis. Takes commands that change keys by themselves, not scripts."),
        Server::CacheOnce,
    ),
    (
        own("cache", "cache.set", -3, "Set what was fetched: `key value [PX ms] [FILL token] [TAGS count tag …]`.")
            .differs("Not in Redis. Null if the key has changed since the token was given."),
        Server::CacheSet,
    ),
    (
        about("connection", "client", -2, "2.4.0", "Connections: names, lists, answers, freshness.").with(subcommands::CLIENT)
            .differs("No pausing."),
        Server::Client,
    ),
    (
        about("cluster", "cluster", -2, "3.0.0", "Nodes and slots.").with(subcommands::CLUSTER)
            .differs("On the cluster port only; tells, and changes nothing: the `quorate` command does."),
        Server::Cluster,
    ),
    (about("server", "command", -1, "2.8.13", "What commands there are.").with(subcommands::COMMAND), Server::Command),
    (
        about("server", "config", -2, "2.0.0", "Settings.").with(subcommands::CONFIG)
            .differs("A few settings, in Redis's names."),
        Server::Config,
    ),
    (
        about("server", "debug", -2, "1.0.0", "For tests.")
            .differs("SLEEP only, with the setting resp-debug; it holds up only its own connection."),
        Server::Debug,
    ),
    (about("transactions", "discard", 1, "2.0.0", "Drop the queued commands."), Server::Discard),
    (about("connection", "echo", 2, "1.0.0", "Send back what was sent."), Server::Echo),
    (scripted("eval", "2.6.0", "Run a script."), Server::Eval),
    (scripted("eval_ro", "7.0.0", "Run a script that only reads."), Server::EvalRo),
    (scripted("evalsha", "2.6.0", "Run a script that the cluster knows."), Server::Evalsha),
    (scripted("evalsha_ro", "7.0.0", "Run a script that the cluster knows and that only reads."), Server::EvalshaRo),
    (
        about("transactions", "exec", 1, "1.2.0", "Carry out the queued commands, nothing between them."),
        Server::Exec,
    ),
    (
        about("scripting", "function", -2, "7.0.0", "Functions.").with(subcommands::FUNCTION)
            .differs("There are none: FLUSH succeeds, LIST is empty, the rest is refused."),
        Server::Function,
    ),
    (about("connection", "hello", -1, "6.0.0", "Choose the protocol's version."), Server::Hello),
    (
        about("server", "info", -1, "1.0.0", "The server and its figures.").differs(
            "What is not known is left out. Of commands that are carried out together each counts the time of all.",
        ),
        Server::Info,
    ),
    (
        own("locks", "lock.acquire", -4, "Take a lock or prolong it: `name owner ms [WAIT ms]`. The answer is its fence, or null.")
            .differs("Not in Redis. See `docs/locks.md`."),
        Server::LockAcquire,
    ),
    (
        own("locks", "lock.release", 3, "Give a lock back: `name owner`.").differs("Not in Redis."),
        Server::LockRelease,
    ),
    (about("transactions", "multi", 1, "1.2.0", "Queue the commands that follow."), Server::Multi),
    (about("connection", "ping", -1, "1.0.0", "Answer."), Server::Ping),
    (
        about("pubsub", "psubscribe", -2, "2.0.0", "Hear the channels that match patterns."),
        Server::Psubscribe,
    ),
    (
        about("pubsub", "publish", 3, "2.0.0", "Send a message to who hears a channel, on all nodes.")
            .differs("Within a script the message goes out once the script has taken effect, and the answer is 0."),
        Server::Publish,
    ),
    (
        about("pubsub", "pubsub", -2, "2.8.0", "Who hears what, on all nodes.").with(subcommands::PUBSUB),
        Server::Pubsub,
    ),
    (about("pubsub", "punsubscribe", -1, "2.0.0", "Hear patterns no more."), Server::Punsubscribe),
    (about("connection", "quit", -1, "1.0.0", "Close the connection."), Server::Quit),
    (
        about("cluster", "readonly", 1, "3.0.0", "Read from this node's replica.")
            .differs("On the cluster port only; such reads may be a little behind."),
        Server::Readonly,
    ),
    (about("cluster", "readwrite", 1, "3.0.0", "Read from leaders again."), Server::Readwrite),
    (about("connection", "reset", 1, "6.2.0", "Begin anew on this connection."), Server::Reset),
    (
        about("scripting", "script", -2, "2.6.0", "The scripts that the cluster knows.").with(subcommands::SCRIPT)
            .differs("All nodes know a loaded script, for 30 days. One that was only run is known where it ran."),
        Server::Script,
    ),
    (
        about("connection", "select", 2, "1.0.0", "Choose a database.")
            .differs("There are 1,024. Each is the namespace of that number, 0 the default one."),
        Server::Select,
    ),
    (
        about("server", "slowlog", -2, "2.2.12", "Operations that took long.").with(subcommands::SLOWLOG).differs(
            "Those of both protocols, by what --slow-log says; shows neither values nor, unless --log-keys says so, keys.",
        ),
        Server::Slowlog,
    ),
    (
        shard("spublish", 3, "Send a message to who hears a shard channel.")
            .differs("All nodes get the message, so any of them may be asked."),
        Server::Spublish,
    ),
    (shard("ssubscribe", -2, "Hear shard channels."), Server::Ssubscribe),
    (about("pubsub", "subscribe", -2, "2.0.0", "Hear channels."), Server::Subscribe),
    (shard("sunsubscribe", -1, "Hear shard channels no more."), Server::Sunsubscribe),
    (about("server", "time", 1, "2.6.0", "The server's wall clock."), Server::Time),
    (about("pubsub", "unsubscribe", -1, "2.0.0", "Hear channels no more."), Server::Unsubscribe),
    (about("transactions", "unwatch", 1, "2.2.0", "Watch no keys any more."), Server::Unwatch),
    (
        about("generic", "wait", 3, "3.0.0", "How many replicas have the writes so far.").differs(
            "A write is on most replicas before it is acknowledged: answers at once with that number, less the leader. 0 after `async` writes.",
        ),
        Server::Wait,
    ),
    (
        Spec::new("transactions", "watch", -2, NO_FLAGS, KeyPositions::ALL).docs(
            "2.2.0",
            "O(1) for every key",
            "Carry out the next transaction only if these keys stay as they are.",
        )
        .differs("An absent key counts as changed, too, when another one of its slot was written and removed since. So does a stream after a change to its consumer groups or XSETID. A write that leaves the key as it was, such as an LTRIM that removes nothing, may not count."),
        Server::Watch,
    ),
];
