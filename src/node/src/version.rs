//! The version and commit of this binary, set at build time by the build script.

/// The package version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The abbreviated hash of the commit from which this binary was built. Empty if unknown.
pub const COMMIT: &str = env!("QUORATE_BUILD_COMMIT");

/// The version and commit for display: `0.1.0 (11b0583c8a2e)`, or the version alone.
pub const LONG_VERSION: &str = env!("QUORATE_BUILD_VERSION");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_version_includes_commit_when_known() {
        let both = if COMMIT.is_empty() { VERSION.to_owned() } else { format!("{VERSION} ({COMMIT})") };
        assert_eq!(LONG_VERSION, both);
    }
}
