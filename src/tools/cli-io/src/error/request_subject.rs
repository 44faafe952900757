//! The subject of a request, such as a key, and shell quoting for suggested commands.

/// The namespace of a command that names none.
pub const NAMESPACE_DEFAULT: &str = "default";

/// The resource that a request is about. It selects the command suggested after a failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// One key.
    Key(KeyName),
    /// One group.
    Group(quorate_primitives::GroupId),
    /// The cluster itself.
    Cluster,
}

/// A key and its namespace, as the user typed them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyName {
    /// The namespace.
    pub ns: String,
    /// The key.
    pub key: String,
}

impl KeyName {
    /// Returns the command-line arguments that identify the key. Only a value may follow them.
    fn arguments(&self) -> String {
        let ns = if self.ns == NAMESPACE_DEFAULT {
            String::new()
        } else {
            format!("--namespace={} ", quote(&self.ns))
        };
        // Without `--`, a key such as `-x` would be taken for a flag.
        let end_of_flags = if self.key.starts_with('-') { "-- " } else { "" };
        format!("{ns}{end_of_flags}{}", quote(&self.key))
    }

    /// Returns the `quorate` arguments for a suggested command that reads the key.
    pub(crate) fn get(&self) -> String {
        format!("get -o json {}", self.arguments())
    }
}

/// Quotes text for a shell, if that is necessary.
pub fn quote(text: &str) -> String {
    let is_safe = |b: u8| b.is_ascii_alphanumeric() || b"_-./:,=@%+".contains(&b);
    if !text.is_empty() && text.bytes().all(is_safe) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting() {
        assert_eq!(quote("user:42"), "user:42");
        assert_eq!(quote("it's"), r"'it'\''s'");
        assert_eq!(quote(""), "''");
    }
}
