//! `ACL`: lists and changes the users of the whole cluster, and applies a change to this node's connections.

use bytes::Bytes;
use quorate_auth::acl_log::AclLogEntry;
use quorate_auth::{Caller, DEFAULT_USER, Selector, User};
use quorate_commands::command_info;
use quorate_commands::planners::args::{is_keyword, small_integer, syntax_error};
use quorate_commands::protocol::Value;
use quorate_runtime::random;

use super::command::{in_category, map};
use super::{Call, help, subcommand_error};
use crate::RespShared;
use crate::acl::rules::{Refusal, may_subscribe};
use crate::acl::{self, denied_reply};
use crate::reply::quoted;

const HELP: &[&str] = &[
    "CAT [<category>]",
    "    List the command categories, or the commands in one.",
    "DELUSER <username> [<username> ...]",
    "    Delete users on all nodes, and close their connections.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Return whether a user may run a command, without running it.",
    "GENPASS [<bits>]",
    "    Generate a password, of 256 bits by default.",
    "GETUSER <username>",
    "    Return the rules of a user.",
    "LIST",
    "    Return all users in the format of an ACL file.",
    "LOAD",
    "    Replace the users of the cluster with those in this node's ACL file.",
    "LOG [<count> | RESET]",
    "    Return or clear this node's denied commands and failed logins.",
    "SAVE",
    "    Write the users of the cluster to this node's ACL file.",
    "SETUSER <username> [<rule> ...]",
    "    Create or change a user on all nodes.",
    "USERS",
    "    Return the names of all users.",
    "WHOAMI",
    "    Return the name of this connection's user.",
];

const NO_FILE: &str = "This Redis instance is not configured to use an ACL file. The cluster stores its users, so \
                       ACL SETUSER needs none; to load or save one, start the node with aclfile";
const PASSWORD_BITS_DEFAULT: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
const LOG_ENTRIES_DEFAULT: i64 = 10;

pub(super) async fn run(call: &mut Call<'_>) -> Result<Value, Value> {
    let (subcommand, arguments) = call.arguments.split_first().ok_or_else(syntax_error)?;
    let caller = caller(call)?;
    let users = call.node.users();

    let file = || call.shared.config.acl_file.as_deref().ok_or_else(|| Value::err(NO_FILE));
    // A caller sees the password hashes only of users with no right or namespace that the caller lacks.
    // A weak password can be found from its hash, which would give the caller the rights of that user.
    let shows_passwords = |user: &User| caller.lacks_of(user).is_none();
    let find = async |name: &Bytes| -> Result<Option<User>, Value> {
        Ok(users.list().await?.all().into_iter().find(|user| user.name().as_bytes() == name))
    };

    Ok(match (subcommand.to_ascii_lowercase().as_slice(), arguments) {
        (b"cat", []) => Value::Array(command_info::CATEGORIES.map(Value::text).to_vec()),
        (b"cat", [category]) => {
            let unknown = || Value::err(format_args!("Unknown category '{}'", quoted(category)));
            Value::Array(in_category(category).ok_or_else(unknown)?.into_iter().map(Value::text).collect())
        }
        (b"deluser", names) => {
            let is_named = |user: &User| names.iter().any(|name| name == user.name().as_bytes());
            let count = users.delete(&call.session.requesters, &caller, is_named).await?;
            enforce(call);
            Value::count(count)
        }
        (b"dryrun", [name, args @ ..]) => {
            let unknown = || Value::err(format_args!("User '{}' not found", quoted(name)));
            dry_run(call, &find(name).await?.ok_or_else(unknown)?, args)?
        }
        (b"genpass", []) => generate_password(PASSWORD_BITS_DEFAULT)?,
        (b"genpass", [bits]) => generate_password(small_integer(bits)?.into())?,
        (b"getuser", [name]) => {
            let Some(user) = find(name).await? else { return Ok(Value::Null) };
            details(&user.without_dead_bindings(users.dead_numbers().await?), shows_passwords(&user))
        }
        (b"help", []) => help("ACL", HELP),
        (b"list", []) => {
            let all = users.list().await?.all();
            let is_dead = users.dead_numbers().await?;
            let line =
                |user: &User| bulk(user.without_dead_bindings(&is_dead).describe(shows_passwords(user)));
            Value::Array(all.iter().map(line).collect())
        }
        (b"load", []) => {
            file()?;
            let requesters = call.session.requesters.clone();
            change_own_user(call, &caller, users.load_file(&requesters, &caller)).await?;
            Value::OK
        }
        (b"log", [option]) if is_keyword(option, "reset") => {
            call.node.authenticator().log().clear();
            Value::OK
        }
        (b"log", []) => log(call, LOG_ENTRIES_DEFAULT),
        (b"log", [count]) => log(call, small_integer(count)?.into()),
        (b"save", []) => users.save_file(file()?).await.map(|()| Value::OK)?,
        (b"setuser", [name, rules @ ..]) => set_user(call, name, rules).await.map(|()| Value::OK)?,
        (b"users", []) => {
            Value::Array(users.list().await?.all().iter().map(|user| bulk(user.name())).collect())
        }
        (b"whoami", []) => bulk(caller.name()),
        (b"cat" | b"genpass" | b"log", _) => Value::err(format_args!(
            "unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.",
            quoted(subcommand)
        )),
        _ => subcommand_error("ACL", subcommand),
    })
}

