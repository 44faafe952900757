//! Reads the text files that people write, in the encodings that their editors and shells use.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Removes a byte order mark, and converts UTF-16 that has one to UTF-8. Any other input is passed on
/// unchanged, even if it is not valid UTF-8.
pub fn decode(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

/// Returns the [decoded](decode) content of a file.
///
/// # Errors
/// The file cannot be read.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    decode(File::open(path)?).read_to_end(&mut text)?;
    Ok(text)
}

/// Like [`read`], for a file that must be valid Unicode.
///
/// # Errors
/// The file cannot be read, or has invalid UTF-8.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    io::read_to_string(decode(File::open(path)?))
}
