//! The notation of the cases' commands and requests.
//!
//! | Text | Meaning |
//! |---|---|
//! | `{n}` | The size |
//! | `{i}` | A number that differs for each operation |
//! | `{value}`, `{bytes}` | A value of 100 bytes, and one of `{n}` bytes |
//! | `{dir}` | An empty directory |
//! | `<<k{j},>>` | The text `{n}` times, with `{j}` counting from 0. Its last character is the separator |
//! | `A \| B` | Two round trips, or two runs of `quorate` |
//! | `A; B` | A pipeline of Redis commands |
//! | `'a b'` | One argument that contains spaces |
//! | `{reply}` | As a whole argument: the reply to the last command that creates the data |

use std::path::Path;

use crate::test_data;

/// The length of `{value}`.
const VALUE_BYTES: usize = 100;

/// Replaces the placeholders that are the same for all operations.
pub(super) fn expand(template: &str, size: u32, dir: &Path) -> String {
    let text = |len| String::from_utf8_lossy(&test_data::value(0, len)).replace([';', ' '], "_");
    let template = template
        .replace("{n}", &size.to_string())
        .replace("{dir}", &dir.to_string_lossy())
        .replace("{value}", &text(VALUE_BYTES))
        .replace("{bytes}", &text(size as usize));

    let mut expanded = String::new();
    let mut rest = template.as_str();
    while let Some((before, after)) = rest.split_once("<<")
        && let Some((repeated, after)) = after.split_once(">>")
    {
        expanded.push_str(before);
        expanded.extend((0..size).map(|index| repeated.replace("{j}", &index.to_string())));
        expanded.pop();
        rest = after;
    }
    expanded + rest
}

/// Returns the round trips of operation `number`.
pub(super) fn steps(expanded: &str, number: u64) -> impl Iterator<Item = String> {
    expanded.split('|').map(move |step| step.trim().replace("{i}", &number.to_string()))
}

/// Returns the arguments of each command of a pipeline.
pub(super) fn commands(pipeline: &str) -> impl Iterator<Item = Vec<&str>> {
    pipeline.split(';').map(arguments).filter(|arguments| !arguments.is_empty())
}

/// Splits a command at the spaces outside of quotes.
pub(super) fn arguments(command: &str) -> Vec<&str> {
    let mut arguments = Vec::new();
    for (index, part) in command.split('\'').enumerate() {
        let is_quoted = index % 2 == 1;
        if is_quoted {
            arguments.push(part);
        } else {
            arguments.extend(part.split_ascii_whitespace());
        }
    }
    arguments
}
