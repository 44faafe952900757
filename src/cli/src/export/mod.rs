//! `quorate export`: writes a point-in-time copy of a namespace's keys, for use by other tools.

use std::fs::{File, Permissions};
use std::io;
use std::io::IsTerminal;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Method;
use quorate_base::key::{DEFAULT_NAMESPACE, NamespaceId};
use quorate_cli_base::api_client::read_failed;
use quorate_cli_base::command_context::ApiSession;
use quorate_cli_base::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_cli_base::output::warn;
use quorate_cli_base::progress;
use quorate_cli_base::progress::{Progress, Unit};
use quorate_client::ApiRequest;
use quorate_cluster::backup_repository::BackupHead;
use quorate_commands::protocol::encode;
use quorate_common::error::Error;
use quorate_http::write_exported;
use quorate_state::backup::{BackupFrame, BackupKey, BackupReader, BackupRecord, PageReader};
use quorate_state::collection::Collection;
use quorate_state::command::Content;
use quorate_state::map::{CopiedKey, Entry};
use quorate_state::rdb::RdbValue;

use crate::limits::{EXPORT_COMMAND_BYTES, EXPORT_RESTORE_BYTES_MAX};

/// The output format of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
enum ExportFormat {
    /// One JSON object per key and line, as `quorate import` accepts
    #[default]
    Json,
    /// Redis commands, for redis-cli --pipe
    Redis,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// Export only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Namespace to export
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB", default_value = NAMESPACE_DEFAULT)]
    ns: String,
    /// Export format
    #[arg(long, value_enum, default_value_t)]
    format: ExportFormat,
}

