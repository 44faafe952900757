//! Keeps JSON on one line, for outputs that a line break divides: watch events, exports and the command line.
//!
//! Stored JSON is returned as it was written, so it can contain line breaks between its tokens. Strings can
//! also contain characters at which some readers split lines, such as U+2028 for Python's `splitlines`.

use std::borrow::Cow;

use crate::value_encoding::compact;

/// Returns equivalent JSON without a line break or a control character. Numbers keep their digits, and JSON
/// that has no such character is unchanged.
pub fn json_line(json: &str) -> Cow<'_, str> {
    if fits_a_line(json) {
        return json.into();
    }

    // After the compaction, all such characters are inside strings, where an escape means the same.
    let mut line = String::with_capacity(json.len());
    for character in compact(json).chars() {
        if is_unsafe(character) {
            line += &format!("\\u{:04x}", u32::from(character));
        } else {
            line.push(character);
        }
    }
    line.into()
}

/// Applies [`json_line`] to the JSON from `start` to the end of `out`.
pub(crate) fn rewrite_as_line(out: &mut Vec<u8>, start: usize) {
    if let Ok(Cow::Owned(line)) = std::str::from_utf8(&out[start..]).map(json_line) {
        out.truncate(start);
        out.extend_from_slice(line.as_bytes());
    }
}

/// Returns whether a text has no character that could break its line or control a terminal.
pub fn fits_a_line(text: &str) -> bool {
    // Most texts are printable ASCII. Without an early exit, that check is vectorised.
    let is_printable_ascii = text.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    is_printable_ascii || !text.contains(is_unsafe)
}

fn is_unsafe(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}' | '\u{2029}')
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn json_that_fits_a_line_is_unchanged() {
        let json = r#"{"b": 25000000000000000001, "a": [1e400, "\ud83d é\n"]}"#;
        assert_eq!(json_line(json), json);
    }

    #[test]
    fn line_breaks_are_removed_or_escaped() {
        let json = "{\r\n\t\"a b\": [1.10,\r2],\n\n \"\u{2028}\": \"\u{85}\u{7f}\"\n}";
        assert_eq!(json_line(json), r#"{"a b":[1.10,2],"\u2028":"\u0085\u007f"}"#);
    }

    proptest::proptest! {
        #[test]
        fn a_line_keeps_the_meaning(text in "[\\x00-\\xa0\u{2028}\u{2029}😀]{0,12}") {
            let value = json!({ &text: [&text, 1.5] });
            let indented = serde_json::to_string_pretty(&value).unwrap();
            let line = json_line(&indented);
            proptest::prop_assert!(fits_a_line(&line));
            proptest::prop_assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), value);
        }
    }
}
