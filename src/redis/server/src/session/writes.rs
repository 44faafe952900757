//! What `WAIT` and `WAITAOF` need to know about the writes of a connection.

use quorate_commands::planners::spec::Property;
use quorate_node::WriteOk;
use quorate_primitives::GroupId;
use quorate_state::command::Reply;

use crate::command_table::{CommandEntry, CommandKind, ServerCommand};

/// The namespaces that a connection may have written to, from the fewest to the most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum WriteScope {
    /// The connection has not accessed any key.
    #[default]
    None,
    /// Only the selected namespace.
    Selected,
    /// The connection has switched namespaces after it accessed keys, or has run a script, `MOVE` or `COPY`.
    Any,
}

/// Where a connection may have written, and whether a write may have been lost.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Writes {
    /// Whether a write was acknowledged asynchronously. It stays set until `WAIT` has reported that, and the
    /// client has written again.
    pub(crate) has_async_write: bool,
    /// Whether the client has used `WAIT`, which disables asynchronous acknowledgement for it.
    pub(crate) uses_wait: bool,
    scope: WriteScope,
    /// One bit for each written group, so that recording a write costs almost nothing. Groups share bits.
    groups: u64,
}

impl Writes {
    /// Records the namespaces that a command may write to. Every data command counts as a write, which
    /// saves searching its flags.
    #[inline]
    pub(crate) fn record_command(&mut self, entry: &CommandEntry) {
        let scope = match entry.kind {
            CommandKind::Data(_) if entry.spec.has(Property::WritesOtherDatabase) => WriteScope::Any,
            CommandKind::Data(_) => WriteScope::Selected,
            CommandKind::Server(ServerCommand::Eval(_)) => WriteScope::Any,
            CommandKind::Server(_) if entry.spec.has(Property::WritesAnyKey) => WriteScope::Selected,
            CommandKind::Server(_) => WriteScope::None,
        };
        self.scope = scope.max(self.scope);
    }

    /// Records the result of a write. `only_replies_ok` says whether all replies of its run are just `OK`.
    #[inline]
    pub(crate) fn record_result(&mut self, ok: &WriteOk, allows_async_ack: bool, only_replies_ok: bool) {
        // A write that was acknowledged before its commit has the reply `Done`.
        self.has_async_write |= allows_async_ack && matches!(ok.reply, Reply::Done);
        // `WAIT` returns 0 while this flag is set, because an asynchronous write may have been lost. Only a
        // new write clears the flag, so the client must repeat its write, and not only the `WAIT`.
        if self.uses_wait && only_replies_ok && !matches!(ok.reply, Reply::Rejected(_)) {
            self.has_async_write = false;
        }
        self.groups |= 1 << (ok.group % u64::BITS);
    }

    pub(crate) fn include_all_groups(&mut self) {
        self.groups = u64::MAX;
    }

    pub(super) fn leave_namespace(&mut self) {
        if self.scope == WriteScope::Selected {
            self.scope = WriteScope::Any;
        }
    }

    pub(crate) fn may_include(self, group: GroupId) -> bool {
        self.groups & 1 << (group % u64::BITS) != 0
    }

    pub(crate) fn are_in_selected_namespace(self) -> bool {
        self.scope != WriteScope::Any
    }
}
