//! Strings above their limit, which the reader of a file discards.

use super::*;

const VALUE_BYTES_MAX: usize = 10;

/// Returns a file with the strings `a` to `d`, of which the second and the third are too long.
fn file() -> Vec<u8> {
    let mut file = b"REDIS0009".to_vec();
    for (key, len) in [(b"a", VALUE_BYTES_MAX), (b"b", VALUE_BYTES_MAX + 1), (b"c", 100), (b"d", 1)] {
        file.extend([file::opcode::EXPIRE_TIME_MS, 1, 0, 0, 0, 0, 0, 0, 0, value_type::STRING]);
        put_string(&mut file, key);
        put_string(&mut file, &vec![b'x'; len]);
    }
    file.push(file::opcode::END);
    let sum = checksum(&file);
    put_u64(&mut file, sum);
    file
}

fn read(file: &[u8], chunk_bytes: usize) -> Result<Vec<String>, RdbFileError> {
    let mut reader = RdbReader::with_value_max(VALUE_BYTES_MAX);
    let mut items = Vec::new();
    for chunk in file.chunks(chunk_bytes) {
        reader.push(Bytes::copy_from_slice(chunk));
        reader.flush();
        while let Some(item) = reader.next_item()? {
            items.push(match item {
                RdbItem::Key(dumped) => dumped.key.escape_ascii().to_string(),
                RdbItem::Oversized { key, string, .. } => {
                    format!("{} of {}", key.escape_ascii(), string.bytes)
                }
                other => format!("{other:?} at {}", reader.offset()),
            });
        }
    }
    Ok(items)
}

#[test]
fn oversized_strings_are_reported_wherever_the_chunks_end() {
    let file = file();
    let end = format!("End at {}", file.len());
    for chunk_bytes in 1..=file.len() {
        assert_eq!(
            read(&file, chunk_bytes).unwrap(),
            ["a", "b of 11", "c of 100", "d", &end],
            "{chunk_bytes}"
        );
    }
}

#[test]
fn checksum_covers_discarded_bytes() {
    let mut file = file();
    let within_c = file.len() - 50;
    file[within_c] ^= 1;
    assert_eq!(read(&file, 7), Err(RdbFileError::Checksum));
}
