//! `quorate export`: writes a point-in-time copy of keys, for use by other tools. It requests a backup
//! stream from the cluster, and encodes its keys as JSON lines, Redis commands or an RDB dump.

mod dump;
mod rdb;

use std::fs::{File, Permissions};
use std::io;
use std::io::{IsTerminal, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use http_body_util::BodyExt;
use hyper::Method;
use quorate_api::error::Error;
use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{Output, warn};
use quorate_cli_io::progress;
use quorate_cli_io::progress::{Counter, Progress, Unit};
use quorate_client::ApiRequest;
use quorate_cluster::backup_repository::BackupHead;
use quorate_commands::protocol::encode;
use quorate_http::write_exported;
use quorate_primitives::durable::NewFile;
use quorate_primitives::key::{DEFAULT_NAMESPACE, NamespaceId};
use quorate_state::backup::{BackupFrame, BackupKey, BackupReader, BackupRecord, PageReader};
use quorate_state::map::CopiedKey;

pub(crate) use self::dump::write_dump;
use self::rdb::{RdbExport, RdbServer};
use crate::redis_commands::replace_key;
use crate::redis_databases::{DatabaseSelection, require_none_left_out};

/// The file name that means stdout.
const STDOUT: &str = "-";

/// The output format of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
enum ExportFormat {
    /// One JSON object per key and line, as `quorate import` accepts
    #[default]
    Json,
    /// Redis commands, for redis-cli --pipe
    Redis,
}

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct ExportArgs {
    /// Export only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Namespace to export [default: `default`; with --rdb, all databases below 1024]
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB")]
    ns: Option<String>,
    /// Export format
    #[arg(long, value_enum, default_value_t)]
    format: ExportFormat,
    /// Write a dump that Redis or Valkey loads, with the function libraries, to FILE or to stdout
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = STDOUT, conflicts_with = "format")]
    rdb: Option<PathBuf>,
    /// Oldest server that has to load the dump; the formats differ only in hash field TTLs
    #[arg(long, value_name = "SERVER", value_enum, default_value_t, requires = "rdb")]
    rdb_for: RdbServer,
}

/// Encodes the keys of a backup stream.
enum Encoder {
    /// Text for the keys of one namespace.
    Text(ExportFormat, NamespaceId),
    Rdb(RdbExport),
}

/// Writes the keys, in no particular order.
pub(crate) async fn run(mut session: ApiSession, args: ExportArgs) -> Result<(), Failure> {
    let Some(path) = args.rdb.as_deref().filter(|path| *path != Path::new(STDOUT)) else {
        if args.rdb.is_some() && io::stdout().is_terminal() {
            return Err(Failure::usage("A dump cannot be shown on a terminal", "")
                .hint("name a file: --rdb dump.rdb"));
        }
        if let Err(error) = make_stdout_private() {
            warn(&format!("other users may be able to read the export: {error}"));
        }
        return require_none_left_out(&export(&mut session, &args, write_to_stdout).await?);
    };
    let failed = |error: io::Error| {
        Failure::error("The dump cannot be written", format!("{}: {error}", path.display()))
    };
    // Renaming the finished dump would replace a device or a link, instead of writing to it.
    if path.symlink_metadata().is_ok_and(|meta| !meta.is_file()) {
        let detail = format!("{} is not a regular file", path.display());
        return Err(Failure::usage("Invalid --rdb", detail).hint("omit the name, and redirect stdout"));
    }
    // A failed export must not replace an earlier dump.
    let mut file = NewFile::create(path, 0o600).map_err(failed)?;
    let omitted = export(&mut session, &args, |_, bytes| file.write_all(bytes)).await?;
    file.commit().map_err(failed)?;

    require_none_left_out(&omitted)
}

/// Writes the export, and returns the namespaces that it omits.
async fn export(
    session: &mut ApiSession,
    args: &ExportArgs,
    mut write: impl FnMut(&mut Output, &[u8]) -> io::Result<()>,
) -> Result<Vec<String>, Failure> {
    // The stream contains all namespaces, so progress counts the keys that are scanned, not those that match.
    let progress = Progress::start(session.output.format, "scanning", Unit::Keys);
    let request = ApiRequest::new(Method::POST, "/v1/backup").idempotent();
    let response = session.client.inner().open(&request).await;
    let mut response = response.map_err(read_failed)?;
    let mut export = Export::new(args.clone(), progress.counter.clone());
    while let Some(chunk) = response.frame().await {
        let mut out = Vec::new();
        let end = export.push(&chunk.map_err(broken)?.into_data().unwrap_or_default(), &mut out)?;
        write(&mut session.output, &out)?;
        if end.is_some() || session.output.closed {
            let ExportEnd { warnings, omitted } = end.unwrap_or_default();
            for warning in &warnings {
                warn(warning);
            }
            return Ok(omitted);
        }
    }
    Err(broken("the cluster ended the connection"))
}

