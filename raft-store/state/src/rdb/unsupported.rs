//! Names and skips the RDB data that Quorate does not read: the types that only Redis or only Valkey has, and
//! the data of modules.
//!
//! Vector sets, JSON documents and time series are values of modules.

use std::collections::BTreeMap;

use quorate_primitives::codec::{DecodeError, Decoder};

use super::skip_value::{each, numbers, pair};
use super::strings::{Skipped, count, number, skip_packed, skip_string};
use super::value_type;

/// The alphabet of module type names.
const NAME_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// A type of value that Quorate lacks.
#[derive(Debug, Clone, Copy)]
pub(super) enum UnsupportedType {
    Module,
    Array,
    /// A hash that shares its field names with others.
    TemplatedHash(TemplatedLayout),
    /// The state of a rate limiter. Only a Redis that is built with `ENABLE_GCRA` has it.
    Gcra,
    PathHash,
}

/// How the values of a templated hash are stored.
#[derive(Debug, Clone, Copy)]
pub(super) enum TemplatedLayout {
    /// After the field names. Only a `DUMP` payload has this layout.
    WithNames,
    /// In one listpack, after the ID of the template.
    Listpack,
    /// As one string for each field, after the ID of the template.
    Strings,
}

impl UnsupportedType {
    /// Returns the type that a code means in an RDB version, if Quorate lacks it.
    pub(super) fn of(value_type: u8, version: u16) -> Option<Self> {
        Some(match (value_type, version) {
            (value_type::MODULE, _) => Self::Module,
            // Redis 8.8 and 8.10.
            (28, 14 | 15) => Self::Array,
            (29 | 31, 15) => Self::TemplatedHash(TemplatedLayout::WithNames),
            (30, 15) => Self::TemplatedHash(TemplatedLayout::Listpack),
            (32, 15) => Self::TemplatedHash(TemplatedLayout::Strings),
            (33, 15) => Self::Gcra,
            // Valkey 9.2.
            (23, 81) => Self::PathHash,
            _ => return None,
        })
    }

    /// Returns the name that `TYPE` gives the value at `input`, except that `TYPE` calls a templated hash
    /// just a hash.
    pub(super) fn name(self, input: &Decoder) -> Result<String, DecodeError> {
        Ok(match self {
            Self::Module => module_name(number(&mut input.clone())?),
            Self::Array => "array".to_owned(),
            Self::TemplatedHash(_) => "templated hash".to_owned(),
            Self::Gcra => "gcra".to_owned(),
            Self::PathHash => "pathhash".to_owned(),
        })
    }

    /// Skips a value in an RDB file.
    pub(super) fn skip(self, input: &mut Decoder, templates: &HashTemplates) -> Skipped {
        match self {
            Self::Module => skip_module(input).map(drop),
            Self::Array => skip_array(input),
            Self::TemplatedHash(TemplatedLayout::WithNames) => {
                Err(DecodeError::Invalid("templated hash: only a payload has its field names").into())
            }
            Self::TemplatedHash(TemplatedLayout::Listpack) => skip_packed(input),
            Self::TemplatedHash(TemplatedLayout::Strings) => templates.skip_values(input),
            Self::Gcra => numbers(input, 1),
            // Each path has a hash.
            Self::PathHash => each(input, |input| {
                skip_string(input)?;
                each(input, pair)
            }),
        }
    }
}

/// The number of fields of each template in a file, by its ID. Without it, the end of a hash is unknown.
#[derive(Debug, Default)]
pub(super) struct HashTemplates(BTreeMap<u64, usize>);

impl HashTemplates {
    /// Reads the definition of a template: its ID and its field names.
    pub(super) fn read(&mut self, input: &mut Decoder) -> Skipped {
        let id = number(input)?;
        let fields = count(input)?;
        skip_strings(input, fields)?;
        self.0.insert(id, fields);
        Ok(())
    }

    fn skip_values(&self, input: &mut Decoder) -> Skipped {
        let id = number(input)?;
        let fields = self.0.get(&id).ok_or(DecodeError::Unknown { what: "hash template", value: id })?;
        skip_strings(input, *fields)
    }
}

fn skip_strings(input: &mut Decoder, strings: usize) -> Skipped {
    (0..strings).try_for_each(|_| skip_string(input))
}

/// Skips the data of a module, and returns the name of the module's type.
pub(super) fn skip_module(input: &mut Decoder) -> Skipped<String> {
    let id = number(input)?;
    skip_module_fields(input)?;
    Ok(module_name(id))
}

/// Decodes the ID of a module's type, which consists of nine characters of 6 bits each, and a version of 10
/// bits.
fn module_name(id: u64) -> String {
    (0..9).map(|index| char::from(NAME_ALPHABET[((id >> (58 - 6 * index)) & 63) as usize])).collect()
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
