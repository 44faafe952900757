//! `quorate token`: creates, lists, updates and deletes access tokens. Each token belongs to a user of its
//! own, so all but the creation also cover the other users.

use std::time::Duration;

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_api::types::TokenView;
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, Subject};
use quorate_cli_io::output::{confirm, needs_confirmation, print_if_terminal};
use quorate_cli_io::text_format::Table;
use quorate_config::units;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock;

pub(crate) const TOKENS: &str = "/v1/tokens";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it; it is never shown again
    Create {
        /// Name of the token's user, which must not exist yet
        #[arg(long)]
        name: String,
        /// Redis ACL rules, such as `~user:* &* +@all -@admin -flushdb -flushall db=default`, or the rights
        /// `admin`, `metrics` and `replicate`; repeatable
        #[arg(long, value_name = "RULES", required = true, allow_hyphen_values = true)]
        allow: Vec<String>,
        /// Time until the token expires, such as 12h or 30d [default: never]
        #[arg(long, value_name = "TIME", value_parser = units::duration)]
        expires_in: Option<Duration>,
        /// Rate limit in operations per second, per node [default: unlimited]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        operations_per_second: Option<u64>,
    },
    /// List the tokens and the other users, without their passwords
    List,
    /// Replace the rules of a token or another user; its secret stays valid
    Update {
        /// Id or name of the token
        token: String,
        /// The rules that replace all of the token's, as for `create`; repeatable
        #[arg(long, value_name = "RULES", required = true, allow_hyphen_values = true)]
        allow: Vec<String>,
    },
    /// Delete a token or another user, which revokes its access
    Delete {
        /// Id or name of the token
        token: String,
        /// Do not prompt for confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub(crate) async fn run(session: ApiSession, command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Create { name, allow, expires_in, operations_per_second } => {
            let expires_in_ms = expires_in.map(|time| time.as_millis() as u64);
            let body = serde_json::json!({
                "name": name,
                "allow": allow,
                "expires_in_ms": expires_in_ms,
                "operations_per_second": operations_per_second,
            });
            create(session, &body).await
        }
        TokenCommand::List => list(session).await,
        TokenCommand::Update { token, allow } => update(session, &token, &allow).await,
        TokenCommand::Delete { token, yes } => delete(session, &token, yes).await,
    }
}

/// The response to a token creation request: the new token's id and secret.
#[derive(serde::Deserialize)]
struct Created {
    id: String,
    token: String,
}

async fn create(mut session: ApiSession, body: &serde_json::Value) -> Result<(), Failure> {
    let request = CliRequest::new(Method::POST, TOKENS, Subject::Cluster).json(body);
    let response = session.client.call(request).await?;
    session.output.response(&response, || {
        response.require(&["id", "token"])?;
        let Created { id, token } = response.read()?;
        print_if_terminal(&format!("token {id}: save the following secret, it is not shown again"));
        Ok(token)
    })
}

async fn list(mut session: ApiSession) -> Result<(), Failure> {
    let response = session.client.call(CliRequest::get(TOKENS)).await?;
    session.output.response(&response, || Ok(table(&response.rows("tokens")?, clock::wall_ms())))
}

async fn update(mut session: ApiSession, id_or_name: &str, allow: &[String]) -> Result<(), Failure> {
    let found = find(&session, id_or_name).await?;
    let request = CliRequest::new(Method::PATCH, path_of(&found), Subject::Cluster);
    let response = session.client.call(request.json(&serde_json::json!({ "allow": allow }))).await?;
    session.output.response(&response, || Ok(format!("updated {}", found.id)))
}

async fn delete(mut session: ApiSession, id_or_name: &str, yes: bool) -> Result<(), Failure> {
    let must_confirm = needs_confirmation(yes)?;
    let found = find(&session, id_or_name).await?;
    if must_confirm {
        confirm(&format!("Token {} ({}) will be revoked.", found.id, found.name))?;
    }
    let response =
        session.client.call(CliRequest::new(Method::DELETE, path_of(&found), Subject::Cluster)).await?;
    session.output.response(&response, || Ok(format!("deleted {}", found.id)))
}

async fn find(session: &ApiSession, id_or_name: &str) -> Result<TokenView, Failure> {
    let tokens: Vec<TokenView> = session.client.call(CliRequest::get(TOKENS)).await?.rows("tokens")?;
    tokens.into_iter().find(|token| token.id == id_or_name || token.name == id_or_name).ok_or_else(|| {
        Failure::new(Exit::NotFound, "No such token", format!("no token has the id or name `{id_or_name}`"))
            .suggest_command("token list")
    })
}

fn path_of(token: &TokenView) -> String {
    format!("{TOKENS}/{}", utf8_percent_encode(&token.id, NON_ALPHANUMERIC))
}

/// Returns a table with a line for each rule and each dead binding. Cells that would repeat the line above
/// are left empty.
fn table(tokens: &[TokenView], now_ms: UnixTime) -> String {
    let mut table = Table::new(&["ID", "NAME", "EXPIRES", "ALLOW"]);
    for token in tokens {
        let expires = token
            .expires_ms
            .map_or_else(|| "never".to_owned(), |expires_ms| format_remaining(expires_ms, now_ms));
        let first = [token.id.clone(), token.name.clone(), expires];
        let note = |name| format!("no access to {name}: bound to a deleted or missing namespace");
        let lines = token.allow.iter().cloned().chain(token.dead_bindings.iter().map(note));
        for (index, line) in lines.enumerate() {
            // A space, because the table would show an empty cell as `-`.
            let same = || " ".to_owned();
            let cells = first.iter().map(|cell| if index == 0 { cell.clone() } else { same() });
            table.row(cells.chain([line]).collect());
        }
    }
    table.render()
}

fn format_remaining(expires_ms: UnixTime, now_ms: UnixTime) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let left_ms = expires_ms.ms_since(now_ms);
    let unit = UNITS.iter().find(|(unit_ms, _)| left_ms >= *unit_ms);
    unit.map_or_else(|| "expired".to_owned(), |(unit_ms, name)| format!("in {}{name}", left_ms / unit_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_one_line_per_rule() {
        let allow = vec!["~* +@all".into(), "metrics".into()];
        let token = TokenView {
            id: "1f".into(),
            name: "app".into(),
            allow,
            dead_bindings: Vec::new(),
            created_ms: UnixTime::ZERO,
            expires_ms: None,
            operations_per_second: None,
        };
        let expected = "ID  NAME  EXPIRES  ALLOW\n1f  app   never    ~* +@all\n                   metrics\n";
        assert_eq!(table(&[token], UnixTime::ZERO), expected);
    }

    #[test]
    fn remaining_time_uses_largest_unit() {
        let cases = [
            (0, "expired"),
            (999, "expired"),
            (1_000, "in 1s"),
            (7_200_000, "in 2h"),
            (172_800_000, "in 2d"),
        ];
        for (expires_ms, text) in cases {
            assert_eq!(format_remaining(UnixTime::from_ms(5 + expires_ms), UnixTime::from_ms(5)), text);
        }
    }
}
