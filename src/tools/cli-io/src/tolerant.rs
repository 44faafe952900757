//! Reads the responses of older and newer releases into this build's types.
//!
//! The server uses the same types for its metadata and between nodes, where a guess would corrupt data. The
//! types therefore stay strict, and the tolerance is a property of this reader:
//!
//! - A missing field gets the empty value of its type: `None`, zero, false, or an empty text or list.
//! - An enum's missing or unknown value becomes its variant `unknown`, or else its entry in `STAND_INS`.
//! - A value of the wrong type is still an error, and so is a response that has none of the expected fields.
//!
//! Never send such a value back, or print it as JSON. [`Received`] keeps the original for that.
//!
//! The reader does not see the fields of a struct with `#[serde(flatten)]`, so read its parts separately.

use std::iter;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Value};

/// The enums that have no variant `unknown`, because the server matches on all of theirs, and the variant
/// that stands in for it. A command shows the name that it has received, and acts on the stand-in.
const STAND_INS: [(&str, &str); 4] = [
    // A command keeps waiting until its timeout, and then reports an unknown outcome.
    ("OperationState", "running"),
    ("OperationKind", "other"),
    ("MoveKind", "move-slots"),
    ("ErrorKind", "internal"),
];

/// Converts a response, or a part of one.
///
/// # Errors
/// If a value has the wrong type, or `json` is an object without any field of `T`.
pub fn from_value<T: DeserializeOwned>(json: &Value) -> Result<T, Error> {
    T::deserialize(Reader { json: Some(json), is_root: true })
}

/// A value of a response, with the JSON from which it was read.
#[derive(Debug, Clone)]
pub struct Received<T> {
    /// What this build understands of the JSON.
    pub view: T,
    /// The JSON, with the fields and values that this build does not know.
    pub json: Value,
}

impl<T> Received<T> {
    /// Returns the text at a JSON pointer, such as `/state`, or `unknown` if there is none.
    pub fn name_at(&self, pointer: &str) -> &str {
        self.json.pointer(pointer).and_then(Value::as_str).unwrap_or("unknown")
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Received<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        Ok(Self { view: from_value(&json).map_err(D::Error::custom)?, json })
    }
}

#[derive(Clone, Copy)]
struct Reader<'de> {
    /// `None` for a missing field.
    json: Option<&'de Value>,
    is_root: bool,
}

impl<'de> Reader<'de> {
    fn nested(json: Option<&'de Value>) -> Self {
        Self { json, is_root: false }
    }
}

impl<'de> IntoDeserializer<'de, Error> for Reader<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Defines methods that read a present value as `serde_json` does, and visit an empty value for a missing
/// one.
macro_rules! empty_if_missing {
    ($($($method:ident)+ => $visit:ident($($empty:expr)?);)+) => {
        $(empty_if_missing!(@each $visit ($($empty)?) $($method)+);)+
    };
    (@each $visit:ident $arguments:tt $($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.json {
                Some(json) => json.$method(visitor),
                None => visitor.$visit $arguments,
            }
        }
    )+};
}

impl<'de> Deserializer<'de> for Reader<'de> {
    type Error = Error;

    empty_if_missing! {
        deserialize_any => visit_unit();
        deserialize_bool => visit_bool(false);
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 => visit_u64(0);
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 => visit_i64(0);
        deserialize_f32 deserialize_f64 => visit_f64(0.0);
        deserialize_str deserialize_string => visit_str("");
        deserialize_map => visit_map(MapDeserializer::new(iter::empty::<(&str, Reader<'de>)>()));
    }

    forward_to_deserialize_any! {
        char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.json {
            None | Some(Value::Null) => visitor.visit_none(),
            Some(_) => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let elements = match self.json {
            None => &[],
            Some(Value::Array(elements)) => elements.as_slice(),
            Some(other) => return other.deserialize_seq(visitor),
        };
        visitor.visit_seq(SeqDeserializer::new(elements.iter().map(|element| Self::nested(Some(element)))))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let object = match self.json {
            None => None,
            Some(Value::Object(object)) => Some(object),
            Some(other) => return other.deserialize_struct(name, fields, visitor),
        };
        let is_missing = |field: &&str| object.is_none_or(|object| !object.contains_key(*field));
        if self.is_root
            && let Some(first) = fields.first()
            && fields.iter().all(is_missing)
        {
            return Err(Error::missing_field(first));
        }

        let present = object.into_iter().flatten().map(|(field, json)| (field.as_str(), Some(json)));
        let missing = fields.iter().copied().filter(is_missing).map(|field| (field, None));
        let entries = present.chain(missing).map(|(field, json)| (field, Self::nested(json)));
        visitor.visit_map(MapDeserializer::new(entries))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let is_unknown = |json: &&Value| json.as_str().is_some_and(|value| !variants.contains(&value));
        if let Some(json) = self.json.filter(|json| !is_unknown(json)) {
            return json.deserialize_enum(name, variants, visitor);
        }

        let stand_in = STAND_INS.iter().find(|(of, _)| *of == name).map_or("unknown", |(_, variant)| variant);
        visitor.visit_enum(stand_in.into_deserializer())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    struct View {
        id: u64,
        name: String,
        is_up: bool,
        leader: Option<u64>,
        state: State,
        parts: Vec<Self>,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum State {
        Active,
        #[default]
        Unknown,
    }

    #[test]
    fn missing_fields_are_empty_and_unknown_values_are_marked() {
        let json = json!({ "id": 1, "state": "active", "parts": [{ "state": "newer" }, {}] });
        let parts = vec![View::default(), View::default()];
        let expected = View { id: 1, state: State::Active, parts, ..View::default() };
        assert_eq!(from_value::<View>(&json).unwrap(), expected);
    }

    #[test]
    fn wrong_types_and_unrelated_responses_are_refused() {
        for json in
            [json!({ "id": "1" }), json!({ "state": 1 }), json!({ "parts": {} }), json!({}), json!(null)]
        {
            assert!(from_value::<View>(&json).is_err(), "{json}");
        }
    }

    #[test]
    fn received_value_keeps_what_this_build_does_not_know() {
        let json = json!({ "state": "newer", "added": 1 });
        let received: Received<View> = from_value(&json).unwrap();
        assert_eq!((received.name_at("/state"), received.name_at("/name")), ("newer", "unknown"));
        assert_eq!(received.json, json);
    }
}
