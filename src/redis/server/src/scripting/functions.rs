//! `FUNCTION`, and the lookup of the function that `FCALL` names. Error texts are those of Redis 7.0.
//!
//! The node that receives an `FCALL` finds its library, and from then on the call is a script that is
//! identified by its code. A node to which it is forwarded therefore needs no libraries, and cannot run an
//! outdated one.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_api::functions::{FunctionInfo, Libraries, Library, owner_of};
use quorate_commands::planners::args::is_keyword;
use quorate_commands::planners::glob::Glob;
use quorate_commands::protocol::Value;
use quorate_lua::{self as lua, CalledFunction, Script};
use quorate_node::limits::{LIBRARIES_BYTES_MAX, LIBRARIES_MAX};
use quorate_primitives::key::{DEFAULT_NAMESPACE, NamespaceId};
use quorate_state::rdb::{dump_libraries, load_libraries};
use tokio::time::Instant;

use super::commands::not_busy;
use super::overlay::out_of_memory;
use super::thread_pool::Owner;
use crate::databases;
use crate::reply::quoted;
use crate::server::{Call, help, subcommand_error};
use crate::session::ListenerKind;

const HELP: &[&str] = &[
    "DELETE <library>",
    "    Delete a library and its functions.",
    "DUMP",
    "    Return all libraries as a payload for FUNCTION RESTORE.",
    "FLUSH [ASYNC|SYNC]",
    "    Delete all libraries.",
    "KILL",
    "    Has no effect: functions are stopped automatically at the time limit.",
    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
    "    List the libraries and their functions.",
    "LOAD [REPLACE] <code>",
    "    Load a library for FCALL on all nodes.",
    "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
    "    Load the libraries of a payload, all or none of them.",
    "STATS",
    "    Count the libraries and functions.",
];

/// How new libraries treat the existing ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Policy {
    /// A library with the same name is an error.
    Append,
    /// A library with the same name is replaced.
    Replace,
    /// All existing libraries are deleted.
    Flush,
}

/// A validated subcommand that changes the libraries.
enum Change {
    Load(Library, Policy),
    Restore(Vec<Library>, Policy),
    Delete(String),
    Flush,
}

/// The libraries as a batch of calls or a transaction sees them. They are read once, when they are first
/// needed.
#[derive(Default)]
pub(super) struct LibraryView(Option<Result<Arc<Libraries>, Value>>);

/// The function that an `FCALL` names.
pub(super) struct ResolvedFunction {
    pub(super) library: Arc<Script>,
    pub(super) function: CalledFunction,
    /// Whether the function declares that it only reads.
    pub(super) only_reads: bool,
}

impl LibraryView {
    pub(super) fn of(libraries: Result<Arc<Libraries>, Value>) -> Self {
        Self(Some(libraries))
    }

    async fn libraries(&mut self, call: &Call<'_>) -> Result<&mut Arc<Libraries>, Value> {
        let read = match self.0.take() {
            Some(read) => read,
            None => call.node.functions().read().await.map_err(Value::from),
        };
        self.0.insert(read).as_mut().map_err(|error| error.clone())
    }

    /// Returns the function that an `FCALL` names.
    pub(super) async fn resolve(
        &mut self,
        call: &Call<'_>,
        namespace: NamespaceId,
        name: &[u8],
    ) -> Result<ResolvedFunction, Value> {
        check_access(call, namespace)?;
        let libraries = self.libraries(call).await?;
        let (library, function) =
            libraries.function(namespace, name).ok_or_else(|| Value::err("Function not found"))?;
        let script = match call.shared.scripts.cached(&library.script_id) {
            Some(script) => script,
            None => {
                let script = Arc::new(Script::parse_library(&library.code)?);
                call.shared.scripts.add_to_cache(&script);
                script
            }
        };
        Ok(ResolvedFunction {
            library: script,
            function: CalledFunction::of(function),
            only_reads: lua::only_reads(function),
        })
    }

    /// Applies a `FUNCTION` command of a transaction to this view only. The command itself runs after the
    /// commit, and reports its errors then, but a later `FCALL` must already see its effect.
    pub(super) async fn preview(&mut self, call: &Call<'_>, namespace: NamespaceId, arguments: &[Bytes]) {
        let Ok(()) = check_ownership(call, namespace) else { return };
        let Ok(Some(change)) = Change::parse(call, arguments).await else { return };
        let Ok(libraries) = self.libraries(call).await else { return };
        let mut changed = Libraries::clone(libraries);
        if change.apply(&mut changed, namespace, is_sent_to_all_masters(call)).is_ok() {
            *libraries = Arc::new(changed);
        }
    }
}

/// Checks that the user may read and call the libraries of `namespace` (a database). The databases below
/// 1024 share the libraries of the default namespace, which every user may call. Any other namespace has
/// its own, which are refused to a user that is limited to other namespaces.
fn check_access(call: &Call<'_>, namespace: NamespaceId) -> Result<(), Value> {
    if owner_of(namespace) == DEFAULT_NAMESPACE { Ok(()) } else { check_ownership(call, namespace) }
}