fn caller(call: &mut Call<'_>) -> Result<Caller, Value> {
    let caller = acl::current(call.node.authenticator(), call.session, call.context.wall_ms);
    caller.map_err(|denied| denied_reply(&denied))
}

async fn set_user(call: &mut Call<'_>, name: &[u8], rules: &[Bytes]) -> Result<(), Value> {
    let caller = caller(call)?;
    let requesters = call.session.requesters.clone();
    let change = call.node.users().set(&requesters, &caller, name, rules);
    if name == caller.name().as_bytes() {
        return change_own_user(call, &caller, change).await;
    }

    change.await?;
    enforce(call);
    Ok(())
}

/// Makes a change that may disable the caller's own user. That closes only the user's other connections, so
/// that an administrator who has disabled itself can undo it.
async fn change_own_user(
    call: &mut Call<'_>,
    caller: &Caller,
    change: impl Future<Output = quorate_api::error::Result<()>>,
) -> Result<(), Value> {
    call.session.sign_in(caller.surviving_disabling());
    let changed = change.await;
    enforce(call);

    // If another client has disabled the user meanwhile, a failed change must not hide that.
    let current = if changed.is_ok() { call.session.caller.as_ref() } else { Some(caller) };
    if let Some(current) = current.map(Caller::subject_to_disabling) {
        call.session.sign_in(current);
        enforce(call);
    }
    Ok(changed?)
}

/// `CONFIG SET requirepass`: makes this the only password of the user `default`. An empty one removes the
/// need for any.
pub(super) async fn set_default_password(call: &mut Call<'_>, password: &[u8]) -> Result<(), Value> {
    let rule = if password.is_empty() { b"nopass".to_vec() } else { [b">", password].concat() };
    set_user(call, DEFAULT_USER.as_bytes(), &[Bytes::from_static(b"resetpass"), rule.into()]).await
}

/// Applies a change of users to this node's connections before the command that made it returns. If the
/// caller has deleted its own user, its connection still gets the reply before it closes.
fn enforce(call: &mut Call<'_>) {
    // This updates the caller's own session. An error, as after deleting its own user, must not replace the
    // reply.
    let _ = acl::current(call.node.authenticator(), call.session, call.context.wall_ms);
    refresh_clients(call.shared);
}

/// Applies the current users to all connections, including idle ones that would not notice a change. Closes
/// the connections of deleted and disabled users, and those with a subscription that is no longer allowed.
pub(crate) fn refresh_clients(shared: &RespShared) {
    let Some(node) = shared.node() else { return };
    for clients in [&shared.standalone, &shared.cluster] {
        for client in clients.all() {
            let mut caller = client.caller.lock();
            match caller.as_ref().map(|caller| node.authenticator().refresh(caller)) {
                Some(Ok(Some(fresh))) => *caller = Some(fresh),
                Some(Err(_)) => {
                    *caller = None;
                    clients.kill(&client);
                }
                Some(Ok(None)) | None => {}
            }
        }
    }
    shared
        .broker
        .disconnect_unless(|client, kind, name| client.is_allowed(|user| may_subscribe(user, kind, name)));
}

