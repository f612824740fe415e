//! Generates the entries of OpenAPI documents from the operations and their types.

use crate::problem::responses::{Statuses, problems};
use axum::http::Method;
use quorate_protocol::api::planes::Register;
use quorate_protocol::operation::{Operation, RequestBody};
use std::borrow::Cow;
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, ParameterBuilder, ParameterIn};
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

/// Adds an operation to a document.
pub(crate) fn describe<O: Operation>(document: &mut utoipa::openapi::OpenApi, errors: &[Statuses]) {
    let about = O::DESCRIPTION;
    let has_body = O::Body::BYTES_MAX > 0;
    let reads = O::METHOD == Method::GET;
    let mut schemas = Vec::new();
    let mut json = |name: Cow<'static, str>, schema: RefOr<Schema>| {
        // These names do not identify a type.
        if name == "Vec" || name == "Value" {
            return ContentBuilder::new().schema(Some(schema)).build();
        }
        schemas.push((name.to_string(), schema));
        ContentBuilder::new().schema(Some(Ref::from_schema_name(name))).build()
    };
    let mut responses = problems(errors);
    let mut success = ResponseBuilder::new().description(about.reply);
    if O::STATUS != 204 {
        success = success.content("application/json", json(O::Reply::name(), O::Reply::schema()));
    }
    if O::HAS_REVISION {
        let text = if reads { "The revision, quoted" } else { "The new revision, quoted" };
        let tag =
            HeaderBuilder::new().schema(Some(String::schema())).description(Some(text)).build();
        success = success.header("etag", tag);
    }
    responses.insert(O::STATUS.to_string(), RefOr::T(success.build()));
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
    for parameter in O::Query::into_params(|| Some(ParameterIn::Query)) {
        operation = operation.parameter(parameter);
    }
    if O::HAS_REVISION && reads {
        let text = "ETags of revisions that the client already has";
        operation = operation.parameter(header("if-none-match", Required::False, text));
        let text = "If-None-Match lists the current revision";
        let unchanged = ResponseBuilder::new().description(text).build();
        responses.insert("304".to_owned(), RefOr::T(unchanged));
    }
    if O::REPLACES {
        let text = "The ETag of the revision to replace";
        operation = operation.parameter(header("if-match", Required::True, text));
    }
    if O::NEEDS_GRANT {
        let required = if O::TAKES_COOKIE { Required::False } else { Required::True };
        operation = operation.parameter(header("authorization", required, about.authorization));
    }
    if has_body {
        let content = json(O::Body::name(), O::Body::schema());
        let body = RequestBodyBuilder::new().content("application/json", content);
        operation = operation.request_body(Some(body.required(Some(Required::True)).build()));
    }
    O::Body::schemas(&mut schemas);
    O::Reply::schemas(&mut schemas);
    let operation = operation.responses(Responses::from_iter(responses)).build();
    let method = match O::METHOD {
        Method::GET => HttpMethod::Get,
        Method::PUT => HttpMethod::Put,
        Method::DELETE => HttpMethod::Delete,
        _ => HttpMethod::Post,
    };
    document.paths.add_path_operation(O::PATH, vec![method], operation);
    let components = document.components.get_or_insert_default();
    // `Nothing` is the placeholder for an absent body.
    schemas.retain(|(name, _)| name != "Nothing");
    components.schemas.extend(schemas);
}
