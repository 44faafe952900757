//! Imports the function libraries of a Redis. As with keys, only the libraries that the import has written
//! are replaced or deleted. `--replace` also allows replacing other libraries of the same name.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_cli_io::api_client::write_failed;
use quorate_cli_io::error::{Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::warn_labelled;
use quorate_client::ClientError;
use quorate_lua::library_name;

use super::Importer;
use super::functions::function_command;

/// The length of a shebang up to which an error quotes it, in bytes.
const SHOWN_SHEBANG_BYTES: usize = 100;

/// The result of importing libraries.
#[derive(Debug, Default)]
pub(crate) struct ImportedLibraries {
    /// The names of the libraries that this or an earlier run has written, and that the source still has.
    pub(crate) owned: BTreeSet<String>,
    /// Describes each library that was not imported because the cluster has a different one of that name.
    pub(crate) conflicts: Vec<String>,
}

impl Importer<'_> {
    /// Brings the cluster's libraries in line with `source`, which contains the code of each library.
    /// `owned` names the libraries that earlier runs of the import wrote.
    pub(crate) async fn import_libraries(
        &mut self,
        source: &[Bytes],
        owned: &BTreeSet<String>,
    ) -> Result<ImportedLibraries, Failure> {
        let mut imported = ImportedLibraries::default();
        // Libraries need more permissions than keys, so an import without any must not request them.
        if source.is_empty() && owned.is_empty() {
            return Ok(imported);
        }

        let args = self.args;
        let namespace = args.ns.as_deref().unwrap_or(NAMESPACE_DEFAULT);
        let mut existing = BTreeMap::new();
        for code in self.target.libraries(namespace).await? {
            existing.insert(name_of(&code), code);
        }

        let mut to_load = Vec::new();
        for code in source {
            let name = name_of(code);
            let current = existing.remove(&name);
            if owned.contains(&name) {
                imported.owned.insert(name.clone());
            }
            if current.as_ref() == Some(code) {
                continue;
            }
            if current.is_none() || args.replace || owned.contains(&name) {
                to_load.push((name, code.clone()));
            } else {
                let conflict =
                    format!("library \"{name}\": this cluster has different code; --replace overwrites it");
                warn_labelled(&format!("not imported: {conflict}"));
                imported.conflicts.push(conflict);
            }
        }

        // Delete the libraries that an earlier run wrote and that the source no longer has.
        for name in existing.keys().filter(|name| owned.contains(*name)) {
            let arguments = [b"DELETE".as_slice(), name.as_bytes()];
            function_command(&self.target.client, namespace, &arguments).await.map_err(write_failed)?;
            self.sender.record_other_change();
        }

        imported.owned.extend(self.load_libraries(namespace, to_load).await?);
        Ok(imported)
    }

    /// Loads libraries, given by name and code. Returns the names of those that the cluster has accepted.
    async fn load_libraries(
        &mut self,
        namespace: &str,
        mut to_load: Vec<(String, Bytes)>,
    ) -> Result<Vec<String>, Failure> {
        let mut loaded = Vec::new();
        // If a function has moved from one library to another, the new library is refused until the
        // old one has been replaced. Refused libraries are therefore retried until a pass loads
        // none.
        loop {
            let loaded_before = loaded.len();
            let mut problems = Vec::new();
            for (name, code) in std::mem::take(&mut to_load) {
                let arguments = [b"LOAD".as_slice(), b"REPLACE".as_slice(), &code[..]];
                let result = function_command(&self.target.client, namespace, &arguments).await;
                match result {
                    Ok(()) => {
                        self.sender.record_other_change();
                        loaded.push(name);
                    }
                    Err(ClientError::Rejected(problem))
                        if matches!(problem.kind(), "invalid-value" | "conflict") =>
                    {
                        problems.push(format!("library \"{name}\": {}", problem.detail));
                        to_load.push((name, code));
                    }
                    Err(error) => return Err(write_failed(error)),
                }
            }

            if loaded.len() == loaded_before {
                for problem in problems {
                    self.checker.report(problem);
                }
                self.checker.require_valid()?;
                return Ok(loaded);
            }
        }
    }
}

/// Returns the name of a library, or the start of its shebang if that is invalid. The reason why it is
/// invalid is reported later, when the library is loaded.
fn name_of(code: &[u8]) -> String {
    library_name(code).unwrap_or_else(|_| {
        let shebang = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
        shebang[..shebang.len().min(SHOWN_SHEBANG_BYTES)].escape_ascii().to_string()
    })
}
