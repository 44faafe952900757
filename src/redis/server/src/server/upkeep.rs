//! The commands with which operators and their tools look after a server: `SAVE`, `BGSAVE`, `LASTSAVE`,
//! `SHUTDOWN` and `MODULE`. Each concerns only the node that receives it.

use bytes::Bytes;
use quorate_commands::planners::args::{is_keyword, syntax_error};
use quorate_commands::protocol::Value;
use quorate_config::saves::ShutdownSave;
use quorate_node::storage::{SaveContent, SaveError, StopRequest};

use super::{Call, help, subcommand_error};
use crate::blocking::{Awaited, BlockedCommand};
use crate::reply::quoted;

pub(super) async fn save(call: &Call<'_>) -> Value {
    let saved = async { call.node.storage().start_save(content(call))?.await };
    saved.await.map_or_else(Value::err, |()| Value::OK)
}

/// Returns what a client's save writes: the snapshots, and then a dump file if `--dbfilename` is set.
fn content(call: &Call<'_>) -> SaveContent {
    let config = &call.shared.config;
    let dump = call.shared.dump_writer.get().zip(config.dbfilename.as_ref());
    SaveContent::Snapshots(dump.map(|(write, name)| write(call.node.clone(), config.data_dir.join(name))))
}

/// `BGSAVE [SCHEDULE]`. In Redis, the option defers the save until the log has been rewritten. Here nothing
/// defers it.
pub(super) fn bgsave(call: &Call<'_>) -> Value {
    match call.arguments {
        [] => {}
        [option] if is_keyword(option, "schedule") => {}
        _ => return syntax_error(),
    }
    call.node
        .storage()
        .start_save(content(call))
        .map_or_else(Value::err, |_| Value::Simple("Background saving started"))
}

pub(super) fn lastsave(call: &Call<'_>) -> Value {
    Value::count(call.node.storage().save_status().saved_ms.as_ms() / 1000)
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]`. As in Redis, only a failure has a reply. Otherwise the
/// connection stays blocked until the node closes it, so that the client does not continue while the node
/// still serves.
pub(super) async fn shutdown(call: &mut Call<'_>) -> Result<(), Value> {
    // `CLIENT UNBLOCK` has ended the wait, but the shutdown continues.
    if call.session.blocked.take().is_some() {
        call.session.quit();
        return Ok(());
    }

    let [no_save, save, now, force, abort] = parse_shutdown_options(call.arguments)?;
    if save && no_save || abort && (no_save || save || now || force) {
        return Err(syntax_error());
    }

    let storage = call.node.storage();
    if abort {
        return Err(Value::err(if storage.is_draining() {
            "The shutdown cannot be aborted. Start the node again once it has stopped."
        } else {
            "No shutdown in progress."
        }));
    }

    if save && let Err(error) = storage.save_after_others(|| content(call)).await {
        tracing::error!(%error, force, "SHUTDOWN SAVE could not save");
        match error {
            _ if force => {}
            SaveError::Incomplete(_) => {
                return Err(Value::err(format_args!(
                    "Errors trying to SHUTDOWN: {error}. FORCE stops the node anyway"
                )));
            }
            _ => return Err(Value::err("Errors trying to SHUTDOWN. Check logs.")),
        }
    }

    // Other clients can write until the node stops, so the save above may have to be repeated then.
    storage.set_shutdown_save(match (save, no_save) {
        (true, _) => ShutdownSave::Save,
        (_, true) => ShutdownSave::NoSave,
        _ => ShutdownSave::Default,
    });

    tracing::info!(addr = %call.session.client.addr, "a Redis client has requested a shutdown");
    storage.request_stop(if now { StopRequest::WithoutDelay } else { StopRequest::Graceful });
    call.session.blocked = Some(BlockedCommand::without_keys(Awaited::Shutdown, None));
    Ok(())
}

fn parse_shutdown_options(arguments: &[Bytes]) -> Result<[bool; 5], Value> {
    const OPTIONS: [&str; 5] = ["nosave", "save", "now", "force", "abort"];
    if !arguments.iter().all(|argument| OPTIONS.iter().any(|option| is_keyword(argument, option))) {
        return Err(syntax_error());
    }
    Ok(OPTIONS.map(|option| arguments.iter().any(|argument| is_keyword(argument, option))))
}

pub(super) fn module(call: &Call<'_>) -> Value {
    let Some((subcommand, arguments)) = call.arguments.split_first() else { return syntax_error() };
    match (subcommand.to_ascii_lowercase().as_slice(), arguments) {
        (b"list", []) => Value::Array(Vec::new()),
        (b"help", []) => help("MODULE", &["LIST", "    Return an empty list: nodes do not load modules."]),
        (b"load" | b"loadex" | b"unload", _) => Value::err(format_args!(
            "MODULE {} is not supported: nodes do not load native extensions. Use Lua functions instead",
            quoted(subcommand)
        )),
        _ => subcommand_error("MODULE", subcommand),
    }
}