/// Checks that the user may change the libraries of `namespace`. It must have access to every namespace
/// that uses them, because a function runs with the permissions of its caller.
fn check_ownership(call: &Call<'_>, namespace: NamespaceId) -> Result<(), Value> {
    let is_held =
        |own: BTreeSet<NamespaceId>| owner_of(namespace) != DEFAULT_NAMESPACE && own.contains(&namespace);
    if call.session.caller.as_ref().is_some_and(|caller| caller.namespaces().is_none_or(is_held)) {
        return Ok(());
    }
    Err(Value::Error(
        "NOPERM this user is limited to other databases than those that use these functions".to_owned(),
    ))
}

/// Returns whether the client sends each change to every master, as clients of Redis Cluster do. The first
/// master changes the libraries of all, so the others must accept a change that is already in effect.
fn is_sent_to_all_masters(call: &Call<'_>) -> bool {
    call.session.listener_kind == ListenerKind::Cluster
}

/// Executes `FUNCTION`.
pub(crate) async fn run(call: &Call<'_>) -> Result<Value, Value> {
    let namespace = call.context.namespace;
    if let Some(change) = Change::parse(call, call.arguments).await? {
        databases::check_exists(call.node, namespace)?;
        check_ownership(call, namespace)?;
        let may_repeat = is_sent_to_all_masters(call);
        call.node
            .functions()
            .update(&call.session.requesters, |libraries| change.apply(libraries, namespace, may_repeat))
            .await??;
        return Ok(match change {
            Change::Load(library, _) => Value::Bulk(library.name.into()),
            _ => Value::OK,
        });
    }

    match call.arguments {
        [arg, options @ ..] if is_keyword(arg, "list") => list(call, options).await,
        [arg] if is_keyword(arg, "dump") => {
            let libraries = read(call).await?;
            Ok(Value::Bulk(dump_libraries(libraries.of(namespace).map(|library| &library.code[..])).into()))
        }
        [arg] if is_keyword(arg, "stats") => {
            let libraries = read(call).await?;
            Ok(stats(&libraries, namespace))
        }
        [arg] if is_keyword(arg, "kill") => Err(not_busy()),
        [arg] if is_keyword(arg, "help") => Ok(help("FUNCTION", HELP)),
        [arg, _, ..] if is_keyword(arg, "flush") || is_keyword(arg, "restore") => {
            Err(Value::err(format_args!(
                "unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
                quoted(arg)
            )))
        }
        [arg, ..] => Err(subcommand_error("FUNCTION", arg)),
        [] => Err(Value::err("syntax error")),
    }
}

async fn read(call: &Call<'_>) -> Result<Arc<Libraries>, Value> {
    check_access(call, call.context.namespace)?;
    Ok(call.node.functions().read().await?)
}

impl Change {
    /// Parses a subcommand and compiles its libraries. Returns `None` if the arguments are not those of a
    /// change.
    async fn parse(call: &Call<'_>, arguments: &[Bytes]) -> Result<Option<Self>, Value> {
        let deadline = Instant::now() + call.node.request_timeout();
        Ok(Some(match arguments {
            [arg, options @ .., code] if is_keyword(arg, "load") => {
                if let Some(unknown) = options.iter().find(|option| !is_keyword(option, "replace")) {
                    return Err(Value::err(format_args!("Unknown option given: {}", quoted(unknown))));
                }
                let policy = if options.is_empty() { Policy::Append } else { Policy::Replace };
                Self::Load(compile(call, code.clone(), deadline).await?, policy)
            }

            [arg, payload, options @ ..] if is_keyword(arg, "restore") && options.len() < 2 => {
                let policy = options.first().map_or(Ok(Policy::Append), restore_policy)?;
                let payload = payload.clone();
                let decode =
                    move || load_libraries(&payload, LIBRARIES_MAX, LIBRARIES_BYTES_MAX).map_err(Value::err);
                let codes = call
                    .shared
                    .scripts
                    .on_worker(call.node, Owner::of(call.session), deadline, decode)
                    .await?;

                let mut libraries: Vec<Library> = Vec::with_capacity(codes.len());
                let mut text_bytes = 0;
                for code in codes {
                    let library = compile(call, code, deadline).await?;
                    if libraries.iter().any(|earlier| earlier.name == library.name) {
                        return Err(Value::err(format_args!("Library '{}' already exists", library.name)));
                    }
                    // Short code can register many long names and descriptions, so the size of the payload
                    // does not limit their total.
                    text_bytes += library.functions.values().map(text_len).sum::<usize>();
                    if text_bytes > LIBRARIES_BYTES_MAX {
                        return Err(Value::err(format_args!(
                            "the functions exceed the limit of {LIBRARIES_BYTES_MAX} bytes; restore fewer libraries"
                        )));
                    }
                    libraries.push(library);
                }
                Self::Restore(libraries, policy)
            }

            [arg, name] if is_keyword(arg, "delete") => {
                Self::Delete(String::from_utf8_lossy(name).into_owned())
            }

            [arg, mode @ ..] if is_keyword(arg, "flush") && mode.len() < 2 => {
                if !mode.iter().all(|mode| is_keyword(mode, "async") || is_keyword(mode, "sync")) {
                    return Err(Value::err("FUNCTION FLUSH only supports SYNC|ASYNC option"));
                }
                Self::Flush
            }
            _ => return Ok(None),
        }))
    }

