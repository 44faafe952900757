//! The check of `quorate doctor` for tokens whose `db=` rules are bound to a namespace that does not exist.

use quorate_api::health::HealthState;
use quorate_api::types::{ClusterView, TokenView};
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_node::metadata::META_GROUP;

use super::Finding;
use crate::token::TOKENS;

const CHECK: &str = "tokens";

/// Returns a finding for each token with a dead binding.
pub(super) async fn examine(session: &ApiSession, cluster: &ClusterView) -> Vec<Finding> {
    // The meta group stores the tokens. Other checks report its outage, without waiting for a timeout.
    if cluster.groups_in(HealthState::Unavailable).contains(&META_GROUP) {
        return Vec::new();
    }

    let response = session.client.call(CliRequest::get(TOKENS)).await;
    match response.and_then(|response| response.rows::<TokenView>("tokens")) {
        Ok(tokens) => tokens.iter().filter(|token| !token.dead_bindings.is_empty()).map(problem).collect(),
        Err(failure) => {
            let detail = format!("the tokens cannot be listed: {}", failure.message());
            vec![Finding::problem(CHECK, detail, "solve the other problems, and run it again")]
        }
    }
}

fn problem(TokenView { id, name, dead_bindings, .. }: &TokenView) -> Finding {
    let detail = format!(
        "the token {name} has no access to {}: its rule is bound to a namespace that was deleted or did not exist",
        dead_bindings.join(", ")
    );
    let hint = format!("set its rules again with `quorate token update {id} --allow RULES`, or delete it");
    Finding::problem(CHECK, detail, hint)
}
