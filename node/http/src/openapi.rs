//! Generates the entries of OpenAPI documents from the operations and their types.

use crate::problem::responses::{Statuses, problems};
use axum::http::Method;
use quorate_protocol::api::planes::Register;
use quorate_protocol::operation::{Description, Operation, RequestBody};
use std::borrow::Cow;
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{
    HttpMethod, OperationBuilder, Parameter, ParameterBuilder, ParameterIn,
};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::response::{ResponseBuilder, Responses};
use utoipa::openapi::schema::{Schema, SchemaType, Type};
use utoipa::openapi::{ContentBuilder, ObjectBuilder, Ref, RefOr, Required};
use utoipa::{IntoParams, PartialSchema, ToSchema};

/// The document of a plane whose operations all have the same errors.
pub(crate) struct Document {
    pub openapi: utoipa::openapi::OpenApi,
    pub errors: Statuses,
    /// Further errors of operations that have a body.
    pub body_errors: Statuses,
}

impl<O: Operation> Register<O> for Document {
    fn register(mut self) -> Self {
        let more = if O::Body::BYTES_MAX > 0 { self.body_errors } else { &[] };
        describe::<O>(&mut self.openapi, &[self.errors, more]);
        self
    }
}

type NamedSchema = (Cow<'static, str>, RefOr<Schema>);

/// The constants and types of an [`Operation`] as values, so that [`add`] is compiled only once.
struct Entry {
    about: Description,
    method: Method,
    path: &'static str,
    status: u16,
    has_revision: bool,
    replaces: bool,
    needs_grant: bool,
    takes_cookie: bool,
    query: Vec<Parameter>,
    body: Option<NamedSchema>,
    reply: Option<NamedSchema>,
    /// The schemas that the body and the reply refer to.
    referenced: Vec<(String, RefOr<Schema>)>,
}

/// Adds an operation to a document.
pub(crate) fn describe<O: Operation>(document: &mut utoipa::openapi::OpenApi, errors: &[Statuses]) {
    let mut referenced = Vec::new();
    O::Body::schemas(&mut referenced);
    O::Reply::schemas(&mut referenced);
    let entry = Entry {
        about: O::DESCRIPTION,
        method: O::METHOD,
        path: O::PATH,
        status: O::STATUS,
        has_revision: O::HAS_REVISION,
        replaces: O::REPLACES,
        needs_grant: O::NEEDS_GRANT,
        takes_cookie: O::TAKES_COOKIE,
        query: O::Query::into_params(|| Some(ParameterIn::Query)),
        body: (O::Body::BYTES_MAX > 0).then_some((O::Body::name(), O::Body::schema())),
        reply: (O::STATUS != 204).then_some((O::Reply::name(), O::Reply::schema())),
        referenced,
    };
    add(document, entry, errors);
}

fn add(document: &mut utoipa::openapi::OpenApi, entry: Entry, errors: &[Statuses]) {
    let about = entry.about;
    let reads = entry.method == Method::GET;
    let mut schemas = Vec::new();
    let mut json = |(name, schema): NamedSchema| {
        // These names do not identify a type.
        if name == "Vec" || name == "Value" {
            return ContentBuilder::new().schema(Some(schema)).build();
        }
        schemas.push((name.to_string(), schema));
        ContentBuilder::new().schema(Some(Ref::from_schema_name(name))).build()
    };
    let mut responses = problems(errors);
    let mut success = ResponseBuilder::new().description(about.reply);
    if let Some(reply) = entry.reply {
        success = success.content("application/json", json(reply));
    }
    if entry.has_revision {
        let text = if reads { "The revision, quoted" } else { "The new revision, quoted" };
        let tag =
            HeaderBuilder::new().schema(Some(String::schema())).description(Some(text)).build();
        success = success.header("etag", tag);
    }
    responses.insert(entry.status.to_string(), RefOr::T(success.build()));
    let header = |name: &str, required: Required, text: &str| {
        let schema = match required {
            Required::True => String::schema(),
            Required::False => {
                let types = SchemaType::from_iter([Type::String, Type::Null]);
                ObjectBuilder::new().schema_type(types).into()
            }
        };
        ParameterBuilder::new()
            .name(name)
            .parameter_in(ParameterIn::Header)
            .required(required)
            .description(Some(text))
            .schema(Some(schema))
    };
    let mut operation = OperationBuilder::new()
        .operation_id(Some(about.id))
        .tag(about.tag)
        .summary(Some(about.text.iter().map(|line| line.trim()).collect::<Vec<_>>().join("\n")));
    for parameter in about.parameters {
        let text = ObjectBuilder::new().schema_type(Type::String).pattern(parameter.pattern);
        let schema = if parameter.is_number { u64::schema() } else { text.into() };
        operation = operation.parameter(
            ParameterBuilder::new()
                .name(parameter.name)
                .parameter_in(ParameterIn::Path)
                .required(Required::True)
                .description(Some(parameter.text.trim()))
                .schema(Some(schema)),
        );
    }
    for parameter in entry.query {
        operation = operation.parameter(parameter);
    }
    if entry.has_revision && reads {
        let text = "ETags of revisions that the client already has";
        operation = operation.parameter(header("if-none-match", Required::False, text));
        let text = "If-None-Match lists the current revision";
        let unchanged = ResponseBuilder::new().description(text).build();
        responses.insert("304".to_owned(), RefOr::T(unchanged));
    }
    if entry.replaces {
        let text = "The ETag of the revision to replace";
        operation = operation.parameter(header("if-match", Required::True, text));
    }
    if entry.needs_grant {
        let required = if entry.takes_cookie { Required::False } else { Required::True };
        operation = operation.parameter(header("authorization", required, about.authorization));
    }
    if let Some(body) = entry.body {
        let content = json(body);
        let body = RequestBodyBuilder::new().content("application/json", content);
        operation = operation.request_body(Some(body.required(Some(Required::True)).build()));
    }
    schemas.extend(entry.referenced);
    let operation = operation.responses(Responses::from_iter(responses)).build();
    let method = match entry.method {
        Method::GET => HttpMethod::Get,
        Method::PUT => HttpMethod::Put,
        Method::DELETE => HttpMethod::Delete,
        _ => HttpMethod::Post,
    };
    document.paths.add_path_operation(entry.path, vec![method], operation);
    let components = document.components.get_or_insert_default();
    // `Nothing` is the placeholder for an absent body.
    schemas.retain(|(name, _)| name != "Nothing");
    components.schemas.extend(schemas);
}
