//! Reading of request bodies, with size limits, timeouts and a content type check for JSON endpoints.
//!
//! A decoded element takes far more memory than its text, so elements are limited before they are decoded: by
//! counting those of the whole body, and with [`list`] where the body may contain values too.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use axum::body::Body;
use axum::http::HeaderValue;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types;
use quorate_node::deadline::Deadline;
use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use tokio::time::timeout_at;

use crate::limits::{BATCH_OPERATIONS_MAX, BODY_PROGRESS_BYTES};
use crate::problem::bad_request;

/// The longest message of serde that an error quotes, in characters.
const DETAIL_CHARS_MAX: usize = 200;
/// The start of the error of a list above its limit. None of serde's own messages begins like this.
const TOO_MANY: &str = "too many ";

/// Reads a request body. A body whose declared length exceeds `bytes_max` is rejected without being read.
/// The progress of a large body extends the deadline.
pub(crate) async fn read(mut body: Body, bytes_max: usize, mut deadline: Deadline) -> Result<Bytes> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large(bytes_max));
    }
    let timed_out = |_| Error::not_applied(ErrorKind::Timeout, "timed out reading the request body");
    let mut bytes: Vec<u8> = Vec::new();
    while let Some(frame) = timeout_at(deadline.at(), body.frame()).await.map_err(timed_out)? {
        let frame = frame.map_err(|error| bad_request(format!("incomplete request body: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        let len = bytes.len() + data.len();
        if len > bytes_max {
            return Err(too_large(bytes_max));
        }
        // Most bodies arrive in one piece, which need not be copied.
        if bytes.is_empty() && body.is_end_stream() {
            return Ok(data);
        }
        if len / BODY_PROGRESS_BYTES > bytes.len() / BODY_PROGRESS_BYTES {
            deadline.renew();
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes.into())
}

pub(crate) fn check_element_count(text: &[u8], elements_max: usize) -> Result<()> {
    // Each element takes at least one byte, so a shorter text cannot exceed the limit.
    let elements = if text.len() > elements_max { count_elements(text) } else { 0 };
    if elements > elements_max {
        let detail = format!(
            "the JSON body has {elements} elements, and the limit is {elements_max}; split the request, or send a \
             large document to /v1/raw"
        );
        return Err(Error::not_applied(ErrorKind::TooLarge, detail));
    }
    Ok(())
}

/// Returns an upper bound on the number of array elements and object fields, without parsing them.
pub(crate) fn count_elements(json: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for &byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Parses a JSON object. Anything else is a `bad-request`, and so are unknown, missing and repeated fields.
pub(crate) fn object<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T> {
    // serde would also accept an array, with the fields of the struct in order.
    if text.trim_ascii_start().first() != Some(&b'{') {
        return Err(bad_request("expected a JSON object"));
    }
    serde_json::from_slice(text).map_err(|error| parse_error(&error))
}

/// Parses a JSON array, and stops with `too-large` after `len_max` elements. `noun` names them in the error.
pub(crate) fn list<'a, T: Deserialize<'a>>(
    text: &'a [u8],
    len_max: usize,
    noun: &'static str,
) -> Result<Vec<T>> {
    let mut input = serde_json::Deserializer::from_slice(text);
    let list = (&mut input).deserialize_seq(BoundedList { len_max, noun, element: PhantomData });
    list.and_then(|list| input.end().map(|()| list)).map_err(|error| parse_error(&error))
}

/// Deserialises a field with the operations of a batch, or with one list of a transaction.
pub(crate) fn operations<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    field: D,
) -> Result<Vec<T>, D::Error> {
    let noun = "operations or comparisons in one list";
    field.deserialize_seq(BoundedList { len_max: BATCH_OPERATIONS_MAX, noun, element: PhantomData })
}

struct BoundedList<T> {
    len_max: usize,
    noun: &'static str,
    element: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for BoundedList<T> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "an array of {}", self.noun)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Vec<T>, A::Error> {
        let Self { len_max, noun, .. } = self;
        let mut list = Vec::new();
        while list.len() < len_max {
            let Some(element) = elements.next_element()? else { return Ok(list) };
            list.push(element);
        }

        if elements.next_element::<IgnoredAny>()?.is_some() {
            return Err(serde::de::Error::custom(format_args!("{TOO_MANY}{noun}: the limit is {len_max}")));
        }
        Ok(list)
    }
}

fn parse_error(error: &serde_json::Error) -> Error {
    let message = truncated_message(error);
    if !message.starts_with(TOO_MANY) {
        return bad_request(format!("bad JSON: {message}"));
    }
    let limit = message.split(" at line ").next().unwrap_or_default();
    Error::not_applied(ErrorKind::TooLarge, format!("{limit}; send fewer at once"))
}

/// The fields of a JSON object with arbitrary names. A repeated field is an error, whereas a map would keep
/// the last one.
#[derive(Debug)]
pub(crate) struct UniqueFields<V>(pub(crate) BTreeMap<String, V>);

impl<'de, V: Deserialize<'de>> Deserialize<'de> for UniqueFields<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(BTreeMap::new()))
    }
}

