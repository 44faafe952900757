//! Names the tokens that have no access to a restored namespace, although their rules were written for its
//! name.
//!
//! A `db=` rule is bound to a namespace's number, and a namespace that is created again gets a new one. The
//! rules are not bound again automatically, because a namespace of the same name may belong to someone else.

use std::collections::BTreeMap;

use quorate_api::types::TokenView;
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::output::warn;
use quorate_primitives::key::NamespaceId;

/// Warns about each token with a dead binding to one of the `restored` namespaces, which are listed by their
/// numbers in the backup. The keys do not depend on this, so a failure is only a warning too.
pub(crate) async fn warn_about_tokens(session: &ApiSession, restored: &BTreeMap<NamespaceId, String>) {
    let response = session.client.call(CliRequest::get("/v1/tokens")).await;
    let tokens = match response.and_then(|response| response.rows::<TokenView>("tokens")) {
        Ok(tokens) => tokens,
        // Only an administrator may list the tokens.
        Err(failure) if failure.code.as_deref() == Some("forbidden") => return,
        Err(failure) => {
            return warn(&format!(
                "the tokens were not checked, so run `quorate doctor`: {}",
                failure.message()
            ));
        }
    };

    for TokenView { id, name, dead_bindings, .. } in &tokens {
        for (number, namespace) in restored {
            if dead_bindings.iter().any(|dead| dead == namespace || dead.parse() == Ok(*number)) {
                warn(&format!(
                    "the token {name} has no access to {namespace}: its rule is bound to a namespace that was deleted \
                     or did not exist. Set its rules again with `quorate token update {id} --allow RULES`"
                ));
            }
        }
    }
}
