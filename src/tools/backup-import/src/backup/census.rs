//! Counts the keys of a backup by namespace, so that a restore can account for every one of them.

use std::collections::BTreeMap;

use quorate_cli_io::error::Failure;
use quorate_cli_io::text_format::plural;
use quorate_primitives::key::NamespaceId;
use quorate_state::map::CopiedKey;

/// The number of keys in each namespace.
#[derive(Debug, Default)]
pub(super) struct Census(BTreeMap<NamespaceId, u64>);

impl Census {
    pub(super) fn add(&mut self, copied: &CopiedKey) {
        *self.0.entry(copied.key.namespace()).or_default() += 1;
    }

    /// Returns the namespaces that are not among `names`, each with its number of keys.
    pub(super) fn outside(
        &self,
        names: &BTreeMap<NamespaceId, String>,
    ) -> impl Iterator<Item = (NamespaceId, u64)> {
        self.0.iter().filter(|(id, _)| !names.contains_key(id)).map(|(id, keys)| (*id, *keys))
    }

    /// Fails if some keys are in none of the namespaces that the backup describes.
    pub(super) fn check_described(&self, names: &BTreeMap<NamespaceId, String>) -> Result<(), Failure> {
        let describe = |(id, keys)| format!("{} in database {id}", plural(keys, "key"));
        let undescribed: Vec<String> = self.outside(names).map(describe).collect();
        if undescribed.is_empty() {
            return Ok(());
        }
        let detail = format!(
            "it has no namespace for {}; use another backup, or restore the other namespaces one at a time \
             with --namespace",
            undescribed.join(", ")
        );
        Err(Failure::error("The backup cannot be restored completely", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_without_a_namespace_are_an_error() {
        let census = Census(BTreeMap::from([(0, 5), (1024, 100)]));
        let mut names = BTreeMap::from([(0, "default".to_owned())]);
        let failure = format!("{:?}", census.check_described(&names));
        assert!(failure.contains("100 keys in database 1024"), "{failure}");
        names.insert(1024, "orders".to_owned());
        assert!(census.check_described(&names).is_ok());
    }
}
