//! `quorate export --rdb`: turns the keys and function libraries of a backup stream into an RDB file.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_api::base64::{BASE64, Engine as _};
use quorate_cli_io::error::Failure;
use quorate_cluster::backup_repository::BackupHead;
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key, NUMBERED_NAMESPACES, NamespaceId};
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::Content;
use quorate_state::map::Entry;
use quorate_state::rdb::{RdbFormat, RdbKey, RdbValue, RdbWriter};

use super::ExportEnd;
use crate::redis_commands::shown_key;
use crate::redis_databases::{DatabaseSelection, is_left_out, left_out_warning};

/// The default of Redis's setting `databases`.
const REDIS_DATABASES_DEFAULT: u32 = 16;

/// The oldest server that has to load an RDB file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub(super) enum RdbServer {
    /// Redis 7.0 and later, and Valkey; fails on a hash with field TTLs
    #[default]
    #[value(name = "redis-7.0")]
    Redis70,
    /// Redis 7.4 and later
    #[value(name = "redis-7.4")]
    Redis74,
    /// Valkey 9 and later
    #[value(name = "valkey-9")]
    Valkey9,
}

/// An RDB file that is being written.
pub(super) struct RdbExport {
    writer: RdbWriter,
    selection: DatabaseSelection,
    names: BTreeMap<NamespaceId, String>,
    /// When the backup was taken. Hash fields that had expired by then are left out.
    taken_ms: UnixTime,
    /// The namespaces in which the backup had keys, whether they are selected or not, and the named ones with
    /// function libraries.
    seen: BTreeSet<NamespaceId>,
    /// Whether a key has failed because the format has no field TTLs.
    pub(super) needs_field_ttls: bool,
}

impl RdbExport {
    /// Writes the header and the function libraries.
    pub(super) fn start(
        out: &mut Vec<u8>,
        server: RdbServer,
        selection: DatabaseSelection,
        head: &BackupHead,
    ) -> Result<Self, Failure> {
        let format = match server {
            RdbServer::Redis70 => RdbFormat::Redis70,
            RdbServer::Redis74 => RdbFormat::Redis74,
            RdbServer::Valkey9 => RdbFormat::Valkey9,
        };
        let mut writer = RdbWriter::start(out, format);

        // The numbered namespaces, which are the Redis databases, share the libraries of the default
        // namespace. Any other namespace has its own.
        let first = selection.first_namespace();
        let owner = if first < NUMBERED_NAMESPACES { DEFAULT_NAMESPACE } else { first };
        for library in head.libraries.iter().filter(|library| library.namespace == owner) {
            writer.put_library(out, &BASE64.decode(&library.code).map_err(Failure::invalid_response)?);
        }
        let names = head.namespaces.iter().map(|(id, saved)| (*id, saved.name.clone())).collect();
        let owners = head.libraries.iter().map(|library| library.namespace);
        Ok(Self {
            writer,
            selection,
            names,
            taken_ms: head.taken_ms,
            seen: owners.filter(|id| *id >= NUMBERED_NAMESPACES).collect(),
            needs_field_ttls: false,
        })
    }

    /// Writes a decompressed entry, if its namespace is selected.
    pub(super) fn put(&mut self, out: &mut Vec<u8>, key: &Key, entry: Entry) -> Result<(), Failure> {
        self.seen.insert(key.namespace());
        let Some(database) = self.selection.database_of(key.namespace()) else { return Ok(()) };
        let (value, content) = match entry.content {
            Content::Collection(collection) => (RdbValue::Collection(collection), Content::Octets),
            content => (RdbValue::String(entry.value), content),
        };
        let Some(value) = value.without_expired_fields(self.taken_ms) else { return Ok(()) };
        let key = RdbKey {
            database,
            key: Bytes::copy_from_slice(key.user_key()),
            value,
            content,
            expiry_time_ms: entry.expiry_time.map(GroupTime::as_unix_time),
        };
        self.writer.put_key(out, &key).map_err(|error| {
            self.needs_field_ttls = true;
            let detail = format!("\"{}\" in database {database}: {error}", shown_key(&key.key));
            Failure::error("A key cannot be exported", detail)
                .hint("add --rdb-for redis-7.4 or --rdb-for valkey-9, or remove the field TTLs with HPERSIST")
        })
    }

    /// Writes the end of the file.
    pub(super) fn finish(self, out: &mut Vec<u8>) -> ExportEnd {
        self.writer.finish(out);

        let (mut warnings, mut omitted) = (Vec::new(), Vec::new());
        for (id, name) in self.names.iter().filter(|(id, _)| self.seen.contains(id)) {
            warnings.extend(left_out_warning(self.selection, *id, name));
            omitted.extend(is_left_out(self.selection, *id, name).then(|| name.clone()));
        }
        let last = self.seen.iter().filter_map(|id| self.selection.database_of(*id)).max();
        if let Some(last) = last.filter(|last| *last >= REDIS_DATABASES_DEFAULT) {
            warnings.push(format!(
                "The dump has database {last}. Redis loads it only with `databases {}` or more.",
                last + 1
            ));
        }
        ExportEnd { warnings, omitted }
    }
}
