//! Server commands in scripts, such as `INFO` and `PUBSUB`.
//!
//! A script may call every command that does not have Redis's `noscript` flag. Writes and messages are
//! buffered until the script commits, but the commands here run at once, on a temporary session, and run
//! again if the script is retried. That is safe, because only `SLOWLOG RESET` changes anything outside the
//! session, and it is harmless to repeat.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate_commands::command_info;
use quorate_commands::planners::spec::Spec;
use quorate_commands::protocol::Value;
use tokio::time::timeout_at;

use super::Overlay;
use crate::RespShared;
use crate::client_registry::Clients;
use crate::limits::RESP_SERVER_ARGUMENTS_MAX;
use crate::scripting::scheduler::timed_out;
use crate::server::{self, Call, ServerCommand};
use crate::session::{ListenerKind, Session};
use crate::slot_maps::Lister;

/// The server and the listener through which a job (the scripts of one client) arrived.
#[derive(Debug, Clone)]
pub(in crate::scripting) struct Origin {
    shared: Weak<RespShared>,
    listener_kind: ListenerKind,
    pub(super) lister: Lister,
    /// The server's end of the client's connection.
    local: SocketAddr,
}

impl Origin {
    pub(in crate::scripting) fn of(call: &Call<'_>) -> Self {
        let listener_kind = call.session.listener_kind;
        let local = call.session.client.local;
        Self { shared: call.shared.this.clone(), listener_kind, local, lister: Lister::of(call.session) }
    }

    /// Returns the origin of a job whose client is not connected to this node.
    pub(in crate::scripting) fn remote(shared: Weak<RespShared>) -> Self {
        let local = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        Self { shared, listener_kind: ListenerKind::Standalone, local, lister: Lister::default() }
    }

    pub(super) fn shared(&self) -> Result<Arc<RespShared>, Value> {
        self.shared.upgrade().ok_or_else(|| Value::err("the node is shutting down"))
    }
}

impl Overlay {
    /// Executes a server command through its ordinary implementation. `args[0]` is its name.
    pub(super) fn run_server(
        &mut self,
        command: ServerCommand,
        spec: &'static Spec,
        args: &[Bytes],
    ) -> Result<Value, Value> {
        if command_info::for_call(args).is_none_or(|info| info.flags.contains(&"noscript")) {
            return Err(Value::err("This Redis command is not allowed from script"));
        }
        if args.len() > RESP_SERVER_ARGUMENTS_MAX {
            return Err(Value::err(format_args!("too many arguments for '{}' command", spec.name)));
        }

        let node = &self.node;
        let context = self.context;
        let arguments = &args[1..];
        self.check_time().map_err(Value::err)?;
        let origin = &self.actor.origin;
        let shared = origin.shared()?;

        let reply = self.runtime.block_on(async {
            // The temporary session has its own registry, which keeps it out of `CLIENT LIST` and the client
            // counts.
            let clients = Clients::new(shared.starting.client_memory().clone());
            let client = clients.register(origin.local, origin.local);
            let mut session = Session::new(client, origin.listener_kind, &shared.config);
            if let Ok(caller) = &self.actor.caller {
                session.sign_in(caller.clone());
            }
            session.select(context.namespace);

            let mut call = Call { shared: &shared, node, context, session: &mut session, arguments };
            timeout_at(self.deadline, Box::pin(server::run(command, &mut call))).await
        });

        match reply {
            Ok(reply) => Ok(reply.unwrap_or(Value::OK)),
            Err(_) => Err(self.fail(timed_out())),
        }
    }
}
