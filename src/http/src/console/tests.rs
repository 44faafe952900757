//! Tests that the console's files are complete, consistent, and served with security headers.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path as FilePath;

use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use quorate_cluster::Starting;
use tower::ServiceExt;

use super::*;
use crate::router::startup_router;

/// Headers that prevent framing, MIME sniffing, referrer leaks and stale caching.
const EXPECTED_HEADERS: [(&str, &str); 5] = [
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-cache, no-transform"),
];

async fn fetch(path: &str, known: Option<&str>) -> Response {
    let mut request = Request::get(path);
    if let Some(tag) = known {
        request = request.header(header::IF_NONE_MATCH, tag);
    }
    startup_router(Starting::new()).oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
}

fn text(name: &str) -> &'static str {
    let (_, bytes) = FILES.iter().find(|(known, _)| *known == name).unwrap();
    std::str::from_utf8(bytes).unwrap()
}

fn scripts() -> impl Iterator<Item = (&'static str, &'static str)> {
    FILES.iter().map(|(name, _)| *name).filter(|name| name.ends_with(".js")).map(|name| (name, text(name)))
}

#[tokio::test]
async fn each_file_has_content_type_etag_and_security_headers() {
    for (name, _) in FILES {
        let path = if *name == INDEX { "/console".to_owned() } else { format!("/console/{name}") };
        let response = fetch(&path, None).await;
        assert_eq!(response.status(), StatusCode::OK, "{name}");
        let headers = response.headers();
        assert_eq!(headers[header::CONTENT_TYPE], media_type(name));
        for (header, value) in EXPECTED_HEADERS {
            assert_eq!(headers[header], value, "{name}");
        }
        let tag = headers[header::ETAG].to_str().unwrap().to_owned();
        for known in [tag.clone(), format!("W/{tag}"), format!("\"x\", {tag}"), "*".to_owned()] {
            assert_eq!(fetch(&path, Some(&known)).await.status(), StatusCode::NOT_MODIFIED);
        }
        assert_eq!(fetch(&path, Some("\"x\"")).await.status(), StatusCode::OK);
    }
    let tags: BTreeSet<_> = FILES.iter().map(|(_, bytes)| fingerprint(bytes)).collect();
    assert_eq!(tags.len(), FILES.len());
}

#[tokio::test]
async fn unknown_files_are_not_found() {
    for path in ["/console/none.js", "/console/..%2fconsole.rs", "/console/APP.JS"] {
        assert_eq!(fetch(path, None).await.status(), StatusCode::NOT_FOUND, "{path}");
    }
}

#[tokio::test]
async fn other_paths_of_the_page_redirect_with_relative_links() {
    for (path, location) in
        [("/", "console"), ("/console/", "../console"), ("/console/index.html", "../console")]
    {
        let response = fetch(path, None).await;
        assert_eq!(response.status(), StatusCode::TEMPORARY_REDIRECT);
        assert_eq!(response.headers()[header::LOCATION], location);
    }
    assert!(!text(INDEX).contains("=\"/"), "the page has an absolute link");
}

#[tokio::test]
async fn content_security_policy_denies_by_default() {
    let response = fetch("/console", None).await;
    let policy = response.headers()[header::CONTENT_SECURITY_POLICY].to_str().unwrap();
    let directives: BTreeSet<_> = policy.split("; ").collect();
    for own in ["script-src", "style-src", "img-src", "connect-src"] {
        assert!(directives.contains(format!("{own} 'self'").as_str()), "{own}");
    }
    for none in ["default-src", "base-uri", "form-action", "frame-ancestors", "trusted-types"] {
        assert!(directives.contains(format!("{none} 'none'").as_str()), "{none}");
    }
    assert!(directives.contains("require-trusted-types-for 'script'") && directives.len() == 10);
    for forbidden in ["unsafe", "http:", "https:", "data:", "blob:", "*", "nonce", "sha256"] {
        assert!(!policy.contains(forbidden), "{forbidden}");
    }
}

#[test]
fn every_console_file_is_embedded() {
    let dir = FilePath::new(env!("CARGO_MANIFEST_DIR")).join("console");
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let on_disk: BTreeSet<_> = names.collect();
    let embedded: BTreeSet<_> = FILES.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(on_disk, embedded);
}

#[test]
fn scripts_import_existing_files_and_avoid_html_injection() {
    for (name, text) in scripts() {
        for import in text.lines().filter_map(|line| line.split(" from './").nth(1)) {
            let imported = import.trim_end_matches("';");
            assert!(FILES.iter().any(|(known, _)| *known == imported), "{name} imports {imported}");
        }
        for forbidden in [
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "eval(",
            "new Function",
            "http://",
        ] {
            // The SVG namespace URI is never fetched.
            assert!(
                !text.replace("http://www.w3.org/2000/svg", "").contains(forbidden),
                "{name} has {forbidden}"
            );
        }
    }
    for forbidden in ["style=", "onclick=", "javascript:", "//cdn"] {
        assert!(!text(INDEX).contains(forbidden), "{forbidden}");
    }
}

/// The page must name every script. Otherwise the browser discovers them one import at a time, which is
/// slow on a high-latency link.
#[test]
fn page_references_every_script() {
    for (name, _) in scripts() {
        assert!(text(INDEX).contains(&format!("\"console/{name}\"")), "{name}");
    }
}
