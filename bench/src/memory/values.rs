//! The values that the keys get: generated ones, or the lines of a file.

use std::path::Path;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use quorate_config::text_file;

use crate::test_data;

#[derive(Debug)]
pub(super) enum Values {
    /// Values of this many bytes.
    Generated(usize),
    /// At least one value.
    Lines(Vec<Bytes>),
}

impl Values {
    /// Reads the lines of a file, except for the blank ones.
    pub(super) fn read(file: &Path) -> anyhow::Result<Self> {
        let text = text_file::read_to_string(file)
            .with_context(|| format!("cannot read the text file of --values {}", file.display()))?;
        let lines = text.split(['\n', '\r']).filter(|line| !line.trim().is_empty());
        let values: Vec<Bytes> = lines.map(|line| line.to_owned().into()).collect();
        ensure!(!values.is_empty(), "--values {} has no values; write one on each line", file.display());
        Ok(Self::Lines(values))
    }

    pub(super) fn of(&self, number: u64) -> Bytes {
        match self {
            Self::Generated(len) => test_data::value(number, *len),
            Self::Lines(values) => values[(number % values.len() as u64) as usize].clone(),
        }
    }

    pub(super) fn mean_bytes(&self) -> usize {
        match self {
            Self::Generated(len) => *len,
            Self::Lines(values) => values.iter().map(Bytes::len).sum::<usize>() / values.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(content: &[u8]) -> anyhow::Result<Values> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, content)?;
        Values::read(file.path())
    }

    #[test]
    fn file_gives_the_same_values_however_it_was_saved() {
        let utf_16: Vec<u8> = "\u{feff}{}\r\né123\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for content in ["{}\né123".as_bytes(), "\u{feff}{}\r\n \r\né123\r\n\r\n".as_bytes(), &utf_16] {
            let values = read(content).unwrap();
            assert_eq!([0, 1, 2].map(|number| values.of(number)), ["{}", "é123", "{}"]);
            assert_eq!(values.mean_bytes(), 3);
        }
    }

    #[test]
    fn file_without_text_is_refused() {
        assert!(read(b"\n\n").unwrap_err().to_string().contains("has no values"));
        assert!(format!("{:#}", read(b"caf\xe9").unwrap_err()).contains("valid UTF-8"));
    }
}
