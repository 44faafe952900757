//! `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`: the commands for client-side caching.

use std::sync::Arc;

use bytes::Bytes;
use quorate_commands::planners::args::is_keyword;
use quorate_commands::protocol::Value;
use tokio::time::timeout;

use super::{Call, number};
use crate::arguments::ARGUMENT_BYTES;
use crate::client_registry::RespClient;
use crate::pubsub::Subscriptions;
use crate::tracking::TrackingClient;
use crate::tracking::session::{Tracking, TrackingMode};

/// The options of `CLIENT TRACKING ON`.
#[derive(Debug, Default)]
struct TrackingOptions {
    redirect: Option<Arc<RespClient>>,
    prefixes: Vec<Bytes>,
    broadcasts: bool,
    opts_in: bool,
    opts_out: bool,
    no_loop: bool,
}

impl TrackingOptions {
    fn mode(&self) -> TrackingMode {
        match self {
            Self { broadcasts: true, .. } => TrackingMode::Broadcast,
            Self { opts_in: true, .. } => TrackingMode::OptIn,
            Self { opts_out: true, .. } => TrackingMode::OptOut,
            _ => TrackingMode::Always,
        }
    }
}

pub(super) async fn track(call: &mut Call<'_>, on: &Bytes, options: &[Bytes]) -> Value {
    let options = match parse(call, options) {
        Ok(options) => options,
        Err(error) => return error,
    };
    if is_keyword(on, "off") {
        call.session.tracking = None;
        return Value::OK;
    }
    if !is_keyword(on, "on") {
        return Value::err("syntax error");
    }
    if let Some(error) = options_error(call, &options) {
        return Value::err(error);
    }
    enable(call, options).await
}

async fn enable(call: &mut Call<'_>, options: TrackingOptions) -> Value {
    let mode = options.mode();
    let shared = call.shared;
    let client = &call.session.client;

    let mut prefixes =
        call.session.tracking.as_ref().map(|previous| previous.prefixes.clone()).unwrap_or_default();
    if mode == TrackingMode::Broadcast && options.prefixes.is_empty() {
        prefixes = vec![Bytes::new()];
    }
    prefixes.extend(options.prefixes);

    let subscriptions = call
        .session
        .subscriptions
        .get_or_insert_with(|| Subscriptions::new(&shared.broker, client, call.session.listener_kind));
    let mailbox = subscriptions.mailbox().clone();
    let mailbox_id = mailbox.id;
    prefixes.sort_unstable();
    let broadcast = (mode == TrackingMode::Broadcast).then(|| prefixes.clone());
    let tracked = TrackingClient { mailbox, redirect: options.redirect.clone(), prefixes: broadcast };
    if timeout(call.node.request_timeout(), shared.tracker.register(call.node, tracked)).await.is_err() {
        return Value::err("cannot enable tracking while a group has no leader; try again");
    }

    let new = || Tracking::new(&shared.tracker, mailbox_id, mode);
    let tracking = call.session.tracking.get_or_insert_with(new);

    // Each prefix is stored twice, here and in the tracker, so its overhead counts twice. The copies share
    // their bytes.
    tracking.prefix_bytes = prefixes.iter().map(|prefix| prefix.len() + 2 * ARGUMENT_BYTES).sum();
    tracking.mode = mode;
    tracking.prefixes = prefixes;
    tracking.no_loop = options.no_loop;
    tracking.redirect = options.redirect;
    Value::OK
}

fn parse(call: &Call<'_>, mut args: &[Bytes]) -> Result<TrackingOptions, Value> {
    let mut options = TrackingOptions::default();
    while let [arg, rest @ ..] = args {
        args = rest;
        match rest {
            _ if is_keyword(arg, "bcast") => options.broadcasts = true,
            _ if is_keyword(arg, "optin") => options.opts_in = true,
            _ if is_keyword(arg, "optout") => options.opts_out = true,
            _ if is_keyword(arg, "noloop") => options.no_loop = true,
            [id, rest @ ..] if is_keyword(arg, "redirect") => {
                if options.redirect.is_some() {
                    return Err(Value::err("A client can only redirect to a single other client"));
                }
                options.redirect = Some(redirect_target(call, id)?);
                args = rest;
            }
            [prefix, rest @ ..] if is_keyword(arg, "prefix") => {
                // The prefix is copied, because the argument would keep the whole read buffer alive.
                options.prefixes.push(Bytes::copy_from_slice(prefix));
                args = rest;
            }
            _ => return Err(Value::err("syntax error")),
        }
    }
    Ok(options)
}

/// Returns the connection with this id. Connections with other permissions are invisible.
fn redirect_target(call: &Call<'_>, id: &Bytes) -> Result<Arc<RespClient>, Value> {
    let id = number(id).ok_or_else(|| Value::err("value is not an integer or out of range"))?;
    let clients = call.shared.clients(call.session.listener_kind).all();
    let found = clients.into_iter().find(|client| i64::try_from(client.id) == Ok(id));
    let found = found.filter(|other| other.has_permissions_of(&call.session.client));
    found.ok_or_else(|| Value::err("The client ID you want redirect to does not exist"))
}

