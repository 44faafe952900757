//! Compact names for huge values, which keep histories small: a history stores `3-17~300000`, while the
//! request carries the 300,000 bytes it stands for.
//!
//! A value read back maps to its name only if every byte is intact. Anything else gets a name that was
//! never written, so the checker reports a violation.

use std::borrow::Cow;

/// Values up to this size are stored in the history verbatim.
const VERBATIM_BYTES_MAX: usize = 4096;
/// Between the unique part of a name and the length.
const MARK: char = '~';
/// Ends each repetition of the unique part.
const END: char = '|';
/// How many characters of a corrupted value to keep, to identify it.
const DAMAGED_CHARS: usize = 48;

/// The name of a huge value of `bytes` bytes; `unique` must hold neither `~` nor `|`.
pub(super) fn huge(unique: &str, bytes: usize) -> String {
    format!("{unique}{MARK}{}", bytes.max(VERBATIM_BYTES_MAX + 1))
}

/// Expands a name into its value by repeating the unique part. Other values are returned unchanged.
pub(super) fn expand(name: &str) -> Cow<'_, str> {
    let parts = name.split_once(MARK).and_then(|(unique, len)| Some((unique, len.parse().ok()?)));
    parts.map_or(Cow::Borrowed(name), |(unique, len)| Cow::Owned(filled(unique, len)))
}

/// Contracts a huge value to its name.
pub(super) fn contract(value: String) -> String {
    if value.len() <= VERBATIM_BYTES_MAX {
        return value;
    }
    // Lists can exceed the limit too. They are stored verbatim.
    let Some((unique, _)) = value.split_once(END) else { return value };
    if filled(unique, value.len()) == value { huge(unique, value.len()) } else { damaged(&value) }
}

fn damaged(value: &str) -> String {
    let start: String = value.chars().take(DAMAGED_CHARS).collect();
    format!("damaged, {} bytes: {start}", value.len())
}

fn filled(unique: &str, bytes: usize) -> String {
    let piece = format!("{unique}{END}");
    let mut value = piece.repeat(bytes / piece.len() + 1);
    value.truncate(bytes);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_value_round_trips_through_its_name() {
        let name = huge("3-17", 300_000);
        assert_eq!(name, "3-17~300000");
        let expanded = expand(&name).into_owned();
        assert_eq!(expanded.len(), 300_000);
        assert_eq!(contract(expanded), name);
    }

    #[test]
    fn small_values_and_lists_are_unchanged() {
        assert_eq!(expand("3-17"), "3-17");
        assert_eq!(contract("3-17".into()), "3-17");
        let list = "3-17,".repeat(2000);
        assert_eq!(contract(list.clone()), list);
    }

    #[test]
    fn corrupted_value_does_not_map_to_its_name() {
        let name = huge("3-17", 300_000);
        let mut expanded = expand(&name).into_owned();
        expanded.replace_range(200_000..200_001, "x");
        assert!(contract(expanded.clone()).starts_with("damaged, 300000 bytes: 3-17|"));
        expanded.truncate(200_000);
        assert_eq!(contract(expanded), "3-17~200000", "a truncated value gets a name that was never written");
        let mixed = expand(&name).into_owned()[..100_000].to_owned() + &expand("4-2~100000");
        assert!(contract(mixed).starts_with("damaged"));
    }
}