    /// Changes `all`, which the caller must discard after an error. With `may_repeat`, a change that is
    /// already in effect succeeds.
    fn apply(&self, all: &mut Libraries, namespace: NamespaceId, may_repeat: bool) -> Result<(), Value> {
        // Redis quotes the name in the "already exists" error of `LOAD`, but not in that of `RESTORE`.
        let (added, policy, quote) = match self {
            Self::Load(library, policy) => (std::slice::from_ref(library), *policy, "'"),
            Self::Restore(libraries, policy) => (&libraries[..], *policy, ""),
            Self::Flush => (&[][..], Policy::Flush, ""),
            Self::Delete(name) => {
                let is_deleted = all.remove(namespace, name) || may_repeat;
                return if is_deleted { Ok(()) } else { Err(Value::err("Library not found")) };
            }
        };

        if policy == Policy::Flush {
            all.clear(namespace);
        }
        for library in added {
            let conflicts = |existing: &Library| !may_repeat || existing.code != library.code;
            if policy == Policy::Append && all.get(namespace, &library.name).is_some_and(conflicts) {
                return Err(Value::err(format_args!(
                    "Library {quote}{}{quote} already exists",
                    library.name
                )));
            }
            all.insert(namespace, library.clone());
        }

        // Function names must be unique among all the libraries of a namespace.
        let mut names = BTreeSet::new();
        for (name, function) in all.of(namespace).flat_map(|library| &library.functions) {
            if !names.insert(name) {
                return Err(Value::err(format_args!("Function {} already exists", function.name)));
            }
        }
        Ok(())
    }
}

fn text_len(function: &FunctionInfo) -> usize {
    function.name.len() + function.description.as_ref().map_or(0, String::len)
}

fn restore_policy(arg: &Bytes) -> Result<Policy, Value> {
    let policies = [("append", Policy::Append), ("replace", Policy::Replace), ("flush", Policy::Flush)];
    let found = policies.into_iter().find(|(name, _)| is_keyword(arg, name));
    let unknown =
        || Value::err("Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.");
    found.map(|(_, policy)| policy).ok_or_else(unknown)
}

async fn compile(call: &Call<'_>, code: Bytes, deadline: Instant) -> Result<Library, Value> {
    if call.node.storage().is_out_of_memory() {
        return Err(out_of_memory());
    }
    call.shared
        .scripts
        .on_worker(call.node, Owner::of(call.session), deadline, move || lua::load_library(&code))
        .await
}

async fn list(call: &Call<'_>, options: &[Bytes]) -> Result<Value, Value> {
    let mut with_code = false;
    let mut pattern = None;
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if !with_code && is_keyword(option, "withcode") {
            with_code = true;
        } else if pattern.is_none() && is_keyword(option, "libraryname") {
            let given = options.next().ok_or_else(|| Value::err("library name argument was not given"))?;
            pattern = Some(given.to_ascii_lowercase());
        } else {
            return Err(Value::err(format_args!("Unknown argument {}", quoted(option))));
        }
    }
    let libraries = read(call).await?;
    let glob = Glob::new(pattern.as_deref().unwrap_or(b"*"));
    let matching = libraries
        .of(call.context.namespace)
        .filter(|library| glob.matches(library.name.to_ascii_lowercase().as_bytes()));
    Ok(Value::Array(matching.map(|library| describe_library(library, with_code)).collect()))
}

fn describe_library(library: &Library, with_code: bool) -> Value {
    let mut fields = vec![
        (Value::text("library_name"), Value::Bulk(library.name.clone().into())),
        (Value::text("engine"), Value::text("LUA")),
        (Value::text("functions"), Value::Array(library.functions.values().map(describe_function).collect())),
    ];
    if with_code {
        fields.push((Value::text("library_code"), Value::Bulk(library.code.clone())));
    }
    Value::Map(fields)
}

fn describe_function(function: &FunctionInfo) -> Value {
    Value::Map(vec![
        (Value::text("name"), Value::Bulk(function.name.clone().into())),
        (Value::text("description"), Value::bulk_or_null(function.description.clone().map(Bytes::from))),
        (Value::text("flags"), Value::Set(function.flags.iter().cloned().map(Value::Status).collect())),
    ])
}

/// Redis reports the function that blocks its server in `running_script`. Here none ever does.
fn stats(libraries: &Libraries, namespace: NamespaceId) -> Value {
    let functions: usize = libraries.of(namespace).map(|library| library.functions.len()).sum();
    let counts = Value::Map(vec![
        (Value::text("libraries_count"), Value::count(libraries.of(namespace).count())),
        (Value::text("functions_count"), Value::count(functions)),
    ]);
    Value::Map(vec![
        (Value::text("running_script"), Value::Null),
        (Value::text("engines"), Value::Map(vec![(Value::text("LUA"), counts)])),
    ])
}