/// What the user must know about a complete export.
#[derive(Default)]
struct ExportEnd {
    /// What a server needs in order to have all keys.
    warnings: Vec<String>,
    /// The namespaces that have data, but no place in a dump of all databases.
    omitted: Vec<String>,
}

/// Turns a backup stream into the bytes of an export.
struct Export {
    args: ExportArgs,
    scanned: Counter,
    /// Splits the stream into frames: a head, pages of keys, and an end.
    reader: BackupReader,
    /// Decodes the pages into records.
    pages: PageReader,
    /// `None` until the head has arrived, and after the end.
    encoder: Option<Encoder>,
}

impl Export {
    fn new(args: ExportArgs, scanned: Counter) -> Self {
        Self { args, scanned, reader: BackupReader::default(), pages: PageReader::default(), encoder: None }
    }

    /// Encodes the next bytes of the stream. Returns `None` until its end.
    fn push(&mut self, chunk: &[u8], out: &mut Vec<u8>) -> Result<Option<ExportEnd>, Failure> {
        self.reader.push(chunk);

        while let Some(frame) = self.reader.next_frame().map_err(broken)? {
            match frame {
                BackupFrame::Head(head) => {
                    let head: BackupHead = parse(&head)?;
                    self.scanned.set_total(head.stored_keys);
                    self.encoder = Some(Encoder::start(out, &self.args, &head)?);
                }
                BackupFrame::Page(page) => {
                    for record in self.pages.read(&page).map_err(broken)? {
                        self.scanned.add(1);
                        if let BackupRecord::Key(BackupKey { copied, .. }) = record
                            && copied.key.user_key().starts_with(self.args.prefix.as_bytes())
                            && let Some(encoder) = &mut self.encoder
                        {
                            encoder.put(out, copied)?;
                        }
                    }
                }
                BackupFrame::End(_) => {
                    self.pages.finish().map_err(broken)?;
                    return Ok(Some(match self.encoder.take() {
                        Some(Encoder::Rdb(rdb)) => rdb.finish(out),
                        _ => ExportEnd::default(),
                    }));
                }
                BackupFrame::Failure(reason) => return Err(broken(parse::<Error>(&reason)?.detail)),
            }
        }

        Ok(None)
    }
}

fn broken(reason: impl ToString) -> Failure {
    Failure::unavailable("The export was interrupted", reason.to_string())
}

fn write_to_stdout(output: &mut Output, bytes: &[u8]) -> io::Result<()> {
    if io::stdout().is_terminal() { progress::suspend(|| output.bytes(bytes)) } else { output.bytes(bytes) }
}

/// If stdout is an empty file, lets only its owner read it. The shell creates it with the user's umask.
fn make_stdout_private() -> io::Result<()> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let meta = file.metadata()?;
    if meta.is_file() && meta.len() == 0 {
        file.set_permissions(Permissions::from_mode(meta.permissions().mode() & 0o700))?;
    }
    Ok(())
}

fn parse<T: serde::de::DeserializeOwned>(text: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(text).map_err(Failure::invalid_response)
}

fn namespace_id(name: &str, head: &BackupHead) -> Result<NamespaceId, Failure> {
    let named = head.namespaces.iter().find(|(_, saved)| saved.name == name).map(|(id, _)| *id);
    let number = || if name == NAMESPACE_DEFAULT { Some(DEFAULT_NAMESPACE) } else { name.parse().ok() };
    named.or_else(number).ok_or_else(|| Failure::new(Exit::NotFound, "There is no such namespace", name))
}

impl Encoder {
    fn start(out: &mut Vec<u8>, args: &ExportArgs, head: &BackupHead) -> Result<Self, Failure> {
        let namespace = args.ns.as_deref().map(|name| namespace_id(name, head)).transpose()?;
        if args.rdb.is_none() {
            return Ok(Self::Text(args.format, namespace.unwrap_or(DEFAULT_NAMESPACE)));
        }
        let selection = namespace.map_or(DatabaseSelection::Numbered, |id| DatabaseSelection::one(id, None));
        RdbExport::start(out, args.rdb_for, selection, head).map(Self::Rdb)
    }

    fn put(&mut self, out: &mut Vec<u8>, CopiedKey { key, entry, .. }: CopiedKey) -> Result<(), Failure> {
        let damaged =
            |error: &dyn std::fmt::Display| Failure::error("A stored value is corrupt", error.to_string());
        let is_left_out = matches!(self, Self::Text(_, namespace) if *namespace != key.namespace());
        let Some(entry) = entry.filter(|_| !is_left_out) else { return Ok(()) };
        let entry = entry.decompressed().map_err(|error| damaged(&error))?;
        match self {
            Self::Text(ExportFormat::Json, _) => {
                write_exported(out, key.user_key(), &entry).map_err(|error| damaged(&error))?;
                out.push(b'\n');
            }
            Self::Text(ExportFormat::Redis, _) => {
                replace_key(key.user_key(), entry, &mut |arguments| encode::command(out, arguments));
            }
            Self::Rdb(rdb) => rdb.put(out, &key, entry)?,
        }
        Ok(())
    }
}
