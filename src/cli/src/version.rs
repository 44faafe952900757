//! `quorate version`: prints the version and commit of the binary.

use quorate_node::version::{COMMIT, LONG_VERSION, VERSION};

use crate::error::Failure;
use crate::output::{Format, Output};

/// Prints version and commit.
pub(crate) fn run(mut output: Output) -> Result<(), Failure> {
    Ok(output.line(&text(output.format, COMMIT))?)
}

fn text(format: Format, commit: &str) -> String {
    match format {
        Format::Table => format!("quorate {LONG_VERSION}"),
        Format::Raw => VERSION.to_owned(),
        Format::Json => {
            let commit = Some(commit).filter(|commit| !commit.is_empty());
            serde_json::json!({ "version": VERSION, "commit": commit }).to_string()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_prints_version_and_json_adds_commit() {
        assert_eq!(text(Format::Raw, "abc"), VERSION);
        assert_eq!(text(Format::Json, "abc"), format!(r#"{{"commit":"abc","version":"{VERSION}"}}"#));
        assert_eq!(text(Format::Json, ""), format!(r#"{{"commit":null,"version":"{VERSION}"}}"#));
    }
}
