//! Reads the inputs that each route accepts from the embedded OpenAPI document.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::middleware::inputs::{Inputs, RouteInputs};

#[derive(Deserialize)]
struct Description<'a> {
    #[serde(borrow)]
    paths: BTreeMap<&'a str, BTreeMap<&'a str, Operation<'a>>>,
    components: Components<'a>,
}

#[derive(Deserialize)]
struct Operation<'a> {
    #[serde(borrow)]
    parameters: Vec<Reference<'a>>,
    #[serde(rename = "requestBody")]
    body: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Reference<'a> {
    #[serde(rename = "$ref")]
    target: &'a str,
}

#[derive(Deserialize)]
struct Components<'a> {
    #[serde(borrow)]
    parameters: BTreeMap<&'a str, Parameter<'a>>,
}

#[derive(Deserialize)]
struct Parameter<'a> {
    name: &'a str,
    #[serde(rename = "in")]
    location: &'a str,
}

static ROUTES: LazyLock<BTreeMap<&str, RouteInputs>> = LazyLock::new(|| {
    let Description { paths, components } =
        serde_json::from_str(super::TEXT).expect("the generated OpenAPI document is valid");
    let mut routes = BTreeMap::<_, RouteInputs>::new();
    for (path, operations) in paths {
        for (method, operation) in operations {
            routes.entry(path).or_default().insert(method.to_uppercase(), inputs_of(&operation, &components));
        }
    }
    routes
});

fn inputs_of(operation: &Operation<'_>, components: &Components<'static>) -> Inputs {
    let mut inputs = Inputs { has_body: operation.body.is_some(), ..Inputs::default() };
    for reference in &operation.parameters {
        let parameter =
            &components.parameters[reference.target.trim_start_matches("#/components/parameters/")];
        match parameter.location {
            "query" => inputs.query.push(parameter.name),
            "header" => inputs.headers.push(parameter.name),
            // OpenAPI cannot express that a header may replace a path parameter.
            _ if parameter.name == "key" => inputs.headers.push("X-Quorate-Key"),
            _ => {}
        }
    }
    inputs
}

/// Returns the inputs of a route, or `None` if it is not documented. The empty-key route counts as the
/// `{key}` route, and a wildcard counts as one parameter.
pub(crate) fn route_inputs(route: &str) -> Option<&'static RouteInputs> {
    let path = route.replace("{*", "{");
    let path = if path.ends_with('/') { path + "{key}" } else { path };
    ROUTES.get(path.as_str())
}
