//! Splits JSON input into lines, without buffering one whose value is too large to be stored.
//!
//! The length of a line says little: a collection may have any size, and escapes make a string up to six
//! times as long. A long line is therefore measured as it streams past, and read only if it may be valid.
//! Decoded text cannot seek, so a second reader follows the first to do that.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use quorate_cli_io::progress::Counter;
use quorate_config::text_file::decode;
use quorate_primitives::limits::VALUE_BYTES_CEILING;

use crate::limits::{IMPORT_LINE_OVERHEAD_BYTES_MAX, IMPORT_UNMEASURED_LINE_BYTES_MAX};

/// The length of the longest field name that matters, `value_b64`, and one byte to tell longer ones apart.
const FIELD_NAME_BYTES_MAX: usize = 10;

/// A line with a value or an element above the limit.
#[derive(Debug)]
pub(crate) struct OversizedLine;

impl From<OversizedLine> for anyhow::Error {
    fn from(_: OversizedLine) -> Self {
        anyhow::anyhow!(
            "the value or one of its elements exceeds the limit of {VALUE_BYTES_CEILING} bytes; split it into \
             smaller ones"
        )
    }
}

/// The lines of a text file. Each includes its line end.
pub(crate) struct Lines {
    text: BufReader<Box<dyn Read>>,
    /// The same text, from which long lines are read once they are measured.
    follower: Box<dyn Read>,
    /// The bytes that `text` has yielded and `follower` has not.
    lag_bytes: u64,
}

impl Lines {
    pub(crate) fn open(path: &Path, bytes_read: &Counter) -> io::Result<Self> {
        Ok(Self {
            text: BufReader::new(Box::new(decode(bytes_read.reader(File::open(path)?)))),
            follower: Box::new(decode(File::open(path)?)),
            lag_bytes: 0,
        })
    }

    /// Reads up to the end of the line, but no more than may be buffered unmeasured.
    fn read_part(&mut self, part: &mut Vec<u8>) -> io::Result<usize> {
        part.clear();
        let len = self.text.by_ref().take(IMPORT_UNMEASURED_LINE_BYTES_MAX).read_until(b'\n', part)?;
        self.lag_bytes += len as u64;
        Ok(len)
    }

    fn read_line(&mut self) -> io::Result<Option<Result<Vec<u8>, OversizedLine>>> {
        let mut line = Vec::new();
        let mut len = self.read_part(&mut line)?;
        if (len as u64) < IMPORT_UNMEASURED_LINE_BYTES_MAX || line.ends_with(b"\n") {
            return Ok((len > 0).then_some(Ok(line)));
        }

        let mut size = LineSize::new(VALUE_BYTES_CEILING, IMPORT_LINE_OVERHEAD_BYTES_MAX);
        while !line.is_empty() {
            size.add(&line);
            if line.ends_with(b"\n") {
                break;
            }
            len += self.read_part(&mut line)?;
        }
        if size.is_oversized() {
            return Ok(Some(Err(OversizedLine)));
        }

        let earlier_bytes = std::mem::take(&mut self.lag_bytes) - len as u64;
        io::copy(&mut self.follower.by_ref().take(earlier_bytes), &mut io::sink())?;
        let mut line = vec![0; len];
        self.follower.read_exact(&mut line)?;
        Ok(Some(Ok(line)))
    }
}

impl Iterator for Lines {
    type Item = io::Result<Result<Vec<u8>, OversizedLine>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_line().transpose()
    }
}

/// Where in the JSON text the next byte is.
#[derive(Clone, Copy, Default)]
enum Position {
    #[default]
    OutsideString,
    InString,
    AfterBackslash,
    /// Within `\uXXXX`, with the number of digits so far and their value.
    InCodeUnit(u8, u32),
}

/// Measures the decoded size of a line. It validates nothing, because a line that passes is parsed later.
#[derive(Default)]
struct LineSize {
    value_bytes_max: usize,
    overhead_bytes_max: usize,
    position: Position,
    /// The number of open objects and arrays.
    depth: usize,
    /// The start of the name of the line's current field.
    field: Vec<u8>,
    is_after_name: bool,
    /// The decoded bytes of the current string.
    string_bytes: usize,
    /// The first two characters of `dump_b64`.
    dump_start: Vec<u8>,
    /// The bytes of the line, in which strings count as decoded.
    bytes: usize,
    has_type: bool,
    has_oversized_string: bool,
}

impl LineSize {
    fn new(value_bytes_max: usize, overhead_bytes_max: usize) -> Self {
        Self { value_bytes_max, overhead_bytes_max, ..Self::default() }
    }

    fn is_oversized(&self) -> bool {
        let bytes_max = base64_len(self.value_bytes_max) + self.overhead_bytes_max;
        self.has_oversized_string || self.bytes > bytes_max && !self.is_collection()
    }

    fn is_collection(&self) -> bool {
        match self.dump_start[..] {
            [] => self.has_type,
            // A payload of `DUMP` begins with its type, which is 0 for a string.
            [b'A', b'A'..=b'P'] => false,
            _ => true,
        }
    }

