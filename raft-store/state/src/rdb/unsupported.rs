//! Names and skips the RDB data that Quorate has no equivalent for: arrays, and the data of modules.
//!
//! Vector sets, JSON documents and time series are values of modules.

use quorate_primitives::codec::{DecodeError, Decoder};

use super::strings::{Skipped, count, number, skip_string};
use super::value_type;

/// The alphabet of module type names.
const NAME_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Skips a value of a type that Quorate lacks, and returns the name that `TYPE` gives it. For any other
/// type, it reads nothing and returns `None`.
pub(super) fn skip_value(value_type: u8, input: &mut Decoder) -> Skipped<Option<String>> {
    match value_type {
        value_type::MODULE => skip_module(input).map(Some),
        value_type::ARRAY => skip_array(input).map(|()| Some("array".to_owned())),
        _ => Ok(None),
    }
}

/// Skips the data of a module, and returns the name of the module's type.
pub(super) fn skip_module(input: &mut Decoder) -> Skipped<String> {
    // The ID consists of nine characters of 6 bits each, and a version of 10 bits.
    let id = number(input)?;
    skip_module_fields(input)?;
    Ok((0..9).map(|index| char::from(NAME_ALPHABET[((id >> (58 - 6 * index)) & 63) as usize])).collect())
}

/// Skips what modules have attached to the next key, such as its ID in a search index.
pub(super) fn skip_key_metadata(input: &mut Decoder) -> Skipped {
    for _ in 0..count(input)? {
        input.u32()?; // The class of the metadata.
        skip_module_fields(input)?;
    }
    Ok(())
}

/// Skips numbers and strings, each preceded by its opcode: 0 for the end, 1 and 2 for a signed or unsigned
/// integer, 3 and 4 for floats, and 5 for a string.
fn skip_module_fields(input: &mut Decoder) -> Skipped {
    loop {
        match number(input)? {
            0 => return Ok(()),
            1 | 2 => drop(number(input)?),
            3 => drop(input.take(size_of::<f32>())?),
            4 => drop(input.take(size_of::<f64>())?),
            5 => skip_string(input)?,
            value => return Err(DecodeError::Unknown { what: "module opcode", value }.into()),
        }
    }
}

fn skip_array(input: &mut Decoder) -> Skipped {
    let elements = count(input)?;
    if number(input)? != 0 {
        number(input)?; // The cursor of `ARINSERT`.
    }
    for _ in 0..elements {
        number(input)?; // The index.
        match number(input)? {
            // A long or a short string.
            0 | 3 => skip_string(input)?,
            // An integer or a float.
            1 | 2 => drop(input.take(size_of::<u64>())?),
            value => return Err(DecodeError::Unknown { what: "array element", value }.into()),
        }
    }
    Ok(())
}
