//! The JSON representation of collections: hashes, lists, sets, sorted sets and streams.

use quorate_state::collection::Collection;
use serde::Serialize;
use serde::ser::{SerializeSeq, Serializer};

use crate::value_encoding::{ValueView, encode_base64};

/// A collection, and whether all its strings are UTF-8. If not, all are written in base64.
#[derive(Debug)]
pub(crate) struct CollectionView<'a> {
    collection: &'a Collection,
    is_text: bool,
}

impl<'a> CollectionView<'a> {
    pub(crate) fn new(collection: &'a Collection) -> Self {
        let is_text = |bytes: &[u8]| std::str::from_utf8(bytes).is_ok();
        let is_text = match collection {
            Collection::Hash(hash) => hash.iter().all(|(field, value)| is_text(field) && is_text(value)),
            Collection::List(list) => list.iter().all(is_text),
            Collection::Set(set) => set.iter().all(|(member, _)| is_text(member)),
            Collection::SortedSet(set) => set.iter().all(|(_, member)| is_text(member)),
            Collection::Stream(stream) => stream.iter().all(|(_, fields)| fields.iter().all(is_text)),
        };
        Self { collection, is_text }
    }

    pub(crate) fn into_value_view(self) -> ValueView<'a> {
        if self.is_text { ValueView::Collection(self) } else { ValueView::CollectionBase64(self) }
    }

    fn string(&self, bytes: &[u8]) -> String {
        if self.is_text { String::from_utf8_lossy(bytes).into_owned() } else { encode_base64(bytes) }
    }
}

impl Serialize for CollectionView<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.collection {
            Collection::Hash(hash) => serializer
                .collect_map(hash.iter().map(|(field, value)| (self.string(field), self.string(value)))),
            Collection::List(list) => serializer.collect_seq(list.iter().map(|element| self.string(element))),
            Collection::Set(set) => serializer.collect_seq(set.iter().map(|(member, _)| self.string(member))),
            Collection::SortedSet(set) => {
                let mut members = serializer.serialize_seq(Some(set.len()))?;
                for (score, member) in set.iter() {
                    match score.is_finite() {
                        true => members.serialize_element(&(self.string(member), score))?,
                        // JSON cannot represent infinity, so an infinite score is written as a string.
                        false => members.serialize_element(&(self.string(member), score.to_string()))?,
                    }
                }
                members.end()
            }
            Collection::Stream(stream) => serializer.collect_seq(stream.iter().map(|(id, fields)| {
                let fields: Vec<String> = fields.iter().map(|field| self.string(field)).collect();
                (id.to_string(), fields)
            })),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::collection::{CollectionCall, CollectionCommand};
    use quorate_state::command::Content;

    use super::*;

    #[track_caller]
    fn assert_json(command: &str, arguments: &[&'static [u8]], expected: &str) {
        let command = CollectionCommand::find(command.as_bytes()).unwrap();
        let arguments = arguments.iter().map(|argument| (*argument).into()).collect();
        let mut collection = command.kind().empty();
        CollectionCall { command, arguments }.execute(&mut collection, &mut Default::default()).unwrap();
        let content = Content::Collection(collection);
        assert_eq!(
            crate::json_object::text_of(|object| ValueView::new(b"", &content).add_to(object)),
            expected
        );
    }

    #[test]
    fn collections_are_objects_and_arrays() {
        assert_json("hset", &[b"a", b"1"], r#"{"value":{"a":"1"}}"#);
        assert_json("rpush", &[b"b", b"a"], r#"{"value":["b","a"]}"#);
        assert_json("sadd", &[b"a"], r#"{"value":["a"]}"#);
        assert_json("zadd", &[b"1.5", b"a", b"inf", b"b"], r#"{"value":[["a",1.5],["b","inf"]]}"#);

        // Internally, `xadd` takes the current time as an extra, last argument.
        let time = &[0; 8];
        assert_json("xadd", &[b"1-1", b"f", b"v", time], r#"{"value":[["1-1",["f","v"]]]}"#);
        assert_json("rpush", &[b"a", b"\xff"], r#"{"value_b64":["YQ==","/w=="]}"#);
    }
}
