//! Writes a JSON object from parts that each add some of its fields.
//!
//! The responses for keys are composed in this way. serde's `flatten` does the same, but it escapes every
//! field's name and copies each token separately, which costs more than reading the key.

use core::fmt::NumBuffer;

use serde::Serialize;

/// The text from the end of one value to the start of the next, such as `,"version":`.
#[derive(Clone, Copy)]
pub(crate) struct Field(pub(crate) &'static str);

/// Returns the [`Field`] with a name that needs no escaping.
macro_rules! field {
    ($name:literal) => {
        $crate::json_object::Field(concat!(",\"", $name, "\":"))
    };
}
pub(crate) use field;

/// An object that is being written.
pub(crate) struct JsonObject<'a> {
    out: &'a mut Vec<u8>,
    /// The first failure to serialise a value.
    result: serde_json::Result<()>,
}

/// Appends the object whose fields `fill` adds.
///
/// # Errors
/// If a value cannot be serialised. `out` then ends with invalid JSON.
pub(crate) fn write_object(
    out: &mut Vec<u8>,
    fill: impl FnOnce(&mut JsonObject<'_>),
) -> serde_json::Result<()> {
    let start = out.len();
    let mut object = JsonObject { out, result: Ok(()) };
    fill(&mut object);

    // The opening brace replaces the comma of the first field.
    match object.out.get_mut(start) {
        Some(comma) => *comma = b'{',
        None => object.out.push(b'{'),
    }
    object.out.push(b'}');
    object.result
}

impl JsonObject<'_> {
    pub(crate) fn number(&mut self, field: Field, number: u64) {
        self.json(field, number.format_into(&mut NumBuffer::new()).as_bytes());
    }

    pub(crate) fn number_or_null(&mut self, field: Field, number: Option<u64>) {
        match number {
            Some(number) => self.number(field, number),
            None => self.json(field, b"null"),
        }
    }

    pub(crate) fn flag(&mut self, field: Field, flag: bool) {
        self.json(field, if flag { b"true" } else { b"false" });
    }

    pub(crate) fn value<T: Serialize + ?Sized>(&mut self, field: Field, value: &T) {
        self.out.extend_from_slice(field.0.as_bytes());
        let result = serde_json::to_writer(&mut *self.out, value);
        self.record(result);
    }

    /// Adds an array. `write` appends one element.
    pub(crate) fn array<T>(
        &mut self,
        field: Field,
        elements: impl IntoIterator<Item = T>,
        write: impl Fn(&mut Vec<u8>, T) -> serde_json::Result<()>,
    ) {
        self.json(field, b"[");
        for (index, element) in elements.into_iter().enumerate() {
            if index > 0 {
                self.out.push(b',');
            }
            let result = write(self.out, element);
            self.record(result);
        }
        self.out.push(b']');
    }

    /// Adds an array whose elements are JSON already.
    pub(crate) fn json_array(&mut self, field: Field, elements: &[Vec<u8>]) {
        self.out.reserve(elements.iter().map(|json| json.len() + 1).sum::<usize>() + field.0.len() + 4);
        self.array(field, elements, |out, json| {
            out.extend_from_slice(json);
            Ok(())
        });
    }

    /// Adds a value that is JSON already.
    pub(crate) fn json(&mut self, field: Field, json: &[u8]) {
        self.out.extend_from_slice(field.0.as_bytes());
        self.out.extend_from_slice(json);
    }

    fn record(&mut self, result: serde_json::Result<()>) {
        if result.is_err() && self.result.is_ok() {
            self.result = result;
        }
    }
}

/// Returns the text of an object, for tests.
#[cfg(test)]
pub(crate) fn text_of(fill: impl FnOnce(&mut JsonObject<'_>)) -> String {
    let mut out = Vec::new();
    write_object(&mut out, fill).unwrap();
    String::from_utf8(out).unwrap()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn fields_and_nested_objects_are_written_in_order() {
        let text = text_of(|object| {
            object.value(field!("text"), "a\"\n");
            object.number(field!("number"), u64::MAX);
            object.number_or_null(field!("none"), None);
            object.array(field!("rows"), [true, false], |out, is_full| {
                write_object(out, |row| {
                    if is_full {
                        row.flag(field!("full"), true);
                    }
                })
            });
            object.json_array(field!("empty"), &[]);
        });
        let expected = r#"{"text":"a\"\n","number":18446744073709551615,"none":null,"rows":[{"full":true},{}],"empty":[]}"#;
        assert_eq!(text, expected);
    }

    #[test]
    fn failure_of_one_value_fails_the_object() {
        let result = write_object(&mut Vec::new(), |object| {
            object.value(field!("keys_are_no_strings"), &BTreeMap::from([((), 1)]));
            object.value(field!("valid"), "text");
        });
        assert!(result.is_err());
    }
}
