//! The table of the HTTP reference that says how to retry each route.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use crate::support::ROOT;

/// Returns each route of the table, and whether one of its rows says to send an idempotency key.
fn routes_of_the_table() -> BTreeMap<String, bool> {
    let page = fs::read_to_string(format!("{ROOT}/docs/reference/http-api.md")).unwrap();
    let (_, section) = page.split_once("### Retrying each route").unwrap();
    let rows = section.lines().skip_while(|line| !line.starts_with('|'));

    let mut routes = BTreeMap::new();
    for row in rows.take_while(|line| line.starts_with('|')) {
        let cells: Vec<_> = row.split('|').collect();
        for route in cells[1].split('`').filter(|text| text.contains(" /v1/")) {
            *routes.entry(route.to_owned()).or_default() |= cells[2].contains("`Idempotency-Key`");
        }
    }
    routes
}

#[test]
fn table_names_every_route_that_writes_and_whether_it_takes_an_idempotency_key() {
    let description = fs::read_to_string(format!("{ROOT}/docs/openapi.json")).unwrap();
    let description: Value = serde_json::from_str(&description).unwrap();

    let mut routes = BTreeMap::new();
    for (path, operations) in description["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            if !matches!(method.as_str(), "get" | "head") {
                let takes_key = operation["parameters"].to_string().contains("Idempotency-Key");
                routes.insert(format!("{} {path}", method.to_uppercase()), takes_key);
            }
        }
    }
    assert_eq!(routes_of_the_table(), routes);
}
