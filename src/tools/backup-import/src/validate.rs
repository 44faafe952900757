//! Validates keys before they are sent, and reports the invalid ones.

use std::collections::BTreeSet;

use quorate_cli_io::error::Failure;
use quorate_cli_io::output::warn_labelled;
use quorate_primitives::key::NUMBERED_NAMESPACES;
use quorate_primitives::limits::{KEY_BYTES_MAX, VALUE_BYTES_CEILING};
use quorate_state::command::Content;
use quorate_state::map::CopiedKey;
use quorate_state::rdb::OversizedString;

use super::imported_keys::{KeyId, key_id};
use super::invalid_keys;
use super::target_reader::ImportTarget;
use crate::limits::IMPORT_REPORTED_KEYS_MAX;

const SHOWN_KEY_BYTES: usize = 100;

/// Checks keys against the limits of the target cluster.
pub(crate) struct KeyChecker {
    target: ImportTarget,
    /// The cluster's `--value-max`, requested when the first key is checked.
    value_bytes_max: Option<usize>,
    skips_invalid: bool,
    /// Hashes of the problems reported so far, so that an invalid key that is read again counts once.
    problems: BTreeSet<KeyId>,
    first_problem: Option<String>,
}

impl KeyChecker {
    pub(crate) fn new(target: ImportTarget, skips_invalid: bool) -> Self {
        Self { target, value_bytes_max: None, skips_invalid, problems: BTreeSet::new(), first_problem: None }
    }

    /// Returns why a key cannot be imported, or `None` if it can. `is_from_rdb` says that the RDB decoder
    /// has already validated its value.
    pub(crate) async fn problem(
        &mut self,
        namespace: &str,
        key: &CopiedKey,
        is_from_rdb: bool,
    ) -> Result<Option<String>, Failure> {
        let Some(entry) = &key.entry else { return Ok(None) };
        let describe = |reason: String| Ok(Some(describe(key.key.user_key(), &reason)));

        if namespace.parse::<u32>().is_ok_and(|number| number >= NUMBERED_NAMESPACES.into()) {
            let last = NUMBERED_NAMESPACES - 1;
            return describe(format!(
                "database {namespace} is above the last one, {last}; use --namespace NAME"
            ));
        }

        let value_bytes_max = match self.value_bytes_max {
            Some(bytes) => bytes,
            None => *self.value_bytes_max.insert(self.target.value_bytes_max(namespace).await?),
        };
        let bytes = entry.uncompressed_bytes();
        let is_collection = matches!(entry.content, Content::Collection(_));
        if !is_collection && bytes > value_bytes_max {
            return describe(format!(
                "the value has {bytes} bytes, the limit is {value_bytes_max} (--value-max of the nodes)"
            ));
        }

        if is_collection && is_from_rdb {
            return Ok(None);
        }
        match entry.validate() {
            Ok(()) => Ok(None),
            Err(error) => describe(error.to_string()),
        }
    }

    /// Records an invalid key. The first few problems are printed, even without a terminal.
    pub(crate) fn report(&mut self, problem: String) {
        if !self.problems.insert(key_id(problem.as_bytes())) {
            return;
        }
        if self.problems.len() <= IMPORT_REPORTED_KEYS_MAX {
            let label = if self.skips_invalid { "skipped" } else { "invalid" };
            warn_labelled(&format!("{label}: {problem}"));
        }
        if !self.skips_invalid {
            self.first_problem.get_or_insert(problem);
        }
    }

    /// Fails if an invalid key was reported, unless such keys are skipped.
    pub(crate) fn require_valid(&self) -> Result<(), Failure> {
        match &self.first_problem {
            Some(first) => Err(invalid_keys(self.invalid_keys(), first)),
            None => Ok(()),
        }
    }

    /// Returns the number of distinct problems that were reported, including those of skipped keys.
    pub(crate) fn invalid_keys(&self) -> u64 {
        self.problems.len() as u64
    }
}

/// Describes a key above the length limit.
pub(crate) fn describe_overlong(key: &[u8]) -> String {
    describe(
        key,
        &format!("the key has {} bytes, the limit is {KEY_BYTES_MAX}; it needs a shorter name", key.len()),
    )
}

/// Describes a key of a dump that has a string above the length limit.
pub(crate) fn describe_oversized(key: &[u8], database: u32, string: OversizedString) -> String {
    let setting = if string.bytes_max < VALUE_BYTES_CEILING { ", or raise --value-max" } else { "" };
    describe(key, &format!("in database {database}: {string}{setting}"))
}

/// Describes a key of a type that Quorate lacks.
pub(crate) fn describe_unsupported(key: &[u8], database: u32, type_name: &str) -> String {
    describe(key, &format!("in database {database}: Quorate does not support the type {type_name}"))
}

pub(crate) fn describe(key: &[u8], reason: &str) -> String {
    if key.len() <= SHOWN_KEY_BYTES {
        return format!("key \"{}\": {reason}", key.escape_ascii());
    }
    // The hash distinguishes long names that have the same prefix.
    format!("key \"{}\"... (hash {:016x}): {reason}", key[..SHOWN_KEY_BYTES].escape_ascii(), key_id(key))
}