    fn add(&mut self, text: &[u8]) {
        for &byte in text {
            if self.has_oversized_string {
                return;
            }
            self.position = match (self.position, byte) {
                (Position::OutsideString, _) => self.add_outside_string(byte),
                (Position::InString, b'"') => Position::OutsideString,
                (Position::InString, b'\\') => Position::AfterBackslash,
                (Position::AfterBackslash, b'u') => Position::InCodeUnit(0, 0),
                (Position::InString | Position::AfterBackslash, _) => self.add_to_string(byte, 1),
                (Position::InCodeUnit(digits, unit), _) => {
                    let unit = unit << 4 | char::from(byte).to_digit(16).unwrap_or(0);
                    match digits {
                        ..3 => Position::InCodeUnit(digits + 1, unit),
                        // A surrogate is no `char`, and stands for half of four bytes.
                        _ => self.add_to_string(unit as u8, char::from_u32(unit).map_or(2, char::len_utf8)),
                    }
                }
            };
        }
    }

    fn add_outside_string(&mut self, byte: u8) -> Position {
        self.bytes += 1;
        match byte {
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            b':' if self.depth == 1 => self.is_after_name = true,
            b',' if self.depth == 1 => {
                self.is_after_name = false;
                self.field.clear();
            }
            b'"' => {
                self.has_type |= self.is_after_name && self.field == b"type";
                self.string_bytes = 0;
                return Position::InString;
            }
            _ => {}
        }
        Position::OutsideString
    }

    /// Adds a character of `bytes` bytes, which is `byte` if it is ASCII.
    fn add_to_string(&mut self, byte: u8, bytes: usize) -> Position {
        if !self.is_after_name && self.field.len() < FIELD_NAME_BYTES_MAX {
            self.field.push(byte);
        } else if self.string_bytes < 2 && self.field == b"dump_b64" && self.dump_start.len() < 2 {
            self.dump_start.push(byte);
        }

        self.bytes += bytes;
        self.string_bytes += bytes;
        if self.string_bytes > self.value_bytes_max {
            self.has_oversized_string = match &self.field[..] {
                // It contains a whole value, so the limit of the line applies.
                b"dump_b64" => false,
                b"value_b64" => self.string_bytes > base64_len(self.value_bytes_max),
                _ => true,
            };
        }
        Position::InString
    }
}

fn base64_len(bytes: usize) -> usize {
    bytes.div_ceil(3) * 4
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Measures a line against a limit of 30 bytes. Each `~` in it stands for `count` times `unit`.
    fn is_oversized(line: &str, unit: &str, count: usize) -> bool {
        let mut size = LineSize::new(30, 40);
        size.add(line.replace('~', &unit.repeat(count)).as_bytes());
        size.is_oversized()
    }

    #[test]
    fn strings_are_limited_by_their_decoded_length() {
        for (line, unit, count_max) in [
            (r#"{"key":"k","value":"~"}"#, "x", 30),
            (r#"{"key":"k","value":"~"}"#, r#"\""#, 30),
            (r#"{"key":"k","value":"~"}"#, r"\u0001", 30),
            (r#"{"key":"k","value":"~"}"#, r"\u4e2d", 10),
            (r#"{"key":"k","value":"~"}"#, r"\ud83d\ude00", 7),
            (r#"{"key":"k","value_b64":"~"}"#, "x", 40),
            (r#"{"key":"~","value":""}"#, "x", 30),
            (r#"{"key":"k","type":"list","value":["~","~","~","~"]}"#, "x", 30),
            (r#"{"key":"k","value_b64":{"~":"~","":"~"},"type":"hash"}"#, "x", 40),
        ] {
            assert!(!is_oversized(line, unit, count_max), "{line} with {unit}");
            assert!(is_oversized(line, unit, count_max + 1), "{line} with {unit}");
        }
    }

    #[test]
    fn only_collections_may_have_any_size() {
        for (line, is_collection) in [
            (r#"{"key":"k","type":"list","value":[~"x"]}"#, true),
            (r#"{"key":"k","value":[~"x"],"type":"set"}"#, true),
            (r#"{"key":"k","value":[~"x"]}"#, false),
            (r#"{"key":"k","type":null,"value":[~"x"]}"#, false),
            (r#"{"key":"type","value":{"type":"list","items":[~"x"]}}"#, false),
            ("~", false),
        ] {
            assert_eq!(is_oversized(line, r#""x","#, 100), !is_collection, "{line}");
        }
        assert!(!is_oversized(r#"{"key":"k","dump_b64":"Ew~"}"#, "x", 100));
        assert!(is_oversized(r#"{"key":"k","dump_b64":"AI~"}"#, "x", 100));
    }

    #[test]
    fn long_lines_are_returned_whole_in_every_encoding() {
        let unmeasured = IMPORT_UNMEASURED_LINE_BYTES_MAX as usize;
        let line = |len: usize| "x".repeat(len) + "\n";
        let lines = [
            line(unmeasured - 1),
            line(unmeasured),
            line(0),
            "ü€".repeat(unmeasured / 4) + "\n",
            line(2 * unmeasured - 1),
            "x".repeat(unmeasured),
        ];
        let marked = format!("\u{feff}{}", lines.concat());
        let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();

        let file = tempfile::NamedTempFile::new().unwrap();
        for content in [lines.concat().into_bytes(), marked.into_bytes(), utf16] {
            std::fs::write(&file, content).unwrap();
            let read = Lines::open(file.path(), &Counter::default()).unwrap();
            assert!(read.map(|line| line.unwrap().unwrap()).eq(lines.iter().map(String::as_bytes)));
        }
    }
}
