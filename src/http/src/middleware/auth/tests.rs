//! Tests that the endpoint table matches the router, and of bearer token parsing.

use axum::http::HeaderValue;

use super::*;

fn body_of_routes(source: &str) -> String {
    let after_start = source.split_once("fn routes").unwrap().1;
    after_start.split_once("\n}\n").unwrap().0.to_owned()
}

/// Extracts each route's path and methods from the router's source code.
fn routes() -> Vec<(String, Vec<&'static str>)> {
    const HANDLERS: [(&str, &[&str]); 5] = [
        ("get(", &["GET", "HEAD"]),
        ("put(", &["PUT"]),
        ("post(", &["POST"]),
        ("patch(", &["PATCH"]),
        ("delete(", &["DELETE"]),
    ];
    let mut body =
        body_of_routes(include_str!("../../lib.rs")) + &body_of_routes(include_str!("../../console.rs"));
    // Inline the handlers that several routes share.
    while let Some((before, (name, handlers, after))) = body.split_once("let ").map(|(before, rest)| {
        let (name, rest) = rest.split_once(" = || ").unwrap();
        let (handlers, after) = rest.split_once(";\n").unwrap();
        (before, (format!("{name}()"), handlers, after))
    }) {
        body = before.to_owned() + &after.replace(&name, handlers);
    }
    let route = |text: &str| {
        let (path, handlers) = text.split_once('"').unwrap().1.split_once("\",").unwrap();
        let methods = HANDLERS.iter().filter(|(name, _)| handlers.contains(name)).flat_map(|(_, m)| *m);
        (path.to_owned(), methods.copied().collect())
    };
    body.split(".route(").skip(1).map(route).collect()
}

#[test]
fn endpoint_table_matches_the_router() {
    let listed = ENDPOINTS.iter().flat_map(|(path, methods, _)| methods.iter().map(move |m| (*path, *m)));
    let mut listed: Vec<(String, &str)> = listed.map(|(path, m)| (path.to_owned(), m)).collect();
    let served = routes();
    let served = served.iter().flat_map(|(path, methods)| methods.iter().map(|m| (path.clone(), *m)));
    let mut served: Vec<(String, &str)> = served.collect();
    listed.sort();
    served.sort();
    assert_eq!(listed, served, "left: ENDPOINTS, right: the router");
}

#[test]
fn paths_map_to_their_permissions() {
    let cases = [
        ("GET", "/livez", RouteAccess::Open),
        ("HEAD", "/readyz", RouteAccess::Health),
        ("GET", "/v1/kv/default", RouteAccess::Keys),
        ("PUT", "/v1/kv/default/a//b", RouteAccess::Keys),
        ("PUT", "/v1/raw/default/", RouteAccess::Keys),
        ("GET", "/v1/cluster/groups/1", RouteAccess::Admin),
        ("DELETE", "/v1/cluster/groups/1/voters/2", RouteAccess::Admin),
    ];
    for (method, path, needed) in cases {
        assert_eq!(required_access(path, &method.parse().unwrap()), needed, "{method} {path}");
    }
}

#[test]
fn unlisted_endpoints_require_admin() {
    let odd =
        ["/v1/new", "/livez/", "//livez", "/LIVEZ", "/v1/kv", "/v1/kv/", "/v1/kv//", "/v1/batch/x", "", "*"];
    for path in odd {
        assert_eq!(required_access(path, &Method::GET), RouteAccess::Admin, "{path}");
    }
    assert_eq!(required_access("/v1/batch", &Method::PUT), RouteAccess::Admin);
    assert_eq!(required_access("/livez", &Method::POST), RouteAccess::Admin);
}

#[test]
fn bearer_and_basic_credentials_are_accepted() {
    let token_of = |text: &'static str| {
        let headers = HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_static(text))]);
        super::credentials(&headers).map(|given| [given.user.unwrap_or_default(), given.password].concat())
    };
    assert_eq!(token_of("Bearer a_b-c"), Some(b"a_b-c".to_vec()));
    assert_eq!(token_of("bEARER  a "), Some(b"a".to_vec()));
    assert_eq!(token_of("Basic YTpiOmM="), Some(b"ab:c".to_vec()), "the first colon ends the user");
    for none in ["", "Bearer", "Bearera", "Basic YQ==", "Digest YTpi", "a"] {
        assert_eq!(token_of(none), None, "{none}");
    }
}