impl<'de, V: Deserialize<'de>> Visitor<'de> for UniqueFields<V> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = fields.next_entry::<String, V>()? {
            if self.0.contains_key(&name) {
                return Err(serde::de::Error::custom(format!("duplicate field `{name}`")));
            }
            self.0.insert(name, value);
        }
        Ok(self)
    }
}

/// Returns whether a content type is JSON. The default type of `curl -d` counts as JSON.
pub(crate) fn is_json(content_type: &HeaderValue) -> bool {
    let normal = content_type.to_str().map(types::normalize_media_type).unwrap_or_default();
    let essence = normal.split(';').next().unwrap_or_default();
    matches!(essence, "application/json" | "text/json" | "application/x-www-form-urlencoded")
        || essence.ends_with("+json")
}

/// Returns serde's message, shortened because it may quote a long field name or list many fields.
fn truncated_message(error: &serde_json::Error) -> String {
    let mut message = error.to_string();
    if message.len() > DETAIL_CHARS_MAX
        && let Some(list) = message.find(", expected one of")
    {
        message.replace_range(list.., "; /v1/openapi.json lists the fields");
    }
    message.chars().take(DETAIL_CHARS_MAX).collect()
}

fn too_large(bytes_max: usize) -> Error {
    let detail = format!(
        "request body too large: the limit is {bytes_max} bytes; for values, it depends on --value-max"
    );
    Error::not_applied(ErrorKind::TooLarge, detail)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::stream;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct One {
        a: u8,
    }

    fn deadline_after(timeout: Duration) -> Deadline {
        Deadline::new(tokio::time::Instant::now() + timeout, timeout)
    }

    fn far_deadline() -> Deadline {
        deadline_after(Duration::from_secs(60))
    }

    fn chunked(chunks: &'static [&'static str]) -> Body {
        Body::from_stream(stream::iter(chunks.iter().map(|chunk| Ok::<_, std::io::Error>(*chunk))))
    }

    #[tokio::test]
    async fn a_body_up_to_the_limit_is_read() {
        assert_eq!(read(Body::from("abcd"), 4, far_deadline()).await, Ok(Bytes::from("abcd")));
        assert_eq!(read(chunked(&["ab", "cd"]), 4, far_deadline()).await, Ok(Bytes::from("abcd")));
    }

    #[tokio::test]
    async fn oversized_body_is_rejected_with_or_without_content_length() {
        for body in [Body::from("abcde"), chunked(&["ab", "cd", "e"])] {
            assert_eq!(read(body, 4, far_deadline()).await.unwrap_err().kind, ErrorKind::TooLarge);
        }
    }

    #[tokio::test]
    async fn stalled_body_times_out() {
        let silent = Body::from_stream(stream::pending::<Result<&str, std::io::Error>>());
        assert_eq!(
            read(silent, 4, deadline_after(Duration::ZERO)).await.unwrap_err().kind,
            ErrorKind::Timeout
        );
    }

    #[test]
    fn elements_inside_strings_are_not_counted() {
        // The count is that of `{`, `[` and `,` outside strings.
        assert_eq!(count_elements(br#"{"a,\"[":[1,2,"\\"],"b":3}"#), 5);
    }

    #[test]
    fn only_complete_objects_with_known_fields_are_accepted() {
        assert_eq!(object(b" {\"a\":1} "), Ok(One { a: 1 }));
        for bad in
            ["", "[1]", "{", "{}", "{\"a\":1,\"b\":2}", "{\"a\":1,\"a\":1}", "{\"a\":1}x", "{\"a\":256}"]
        {
            assert_eq!(object::<One>(bad.as_bytes()).unwrap_err().kind, ErrorKind::BadRequest, "{bad}");
        }
        assert!(object::<One>(b"{\"a\xff\":1}").is_err());
    }

    #[test]
    fn list_is_not_decoded_beyond_its_limit() {
        assert_eq!(list::<u8>(b"[1,2]", 2, "bytes"), Ok(vec![1, 2]));
        assert_eq!(list::<u8>(b"[1,2]3", 2, "bytes").unwrap_err().kind, ErrorKind::BadRequest);

        let error = list::<u8>(b"[1,2,3,not even JSON", 2, "bytes").unwrap_err();
        assert_eq!(error.kind, ErrorKind::TooLarge);
        assert_eq!(error.detail, "too many bytes: the limit is 2; send fewer at once");
    }

    #[test]
    fn media_types_that_are_not_json_are_refused() {
        let check = |name| is_json(&HeaderValue::from_static(name));
        for good in ["application/json", "Application/JSON; charset=utf-8", "application/merge-patch+json"] {
            assert!(check(good), "{good}");
        }

        // This is the default type of `curl -d`.
        assert!(check("application/x-www-form-urlencoded"));
        for bad in ["text/plain", "application/xml", "", "image/json"] {
            assert!(!check(bad), "{bad}");
        }
    }
}
