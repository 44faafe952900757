//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`: the code of each library as an RDB file stores it,
//! and the footer of a `DUMP` payload.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, put_u64};
use quorate_primitives::limits::RESTORE_EXPANSION_MAX;

use super::strings::{put_string, string};
use super::{DecodeBudget, DumpError, checksum, verify_footer};

/// The opcode that precedes the code of a library.
const LIBRARY: u8 = 0xf5;
/// The RDB version of Redis 7.0, the first with functions. All later servers accept it.
const VERSION: u16 = 10;

/// Encodes the code of libraries as a `FUNCTION DUMP` payload.
pub fn dump_libraries<'a>(libraries: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in libraries {
        out.push(LIBRARY);
        put_string(&mut out, code);
    }
    out.extend_from_slice(&VERSION.to_le_bytes());
    let checksum = checksum(&out);
    put_u64(&mut out, checksum);
    out
}

/// Decodes a `FUNCTION DUMP` payload, and returns the code of its libraries.
///
/// # Errors
/// If the payload is corrupt, or has more than `count_max` libraries or `bytes_max` bytes of code.
pub fn load_libraries(dump: &Bytes, count_max: usize, bytes_max: usize) -> Result<Vec<Bytes>, DumpError> {
    if dump.len() > bytes_max {
        return Err(DecodeError::TooLarge(bytes_max).into());
    }
    let (_, mut input) = verify_footer(dump)?;
    let budget = &mut DecodeBudget::new(input.remaining(), RESTORE_EXPANSION_MAX);
    let mut libraries = Vec::new();
    let mut bytes = 0;
    while input.remaining() > 0 {
        let opcode = input.u8()?;
        if opcode != LIBRARY {
            return Err(DecodeError::Unknown { what: "function opcode", value: opcode.into() }.into());
        }
        if libraries.len() == count_max {
            return Err(DecodeError::Invalid("number of function libraries").into());
        }
        let code = string(&mut input, budget)?;
        bytes += code.len();
        if bytes > bytes_max {
            return Err(DecodeError::TooLarge(bytes_max).into());
        }
        libraries.push(code);
    }
    Ok(libraries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_round_trip_within_limits() {
        let codes = [Bytes::from_static(b"one"), Bytes::from_static(b"\xff two")];
        let dump = Bytes::from(dump_libraries(codes.iter().map(|code| &code[..])));

        // The limits are the number of libraries and their size in bytes.
        assert_eq!(load_libraries(&dump, 2, 100), Ok(codes.to_vec()));
        assert!(load_libraries(&dump, 1, 100).is_err());
        assert!(load_libraries(&dump, 2, 5).is_err());
        assert_eq!(load_libraries(&dump.slice(1..), 2, 100), Err(DumpError::VersionOrChecksum));
    }

    #[test]
    fn compressed_payload_of_redis_is_read() {
        let dump = Bytes::from_static(
            b"\xf5\xc3@X@]\x1f#!lua name=mylib \n redis.registe\rr_function('my@\x0b\x02', @\x06`\x12\nkeys, args) \
              6\x03turn`\x0c\x07[1] end)\n\x00q\xee\xf6b\xe9$\xbaN",
        );
        let libraries = load_libraries(&dump, 1, 1000).unwrap();
        assert!(libraries[0].ends_with(b"('myfunc', function(keys, args) return args[1] end)"));
    }
}