/// Writes the keys to stdout, in no particular order.
pub(crate) async fn run(mut session: ApiSession, args: ExportArgs) -> Result<(), Failure> {
    if let Err(error) = make_stdout_private() {
        warn(&format!("other users may be able to read the export: {error}"));
    }
    // The stream contains all namespaces, so progress counts the keys that are scanned, not those that match.
    let progress = Progress::start(session.output.format, "scanning", Unit::Keys);
    let shares_terminal = io::stdout().is_terminal();
    let request = ApiRequest::new(Method::POST, "/v1/backup").idempotent();
    let response = session.client.inner().open(&request).await;
    let mut response = response.map_err(read_failed)?;
    let (mut reader, mut namespace) = (BackupReader::default(), None);
    let mut pages = PageReader::default();
    let broken = |reason: String| Failure::unavailable("The export was interrupted", reason);
    while let Some(chunk) = response.frame().await {
        let chunk = chunk.map_err(|error| broken(error.to_string()))?.into_data().unwrap_or_default();
        reader.push(&chunk);
        while let Some(frame) = reader.next_frame().map_err(|error| broken(error.to_string()))? {
            match frame {
                BackupFrame::Head(head) => {
                    let head: BackupHead = parse(&head)?;
                    progress.counter.set_total(head.stored_keys);
                    namespace = Some(namespace_id(&args.ns, &head)?);
                }
                BackupFrame::Page(page) => {
                    let mut out = Vec::with_capacity(page.len());
                    for record in pages.read(&page).map_err(|error| broken(error.to_string()))? {
                        progress.counter.add(1);
                        if let BackupRecord::Key(BackupKey { copied, .. }) = record
                            && Some(copied.key.namespace()) == namespace
                            && copied.key.user_key().starts_with(args.prefix.as_bytes())
                        {
                            write(&mut out, args.format, copied)?;
                        }
                    }
                    if shares_terminal {
                        progress::suspend(|| session.output.bytes(&out))?;
                    } else {
                        session.output.bytes(&out)?;
                    }
                    if session.output.closed {
                        return Ok(());
                    }
                }
                BackupFrame::End(_) => return pages.finish().map_err(|error| broken(error.to_string())),
                BackupFrame::Failure(reason) => return Err(broken(parse::<Error>(&reason)?.detail)),
            }
        }
    }
    Err(broken("the cluster ended the connection".into()))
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

fn write(out: &mut Vec<u8>, format: ExportFormat, copied: CopiedKey) -> Result<(), Failure> {
    let damaged =
        |error: &dyn std::fmt::Display| Failure::error("A stored value is corrupt", error.to_string());
    let Some(entry) = copied.entry else { return Ok(()) };
    let entry = entry.decompressed().map_err(|error| damaged(&error))?;
    match format {
        ExportFormat::Json => {
            write_exported(out, copied.key.user_key(), &entry).map_err(|error| damaged(&error))?;
            out.push(b'\n');
        }
        ExportFormat::Redis => put_command(out, copied.key.user_key(), entry),
    }
    Ok(())
}

fn put_command(out: &mut Vec<u8>, key: &[u8], entry: Entry) {
    let deadline = entry.deadline.map(|deadline| deadline.to_string());
    if let Content::Collection(collection) = &entry.content
        && entry.uncompressed_bytes() > EXPORT_RESTORE_BYTES_MAX
        && put_elements(out, key, collection)
    {
        if let Some(deadline) = deadline {
            encode::command(out, &[b"PEXPIREAT".as_slice(), key, deadline.as_bytes()]);
        }
        return;
    }
    let dumped = match entry.content {
        Content::Collection(collection) => Bytes::from(RdbValue::Collection(collection).dump()),
        _ => {
            let until = deadline.iter().flat_map(|deadline| [&b"PXAT"[..], deadline.as_bytes()]);
            let arguments: Vec<&[u8]> = [b"SET", key, &entry.value].into_iter().chain(until).collect();
            return encode::command(out, &arguments);
        }
    };
    let deadline = deadline.unwrap_or_else(|| "0".to_owned());
    encode::command(out, &[b"RESTORE".as_slice(), key, deadline.as_bytes(), &dumped, b"REPLACE", b"ABSTTL"]);
}

/// Appends commands of limited size that rebuild a collection, because servers limit the size of a `RESTORE` payload.
/// Returns `false` for a stream, whose consumer groups only `RESTORE` preserves exactly.
fn put_elements(out: &mut Vec<u8>, key: &[u8], collection: &Collection) -> bool {
    match collection {
        Collection::List(list) => put_batches(out, b"RPUSH", key, list.iter().map(|element| [element])),
        Collection::Set(set) => put_batches(out, b"SADD", key, set.iter().map(|(member, _)| [member])),
        Collection::Hash(hash) => {
            put_batches(out, b"HSET", key, hash.iter().map(|(field, value)| [field, value]));
            for (field, _) in hash.iter() {
                if let Some(deadline) = hash.deadline(field).map(|deadline| deadline.to_string()) {
                    encode::command(
                        out,
                        &[b"HPEXPIREAT".as_slice(), key, deadline.as_bytes(), b"FIELDS", b"1", field],
                    );
                }
            }
        }
        Collection::SortedSet(set) => {
            let pairs =
                set.iter().map(|(score, member)| [format!("{score:?}").into_bytes(), member.to_vec()]);
            put_batches(out, b"ZADD", key, pairs);
        }
        Collection::Stream(_) => return false,
    }
    true
}

fn put_batches<T: AsRef<[u8]>, const N: usize>(
    out: &mut Vec<u8>,
    command: &[u8],
    key: &[u8],
    elements: impl Iterator<Item = [T; N]>,
) {
    encode::command(out, &[b"DEL".as_slice(), key]);
    let mut elements = elements.peekable();
    while elements.peek().is_some() {
        let mut batch: Vec<T> = Vec::new();
        let mut bytes = 0;
        while bytes < EXPORT_COMMAND_BYTES
            && let Some(element) = elements.next()
        {
            // The framing counts too, or a command could contain any number of empty elements.
            bytes += element.iter().map(|part| part.as_ref().len() + "$0\r\n\r\n".len()).sum::<usize>();
            batch.extend(element);
        }
        let mut arguments = vec![command, key];
        arguments.extend(batch.iter().map(|part| part.as_ref()));
        encode::command(out, &arguments);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_collection_is_exported_in_several_commands() {
        let list = Collection::List((0..5).map(|_| vec![b'x'; EXPORT_COMMAND_BYTES / 2]).collect());
        let mut out = Vec::new();
        assert!(put_elements(&mut out, b"k", &list));
        let text = String::from_utf8(out).unwrap();
        assert!(text.starts_with("*2\r\n$3\r\nDEL\r\n"));
        assert_eq!((text.matches("RPUSH").count(), text.matches("\nx").count()), (3, 5));
    }
}
