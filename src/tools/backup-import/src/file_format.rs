//! Recognises the format of a file to import. A file of another format is refused as a whole, because
//! `--skip-invalid` would otherwise import the few of its lines that happen to be valid.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use quorate_cli_io::error::Failure;
use quorate_config::text_file::decode;

use crate::limits::IMPORT_FORMAT_PROBE_BYTES;

/// A format that `quorate import` reads.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FileFormat {
    Dump,
    Lines,
}

impl FileFormat {
    /// Returns the format of the file at `path`, which the user has given as `name`.
    ///
    /// # Errors
    /// If the file cannot be read, or has a format that the import does not read.
    pub(crate) fn of(path: &Path, name: &str) -> Result<Self, Failure> {
        let start = read_start(File::open(path)?)?;
        let starts_with = |magic: &[u8]| start.starts_with(magic);

        // The reader of dumps explains what to do with the third, which Valkey has compressed.
        if starts_with(b"REDIS0") || starts_with(b"VALKEY0") || starts_with(b"VCS\x01") {
            return Ok(Self::Dump);
        }
        if starts_with(b"QBKP") {
            let detail = "restore it from its directory or bucket";
            return Err(Failure::usage("Cannot import a Quorate backup file", detail)
                .hint("quorate backup restore --help"));
        }
        if matches!(start[..], [b'*', b'1'..=b'9', ..]) {
            return Err(Failure::usage("This file contains Redis commands", "send them with redis-cli")
                .hint(format!("redis-cli -p 7270 --pipe < {name}")));
        }

        let text = read_start(decode(File::open(path)?))?;
        if is_json_lines(&text) { Ok(Self::Lines) } else { Err(unknown_format(&text)) }
    }
}

fn read_start(file: impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    file.take(IMPORT_FORMAT_PROBE_BYTES).read_to_end(&mut start)?;
    Ok(start)
}

/// Returns whether a text begins like JSON lines. Their first lines may be invalid, like any others.
fn is_json_lines(text: &[u8]) -> bool {
    let begins_object = |line: &[u8]| match line {
        [b'{', rest @ ..] => matches!(rest.trim_ascii_start(), [b'"' | b'}', ..]),
        _ => false,
    };

    let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty());
    match lines.next() {
        None => true,
        Some(first) if begins_object(first) => true,
        // An archive or one large JSON value can contain lines that look right.
        Some([b'[', ..] | [b'{']) => false,
        Some(_) => !text.contains(&0) && lines.any(begins_object),
    }
}

fn unknown_format(text: &[u8]) -> Failure {
    let failure = Failure::usage(
        "The source has an unknown format",
        "an import reads an RDB dump of Redis or Valkey, or JSON lines with one object on each line, such as \
         {\"key\":\"a\",\"value\":\"x\"}; neither may be compressed",
    );
    match text.trim_ascii_start() {
        [0x1f, 0x8b, ..] => failure.hint("gzip -dc FILE | quorate import -"),
        [b'[', ..] => failure.hint("jq -c '.[]' FILE | quorate import -"),
        [b'{', b'\r' | b'\n', ..] => failure.hint("jq -c . FILE | quorate import -"),
        _ => failure,
    }
}
