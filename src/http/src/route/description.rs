//! What the OpenAPI document says about a route. This is plain data: only the generator, which is a test,
//! turns it into JSON, so release builds compile no schemas.
#![cfg_attr(not(test), expect(dead_code, reason = "only the generator reads a description"))]

use quorate_api::error::ErrorKind;
#[cfg(test)]
pub(crate) use utoipa::ToSchema;

use super::HttpRoute;
use super::headers::HeaderSpec;

pub(crate) const JSON: &str = "application/json";
/// The content of a body that is not JSON.
pub(crate) const OCTETS: (&str, Schema) = ("application/octet-stream", Schema::Bytes);

/// Stands in for the trait of `utoipa`, which is only a dependency of tests.
#[cfg(not(test))]
pub(crate) trait ToSchema {}
#[cfg(not(test))]
impl<T> ToSchema for T {}

/// The schema of a body.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Schema {
    /// The name of a hand-written schema in `openapi/schemas`.
    Named(&'static str),
    /// A function that returns the name and schema of a type, and then those of the types that it uses.
    #[cfg(test)]
    Derived(fn() -> Vec<(String, utoipa::openapi::RefOr<utoipa::openapi::Schema>)>),
    Text,
    Bytes,
}

impl Schema {
    #[cfg(test)]
    pub(crate) fn of<T: ToSchema>() -> Self {
        Self::Derived(|| {
            let mut all = vec![(T::name().into_owned(), T::schema())];
            T::schemas(&mut all);
            all
        })
    }

    #[cfg(not(test))]
    pub(crate) fn of<T: ToSchema>() -> Self {
        Self::Named(std::any::type_name::<T>())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Description {
    /// The section of the document in which the route appears.
    pub(crate) tag: &'static str,
    /// The operation's id and summary. The console's routes have none, and are left out of the document.
    pub(crate) name: Option<(&'static str, &'static str)>,
    /// The id and summary of the `HEAD` operation, if it is worth a method in generated clients.
    pub(crate) head: Option<(&'static str, &'static str)>,
    pub(crate) details: Option<&'static str>,
    /// The media type and schema of the request body.
    pub(crate) body: Option<(&'static str, Schema)>,
    pub(crate) requires_body: bool,
    /// A request body, as JSON text.
    pub(crate) example: Option<&'static str>,
    pub(crate) responses: Vec<ResponseSpec>,
    /// The ids of the operations that may follow a success, and the sources of their parameters as JSON text.
    pub(crate) links: Vec<(&'static str, &'static str)>,
    pub(crate) errors: Vec<ErrorKind>,
}

#[derive(Debug)]
pub(crate) struct ResponseSpec {
    pub(crate) status: u16,
    pub(crate) text: &'static str,
    pub(crate) headers: &'static [&'static HeaderSpec],
    /// The schema of each possible media type.
    pub(crate) content: Vec<(&'static str, Schema)>,
}

impl HttpRoute {
    /// Sets the unique id, which generated clients use as the name of a method, and a short summary.
    pub(crate) fn named(mut self, id: &'static str, summary: &'static str) -> Self {
        self.description.name = Some((id, summary));
        self
    }

    pub(crate) fn head(mut self, id: &'static str, summary: &'static str) -> Self {
        self.description.head = Some((id, summary));
        self
    }

    pub(crate) fn details(mut self, details: &'static str) -> Self {
        self.description.details = Some(details);
        self
    }

    /// Describes a required JSON body that the handler parses itself, by the name of its schema.
    pub(crate) fn json_body(mut self, schema: &'static str, example: &'static str) -> Self {
        self.description.body = Some((JSON, Schema::Named(schema)));
        self.description.requires_body = true;
        self.example(example)
    }

    pub(crate) fn example(mut self, json: &'static str) -> Self {
        self.description.example = Some(json);
        self
    }

    /// Adds the usual response: status 200 with a `T` as JSON.
    pub(crate) fn returns<T: ToSchema>(self, text: &'static str) -> Self {
        self.response(200, text, &[], &[(JSON, Schema::of::<T>())])
    }

    /// Adds a response with a JSON body, by the name of its schema.
    pub(crate) fn json_response(
        self,
        status: u16,
        text: &'static str,
        headers: &'static [&'static HeaderSpec],
        schema: &'static str,
    ) -> Self {
        self.response(status, text, headers, &[(JSON, Schema::Named(schema))])
    }

    pub(crate) fn response(
        mut self,
        status: u16,
        text: &'static str,
        headers: &'static [&'static HeaderSpec],
        content: &[(&'static str, Schema)],
    ) -> Self {
        self.description.responses.push(ResponseSpec { status, text, headers, content: content.to_vec() });
        self
    }

    pub(crate) fn link(mut self, to: &'static str, parameters: &'static str) -> Self {
        self.description.links.push((to, parameters));
        self
    }

    pub(crate) fn errors(mut self, kinds: &[ErrorKind]) -> Self {
        self.description.errors.extend(kinds);
        self
    }
}