/// Returns Redis's error if the options conflict with each other or with the current tracking mode.
fn options_error(call: &Call<'_>, options: &TrackingOptions) -> Option<String> {
    use TrackingMode::{Broadcast, OptIn, OptOut};
    let previous = call.session.tracking.as_ref();
    let previous_mode = previous.map(|previous| previous.mode);
    let mode = options.mode();
    let error = if !options.broadcasts && !options.prefixes.is_empty() {
        "PREFIX option requires BCAST mode to be enabled"
    } else if previous_mode.is_some_and(|previous_mode| (previous_mode == Broadcast) != (mode == Broadcast)) {
        "You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode."
    } else if options.broadcasts && (options.opts_in || options.opts_out) {
        "OPTIN and OPTOUT are not compatible with BCAST"
    } else if options.opts_in && options.opts_out {
        "You can't specify both OPTIN mode and OPTOUT mode"
    } else if matches!((previous_mode, mode), (Some(OptIn), OptOut) | (Some(OptOut), OptIn)) {
        "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode."
    } else {
        return overlap(previous.map_or(&[], |previous| &previous.prefixes), &options.prefixes);
    };
    Some(error.to_owned())
}

/// Returns Redis's error if any two prefixes overlap.
fn overlap(existing: &[Bytes], new: &[Bytes]) -> Option<String> {
    // If any two prefixes overlap, then two that are adjacent in sort order do.
    // The number is the position in `new` followed by `existing`. It shows which list a prefix is from.
    let mut sorted: Vec<(&Bytes, usize)> = new.iter().chain(existing).zip(0..).collect();
    sorted.sort_unstable();
    let pair = sorted.windows(2).find(|pair| pair[1].0.starts_with(pair[0].0))?;
    let (first, second) = if pair[0].1 < pair[1].1 { (pair[0], pair[1]) } else { (pair[1], pair[0]) };
    let which = if second.1 < new.len() { "another provided prefix" } else { "an existing prefix" };
    let [prefix, other] = [first.0, second.0].map(|bytes| String::from_utf8_lossy(bytes));
    Some(format!(
        "Prefix '{prefix}' overlaps with {which} '{other}'. Prefixes for a single client must not overlap."
    ))
}

/// `CLIENT CACHING`: whether the next command is tracked.
pub(super) fn caching(call: &mut Call<'_>, choice: &Bytes) -> Value {
    let tracking = call.session.tracking.as_mut();
    let Some((mode, caching)) = tracking.map(|tracking| (tracking.mode, &mut tracking.caching)) else {
        return Value::err(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        );
    };
    match mode {
        TrackingMode::OptIn if is_keyword(choice, "yes") => *caching = Some(true),
        TrackingMode::OptOut if is_keyword(choice, "no") => *caching = Some(false),
        _ if is_keyword(choice, "yes") => {
            return Value::err("CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.");
        }
        _ if is_keyword(choice, "no") => {
            return Value::err("CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.");
        }
        _ => return Value::err("syntax error"),
    }
    Value::OK
}

/// `CLIENT GETREDIR`: the id of the redirect target, 0 without redirection, or -1 if tracking is off.
pub(super) fn redirect(call: &Call<'_>) -> i64 {
    let id = |client: &Arc<RespClient>| i64::try_from(client.id).unwrap_or(i64::MAX);
    call.session.tracking.as_ref().map_or(-1, |tracking| tracking.redirect.as_ref().map_or(0, id))
}

pub(super) fn info(call: &Call<'_>) -> Value {
    let mut flags = vec!["off"];
    let mut prefixes = Vec::new();
    if let Some(tracking) = &call.session.tracking {
        flags = vec!["on"];
        flags.extend(match tracking.mode {
            TrackingMode::Always => None,
            TrackingMode::OptIn => Some("optin"),
            TrackingMode::OptOut => Some("optout"),
            TrackingMode::Broadcast => Some("bcast"),
        });
        flags.extend(tracking.caching.map(|caching| if caching { "caching-yes" } else { "caching-no" }));
        flags.extend(tracking.no_loop.then_some("noloop"));

        let is_open = |redirect: &Arc<RespClient>| {
            call.shared
                .clients(call.session.listener_kind)
                .all()
                .iter()
                .any(|client| Arc::ptr_eq(client, redirect))
        };
        flags.extend(
            tracking.redirect.as_ref().filter(|redirect| !is_open(redirect)).map(|_| "broken_redirect"),
        );
        prefixes.extend(tracking.prefixes.iter().cloned().map(Value::Bulk));
    }

    Value::Map(vec![
        (Value::text("flags"), Value::Set(flags.into_iter().map(Value::text).collect())),
        (Value::text("redirect"), Value::Int(redirect(call))),
        (Value::text("prefixes"), Value::Array(prefixes)),
    ])
}
