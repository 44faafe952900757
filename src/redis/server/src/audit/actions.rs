//! The calls that the audit log covers, and how it shows their arguments.

use bytes::Bytes;
use quorate_auth::audit::{AuditObject, AuditOutcome, REDACTED};
use quorate_commands::planners::args::is_keyword;
use quorate_primitives::key::NamespaceId;

use crate::acl::rules::is_flush;
use crate::command_table::audited::{AUDITED, Names};
use crate::command_table::{CommandEntry, CommandKind, ServerCommand};

/// One call of an audited command. Its arguments may be secret, so this type does not implement `Debug`.
pub(crate) struct Action {
    pub(super) name: &'static str,
    names: Names,
    pub(super) database: NamespaceId,
    /// The arguments after the names of the command and the subcommand.
    arguments: Vec<Bytes>,
}

impl Action {
    /// Returns the action of a call, or `None` if it is not audited. `args[0]` is the command's name.
    #[inline]
    pub(crate) fn of(entry: &CommandEntry, args: &[Bytes], database: NamespaceId) -> Option<Self> {
        if entry.may_be_audited { Self::find(entry, args, database) } else { None }
    }

    #[cold]
    fn find(entry: &CommandEntry, args: &[Bytes], database: NamespaceId) -> Option<Self> {
        if matches!(entry.kind, CommandKind::Server(ServerCommand::CacheInvalidate)) && !is_flush(args) {
            return None;
        }

        let called = entry.spec.resolve(&args[1..])?;
        let &(name, names) = AUDITED.iter().find(|(name, _)| *name == called.name)?;
        let arguments = args[name.split('|').count()..].to_vec();
        Some(Self { name, names, database, arguments })
    }

    pub(super) fn without_arguments(self) -> Self {
        Self { arguments: Vec::new(), ..self }
    }

    pub(super) fn object(&self, outcome: AuditOutcome) -> AuditObject {
        let mut object = AuditObject::default();
        if matches!(self.names, Names::Database | Names::Library | Names::LibraryText) {
            object.add("db", self.database.to_string());
        }

        match (self.names, &self.arguments[..]) {
            (Names::User, [user, ..]) => add_user(&mut object, user),
            (Names::Users, users) => {
                for user in users {
                    add_user(&mut object, user);
                }
            }
            // An unquoted password with a space puts its second word in the position of a setting. The
            // later names are therefore shown only if the command has accepted them.
            (Names::Settings, pairs) => {
                let count = if outcome == AuditOutcome::Ok { pairs.len() } else { 1 };
                for setting in pairs.iter().step_by(2).take(count) {
                    object.add("setting", first_word(setting));
                }
            }
            (Names::Clients, filters) => add_clients(&mut object, filters),
            (Names::Library, [library, ..]) => object.add("library", library),
            (Names::LibraryText, [.., text]) => {
                let first_line =
                    text.split(|byte| *byte == b'\n').next().filter(|line| line.starts_with(b"#!"));
                let mut words = first_line.unwrap_or_default().split(u8::is_ascii_whitespace);
                if let Some(library) = words.find_map(|word| word.strip_prefix(b"name=")) {
                    object.add("library", library);
                }
            }
            _ => {}
        }
        object
    }
}

/// Adds a user, unless its name looks like a rule with a password, as it does if the client forgot the name.
fn add_user(object: &mut AuditObject, name: &[u8]) {
    let is_password = name.first().is_some_and(|byte| b"><#!".contains(byte));
    object.add("user", if is_password { REDACTED.into() } else { first_word(name) });
}

/// Shortens a name to its first word. A client that quotes too much sends a password in the same argument as
/// the name, as in `'bob on >password'` or `requirepass=password`.
fn first_word(name: &[u8]) -> Vec<u8> {
    match name.iter().position(|byte| byte.is_ascii_whitespace() || b"=><".contains(byte)) {
        Some(end) => [&name[..end], b"..."].concat(),
        None => name.to_vec(),
    }
}

fn add_clients(object: &mut AuditObject, filters: &[Bytes]) {
    if let [address] = filters {
        object.add("addr", address);
    }

    for (filter, value) in filters.iter().zip(filters.iter().skip(1)).step_by(2) {
        let kinds = ["id", "addr", "laddr", "user", "type"];
        if let Some(kind) = kinds.into_iter().find(|kind| is_keyword(filter, kind)) {
            object.add(kind, first_word(value));
        }
    }
}
