//! Which namespaces an RDB export or a mirror (a process that keeps copying changes) copies, and into which
//! databases of the destination Redis. A namespace is a Redis database with its own settings. Those with an
//! id below `NUMBERED_NAMESPACES` are the *numbered databases*, whose id is their Redis number.

use quorate_backup_import::IMPORTS;
use quorate_cli_io::error::{Exit, Failure};
use quorate_node::{MIRROR_CURSORS, MIRROR_STAMPS};
use quorate_primitives::key::{DEFAULT_NAMESPACE, NUMBERED_NAMESPACES, NamespaceId};

/// The namespaces that are copied to a Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DatabaseSelection {
    /// Every numbered database, under its own number.
    Numbered,
    /// One namespace, into this database.
    One { namespace: NamespaceId, database: u32 },
}

impl DatabaseSelection {
    /// Selects one namespace. Without `database`, a numbered database keeps its number. Any other namespace
    /// goes into database 0, because its automatically assigned number is too high for a usual Redis.
    pub(crate) fn one(namespace: NamespaceId, database: Option<u32>) -> Self {
        let default = if namespace < NUMBERED_NAMESPACES { namespace.into() } else { 0 };
        Self::One { namespace, database: database.unwrap_or(default) }
    }

    /// Returns the first selected namespace. The other selected namespaces share its function libraries.
    pub(crate) fn first_namespace(self) -> NamespaceId {
        match self {
            Self::Numbered => DEFAULT_NAMESPACE,
            Self::One { namespace, .. } => namespace,
        }
    }

    /// Returns the database into which a namespace is copied, if it is selected.
    pub(crate) fn database_of(self, id: NamespaceId) -> Option<u32> {
        match self {
            Self::Numbered => (id < NUMBERED_NAMESPACES).then_some(id.into()),
            Self::One { namespace, database } => (id == namespace).then_some(database),
        }
    }

    /// Returns the namespace that is copied into a database, if there is one.
    pub(crate) fn namespace_of(self, number: u32) -> Option<NamespaceId> {
        match self {
            Self::Numbered => NamespaceId::try_from(number).ok().filter(|id| *id < NUMBERED_NAMESPACES),
            Self::One { namespace, database } => (number == database).then_some(namespace),
        }
    }
}

/// Returns whether imports or mirrors keep their own records in this namespace.
pub(crate) fn is_internal(name: &str) -> bool {
    name == IMPORTS || name == MIRROR_CURSORS || name.ends_with(MIRROR_STAMPS)
}

/// Returns whether a namespace with an application's keys is missing from a copy of all databases.
pub(crate) fn is_left_out(selection: DatabaseSelection, id: NamespaceId, name: &str) -> bool {
    selection == DatabaseSelection::Numbered && id >= NUMBERED_NAMESPACES && !is_internal(name)
}

/// Returns a warning if a namespace [is left out](is_left_out).
pub(crate) fn left_out_warning(selection: DatabaseSelection, id: NamespaceId, name: &str) -> Option<String> {
    is_left_out(selection, id, name).then(|| {
        format!(
            "The namespace {name} is left out, because it is not one of the databases below {NUMBERED_NAMESPACES}. \
             Copy it separately, with --namespace {name}."
        )
    })
}

/// Fails if a finished copy of all databases lacks these namespaces, which [are left out](is_left_out).
pub(crate) fn require_none_left_out(names: &[String]) -> Result<(), Failure> {
    if names.is_empty() {
        return Ok(());
    }
    let detail = format!(
        "it has all databases below {NUMBERED_NAMESPACES}, but lacks these namespaces: {}",
        names.join(", ")
    );
    Err(Failure::new(Exit::Unknown, "The copy is incomplete", detail)
        .hint("copy each namespace that you need with its own command and --namespace NAME"))
}
