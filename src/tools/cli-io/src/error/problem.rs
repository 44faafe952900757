//! Converts a server's problem details (the JSON body of an HTTP error) to a CLI failure, with a hint where
//! one helps.

use quorate_client::{Outcome, ProblemDetails};

use super::{Exit, Failure, Hint, Subject};

const TOKEN_HINT: &str = "pass a valid token with --token-file FILE, QUORATE_TOKEN_FILE or QUORATE_TOKEN";
/// The suggestion if the node does not know the host name that was used.
const HOST_NAME_HINT: &str =
    "use the node's IP address, or add this host name to --allowed-hosts on every node";
const PERMISSION_HINT: &str = "an administrator can see each user's permissions with `quorate token list`. The password of requirepass has no \
    rights: use the root token of `quorate serve --root-token-file`";

pub(crate) fn failure_of(problem: ProblemDetails, is_write: bool, about: &Subject) -> Failure {
    let exit = exit_of(problem.status, problem.outcome, is_write);
    let hint = hint_for(problem.kind(), exit, about);
    let code = Some(problem.kind()).filter(|kind| !kind.is_empty()).map(Box::from);
    let title = match problem.title.is_empty() {
        true => format!("HTTP status {}", problem.status),
        false => problem.title,
    };
    // A server error that does not say `not_applied` may have applied the write.
    let outcome = problem.outcome.or((exit == Exit::Unknown).then_some(Outcome::Unknown));
    Failure { exit, code, title, detail: problem.detail, outcome, partial: None, hint }
}

fn exit_of(status: u16, outcome: Option<Outcome>, write: bool) -> Exit {
    match (status, outcome) {
        (_, Some(Outcome::Unknown)) => Exit::Unknown,
        (500.., None) if write => Exit::Unknown,
        (404, _) => Exit::NotFound,
        (412, _) => Exit::Conflict,
        (503 | 504, _) => Exit::Unavailable,
        _ => Exit::Error,
    }
}

fn hint_for(kind: &str, exit: Exit, about: &Subject) -> Option<Hint> {
    let arguments = match (kind, exit, about) {
        // The node may exist without being a voter of the group.
        ("unknown-node", _, Subject::Group(group)) => format!("group show {group}"),
        ("unknown-node", ..) => "node list".into(),
        ("unknown-group", ..) => "group list".into(),
        ("unknown-namespace", ..) => "namespace list".into(),
        ("unknown-token", ..) => "token list".into(),
        ("unauthenticated", ..) => return Some(Hint::Text(TOKEN_HINT.into())),
        ("forbidden", ..) => return Some(Hint::Text(PERMISSION_HINT.into())),
        ("misdirected", ..) => return Some(Hint::Text(HOST_NAME_HINT.into())),
        (_, Exit::Unavailable, _) => "status".into(),
        // Reading shows the key's current version, and whether a write with an unknown outcome was applied.
        (_, Exit::Conflict | Exit::Unknown, Subject::Key(key)) => key.get(),
        (_, Exit::Unknown, Subject::Group(group)) => format!("group show {group}"),
        _ => return None,
    };
    Some(Hint::Command(arguments))
}

#[cfg(test)]
mod tests {
    use super::super::KeyName;
    use super::*;

    #[test]
    fn exit_codes_follow_status_and_outcome() {
        let not_applied = Some(Outcome::NotApplied);
        let unknown = Some(Outcome::Unknown);
        let table = [
            (400, not_applied, true, Exit::Error),
            (404, None, false, Exit::NotFound),
            (404, not_applied, true, Exit::NotFound),
            (409, not_applied, true, Exit::Error),
            (412, not_applied, true, Exit::Conflict),
            (429, not_applied, true, Exit::Error),
            (500, None, false, Exit::Error),
            (500, unknown, true, Exit::Unknown),
            (502, None, true, Exit::Unknown),
            (503, None, false, Exit::Unavailable),
            (503, not_applied, true, Exit::Unavailable),
            (503, unknown, true, Exit::Unknown),
            (504, None, false, Exit::Unavailable),
            (504, unknown, true, Exit::Unknown),
            (507, not_applied, true, Exit::Error),
        ];
        for (status, outcome, write, exit) in table {
            assert_eq!(exit_of(status, outcome, write), exit, "{status} {outcome:?} {write}");
        }
    }

    #[test]
    fn problem_becomes_failure_with_hint() {
        let failure = failed("version-mismatch", 412, &Subject::Key(key("default", "a b")));
        assert_eq!((failure.exit, failure.title.as_str()), (Exit::Conflict, "HTTP status 412"));
        assert_eq!(failure.outcome, Some(Outcome::NotApplied));
        assert_eq!(next(failure, &[]), "quorate get -o json 'a b'");
    }

    fn key(ns: &str, key: &str) -> KeyName {
        KeyName { ns: ns.into(), key: key.into() }
    }

    /// Returns the suggestion after `quorate set` failed at these endpoints.
    fn next(failure: Failure, endpoints: &[&str]) -> String {
        let endpoints: Vec<_> = endpoints.iter().map(|&endpoint| endpoint.to_owned()).collect();
        failure.resolve_hint("set", &endpoints).hint.unwrap().to_string()
    }

    fn failed(kind: &str, status: u16, about: &Subject) -> Failure {
        let r#type = format!("/problems/{kind}");
        let outcome = Some(Outcome::NotApplied);
        let mut problem = ProblemDetails::default();
        (problem.status, problem.r#type, problem.outcome) = (status, r#type, outcome);
        failure_of(problem, true, about)
    }

    #[test]
    fn hint_targets_same_cluster_and_key() {
        let about = Subject::Key(key("my ns", "-x"));
        let conflict = || failed("version-mismatch", 412, &about);
        let expected = "quorate --endpoint http://a:1,http://b:2 get -o json --namespace='my ns' -- -x";
        assert_eq!(next(conflict(), &["http://a:1", "http://b:2"]), expected);
        assert_eq!(next(conflict(), &[]), "quorate get -o json --namespace='my ns' -- -x");
        let text = Failure::usage("", "").hint("add --yes");
        assert_eq!(next(text, &["http://a:1"]), "add --yes");
    }

    #[test]
    fn self_explanatory_failures_have_a_code_and_no_hint() {
        for (kind, status) in [("miss", 404), ("bad-key", 400), ("invalid-value", 422), ("full", 507)] {
            let failure = failed(kind, status, &Subject::Key(key("default", "k")));
            assert_eq!((failure.code.as_deref(), &failure.hint), (Some(kind), &None));
        }
    }

    #[test]
    fn unknown_namespace_suggests_listing_namespaces() {
        let failure = failed("unknown-namespace", 404, &Subject::Key(key("typo", "k")));
        assert_eq!(next(failure, &[]), "quorate namespace list");
    }

    #[test]
    fn status_does_not_suggest_itself() {
        let failure = failed("no-leader", 503, &Subject::Cluster);
        assert_eq!(failure.resolve_hint("status", &[]).hint, None);
    }

    #[test]
    fn server_error_without_outcome_is_unknown() {
        let mut problem = ProblemDetails::default();
        problem.status = 502;
        let failure = failure_of(problem, true, &Subject::Cluster);
        assert_eq!((failure.exit, failure.outcome), (Exit::Unknown, Some(Outcome::Unknown)));
        assert_eq!(failure.title, "HTTP status 502");
    }
}