fn bulk(text: impl Into<String>) -> Value {
    Value::Bulk(Bytes::from(text.into()))
}

fn details(user: &User, shows_passwords: bool) -> Value {
    let rules = |selector: &Selector| {
        let mut fields = vec![
            ("commands", bulk(selector.command_rules())),
            ("keys", bulk(selector.key_rules())),
            ("channels", bulk(selector.channel_rules())),
        ];
        fields.extend(selector.namespace_rule().map(|rule| ("databases", bulk(rule))));
        fields
    };
    let passwords = user.passwords().iter().filter(|_| shows_passwords).map(|digest| bulk(digest.to_hex()));
    let mut fields = vec![
        ("flags", Value::Set(user.flags().into_iter().chain(user.rights()).map(Value::text).collect())),
        ("passwords", Value::Array(passwords.collect())),
    ];
    let mut selectors = user.selectors().iter().map(rules);
    fields.extend(selectors.next().unwrap_or_default());
    fields.push(("selectors", Value::Array(selectors.map(map).collect())));
    map(fields)
}

fn dry_run(call: &Call<'_>, user: &User, args: &[Bytes]) -> Result<Value, Value> {
    let name = args.first().ok_or_else(syntax_error)?;

    // A command that has subcommands, such as `CONFIG`, is also found if it is given without one.
    let container = || command_info::by_name(&quoted(name).to_ascii_lowercase()).filter(|_| args.len() == 1);
    let command = command_info::for_call(args).or_else(container);
    let command = command.ok_or_else(|| Value::err(format_args!("Command '{}' not found", quoted(name))))?;
    if !command.accepts_arity(args.len()) {
        return Err(Value::err(format_args!("wrong number of arguments for '{}' command", command.name)));
    }
    let action = match acl::dry_run(user, &call.context, args) {
        Ok(()) => return Ok(Value::OK),
        Err(Refusal::Command(name)) => format!("run the '{name}' command"),
        Err(Refusal::Key(_, key)) => format!("access the '{}' key", quoted(&key)),
        Err(Refusal::Channel(channel)) => format!("access the '{}' channel", quoted(&channel)),
        Err(Refusal::SortOption(option)) => format!("use the {option} option of SORT"),
    };
    Ok(bulk(format!("This user has no permissions to {action}")))
}

fn generate_password(bits: i64) -> Result<Value, Value> {
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(Value::err(format_args!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {PASSWORD_BITS_MAX}"
        )));
    }
    let digits = (bits as usize).div_ceil(4);
    let mut password = String::new();
    while password.len() < digits {
        password += &format!("{:016x}", random::bits64());
    }
    Ok(bulk(&password[..digits]))
}

fn log(call: &Call<'_>, count: i64) -> Value {
    let to_value = |entry: AclLogEntry| {
        let age_ms = call.context.wall_ms.ms_since(entry.updated_ms);
        map(vec![
            ("count", Value::count(entry.count)),
            ("reason", Value::text(entry.denial.reason)),
            ("context", Value::text(entry.denial.context)),
            ("object", Value::Bulk(entry.denial.object.into())),
            ("username", Value::Bulk(entry.denial.username.into())),
            ("age-seconds", Value::Double(age_ms as f64 / 1000.0)),
            ("client-info", Value::Bulk(entry.client.into())),
            ("entry-id", Value::count(entry.id)),
            ("timestamp-created", Value::count(entry.created_ms.as_ms())),
            ("timestamp-last-updated", Value::count(entry.updated_ms.as_ms())),
        ])
    };
    let entries = call.node.authenticator().log().latest(usize::try_from(count).unwrap_or(0));
    Value::Array(entries.into_iter().map(to_value).collect())
}
