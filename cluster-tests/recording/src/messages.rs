//! Records the encodings of messages, and the variants and numbers that identify them.
//!
//! A test gives a value of a type with a derived codec as a *sample* in JSON. It thus needs no access to
//! private fields, and still ties each value to the name of its field, so that it detects two swapped fields
//! of one type.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserializer, Serialize, forward_to_deserialize_any};
use serde_json::Value;

use crate::{RULE, Recording, show};

impl Recording {
    /// Records the bytes that `put` writes for a message, and checks that `read` decodes them to it again.
    #[track_caller]
    pub fn codec<T: PartialEq + Debug>(
        &mut self,
        subject: &str,
        name: &str,
        message: T,
        put: impl FnOnce(&mut Vec<u8>, &T),
        read: impl FnOnce(&mut Decoder) -> Result<T, DecodeError>,
    ) {
        let mut bytes = Vec::new();
        put(&mut bytes, &message);
        assert_eq!(self.decoded(subject, name, bytes, read), message, "{subject}: {name}. {RULE}");
    }

    /// Records the bytes of a message, and returns what `read` decodes from them. It must read them all.
    #[track_caller]
    pub fn decoded<T>(
        &mut self,
        subject: &str,
        name: &str,
        bytes: impl Into<Bytes>,
        read: impl FnOnce(&mut Decoder) -> Result<T, DecodeError>,
    ) -> T {
        let bytes = bytes.into();
        self.case(subject, name, show(&bytes));

        let mut input = Decoder::new(bytes);
        match read(&mut input).and_then(|message| input.finish().map(|()| message)) {
            Ok(message) => message,
            Err(error) => panic!("{subject}: the case \"{name}\" does not decode: {error}. {RULE}"),
        }
    }

    /// Records the postcard encoding of each sample. If `T` is an enum, each variant is a subject of its own,
    /// and needs a sample unless it has no fields.
    #[track_caller]
    pub fn binary<T: Serialize + DeserializeOwned>(&mut self, subject: &str, samples: &[Value]) {
        for (subject, name, value) in cases_of::<T>(subject, samples) {
            let mut bytes = Vec::new();
            put_value(&mut bytes, &sample::<T>(value));
            self.decoded(&subject, &name, bytes, Decoder::value::<T>);
        }
    }

    /// Does the same as [`Self::binary`] for a message that is sent as JSON. The sample is the recorded text.
    ///
    /// A field that the build adds to a sample, with a default value, is a subject of its own. A new
    /// version may therefore add such a field, which an older node ignores.
    #[track_caller]
    pub fn json<T: Serialize + DeserializeOwned>(&mut self, subject: &str, samples: &[Value]) {
        for (subject, name, value) in cases_of::<T>(subject, samples) {
            self.case(&subject, &name, &value);
            let encoded = serde_json::to_value(sample::<T>(value.clone())).expect("a message is valid JSON");
            self.compare_json(&subject, &name, &value, &encoded);
        }
    }

    #[track_caller]
    fn compare_json(&mut self, path: &str, name: &str, sample: &Value, encoded: &Value) {
        match (sample, encoded) {
            (Value::Object(sample), Value::Object(encoded))
                if sample.keys().all(|field| encoded.contains_key(field)) =>
            {
                for (field, value) in encoded {
                    let path = format!("{path} .{field}");
                    match sample.get(field) {
                        Some(sampled) => self.compare_json(&path, name, sampled, value),
                        None => self.case(&path, name, value),
                    }
                }
            }
            (Value::Array(sample), Value::Array(encoded)) if sample.len() == encoded.len() => {
                for (index, (sampled, value)) in sample.iter().zip(encoded).enumerate() {
                    self.compare_json(&format!("{path} [{index}]"), name, sampled, value);
                }
            }
            _ => assert!(sample == encoded, "{path}: {sample} is now encoded as {encoded}. {RULE}"),
        }
    }

    /// Records each variant of an enum with a derived codec as a subject, with the position by which postcard
    /// identifies it. This is for an enum inside a message, whose samples need not contain every variant.
    pub fn variants<T: DeserializeOwned>(&mut self, subject: &str) {
        let variants = variants_of::<T>();
        assert!(!variants.is_empty(), "{subject} is not an enum with a derived codec");

        for (position, variant) in variants.iter().enumerate() {
            self.case(&format!("{subject} {variant}"), "position", position);
        }
    }

    /// Does the same as [`Self::variants`] for a hand-written codec, by finding the first bytes that `read`
    /// does not reject as unknown.
    pub fn tags<T>(&mut self, subject: &str, read: impl Fn(&mut Decoder) -> Result<T, DecodeError>) {
        for tag in 0..=u8::MAX {
            let result = read(&mut Decoder::new(vec![tag].into()));
            if !matches!(result, Err(DecodeError::Unknown { .. })) {
                self.case(&format!("{subject} tag {tag}"), "decoder", "known");
            }
        }
    }

    /// Records each constant of one type in Rust source text as a subject, and returns their names. Services
    /// and tags are constants, which a program cannot list in any other way.
    pub fn constants<'a>(&mut self, source: &'a str, type_name: &str) -> Vec<&'a str> {
        let separator = format!(": {type_name} = ");
        let mut names = Vec::new();
        for line in source.lines() {
            if let Some((_, declaration)) = line.split_once("const ")
                && let Some((name, value)) = declaration.split_once(&separator)
            {
                self.case(&format!("const {name}"), type_name, value.trim_end_matches(';'));
                names.push(name);
            }
        }

        assert!(!names.is_empty(), "the source has no constants of the type {type_name}");
        names
    }
}

/// Builds a value from its sample.
#[track_caller]
pub fn sample<T: DeserializeOwned>(value: Value) -> T {
    match T::deserialize(&value) {
        Ok(message) => message,
        Err(error) => panic!("{} no longer accepts {value}: {error}. {RULE}", std::any::type_name::<T>()),
    }
}

/// Returns the subject, the name and the sample of each case. The name is the sample's number within its
/// subject, so a new sample belongs after the others.
#[track_caller]
fn cases_of<T: Serialize + DeserializeOwned>(
    subject: &str,
    samples: &[Value],
) -> Vec<(String, String, Value)> {
    let variants = variants_of::<T>();
    if variants.is_empty() {
        return numbered(subject, samples.to_vec());
    }

    let mut cases = Vec::new();
    for &variant in variants {
        let mut own: Vec<Value> =
            samples.iter().filter(|value| value.get(variant).is_some()).cloned().collect();
        if let Ok(unit) = T::deserialize(Value::from(variant)) {
            // A variant that cannot be serialized is in no message.
            if serde_json::to_value(unit).is_err() {
                continue;
            }
            own.push(variant.into());
        }
        assert!(!own.is_empty(), "{subject} {variant} has no recording; add a sample to this test. {RULE}");
        cases.extend(numbered(&format!("{subject} {variant}"), own));
    }
    cases
}

fn numbered(subject: &str, samples: Vec<Value>) -> Vec<(String, String, Value)> {
    let mut cases = Vec::new();
    for (index, value) in samples.into_iter().enumerate() {
        cases.push((subject.to_owned(), format!("sample {}", index + 1), value));
    }
    cases
}

/// Returns the names of an enum's variants, in their order, or none for another type.
fn variants_of<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut variants: &[&str] = &[];
    let _ = T::deserialize(VariantNames(&mut variants));
    variants
}

/// A deserializer that always fails, but keeps the names that a derived `Deserialize` passes to it.
struct VariantNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for VariantNames<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there is no input"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = variants;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
