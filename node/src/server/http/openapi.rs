//! Generates the OpenAPI description from the table of routes and the types of their parameters and replies.

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::api::{ErrorReply, PREFIX};
use super::parameters::{Parameter, ParameterKind, TEXT_CHARACTERS_MAX};
use super::route::ApiRoute;
use super::routes::ROUTES;

const ERRORS: [(&str, &str); 7] = [
    ("400", "The request does not match this description"),
    ("401", "The token is missing or unknown"),
    ("403", "The caller's scope or users forbid this"),
    ("404", "There is no such user, mailbox, password or node"),
    (
        "409",
        "The command refused these values, or the current state, such as a legal hold, does not allow it",
    ),
    ("500", "A disk error or an internal error"),
    ("503", "A temporary failure; a change may have taken effect"),
];

pub(super) fn description() -> Value {
    let mut paths = json!({});
    for route in ROUTES.iter() {
        let endpoint = &route.endpoint;
        paths[format!("{PREFIX}{}", endpoint.path)][endpoint.method.to_lowercase()] = describe(route);
    }

    let errors: Map<_, _> = ERRORS
        .iter()
        .map(|(status, text)| (format!("Error{status}"), content(text, reply_schema::<ErrorReply>())))
        .collect();
    json!({
        "openapi": "3.0.3",
        "info": { "title": "Roost management API", "version": "1" },
        "security": [{ "token": [] }],
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "responses": errors,
        },
        "paths": paths,
    })
}

fn describe(route: &ApiRoute) -> Value {
    let endpoint = &route.endpoint;
    let (in_url, in_body): (Vec<_>, Vec<_>) =
        route.parameters.iter().partition(|one| endpoint.method == "GET" || endpoint.is_in_path(&one.name));
    let parameter = |one: &Parameter| {
        let place = if endpoint.is_in_path(&one.name) { "path" } else { "query" };
        json!({ "name": one.name, "in": place, "required": one.is_required, "schema": schema(one) })
    };

    let mut value = json!({
        "operationId": endpoint.method.to_lowercase() + &endpoint.path.replace(['{', '}'], "").replace('/', "_"),
        "summary": endpoint.summary,
        "parameters": in_url.into_iter().map(parameter).collect::<Value>(),
        "responses": { "200": content("Success", (route.reply_schema)()) },
    });
    for (status, _) in ERRORS {
        value["responses"][status]["$ref"] = format!("#/components/responses/Error{status}").into();
    }

    if !in_body.is_empty() {
        let mut body = json!({ "type": "object", "additionalProperties": false });
        for one in &in_body {
            body["properties"][&one.name] = schema(one);
        }
        let required: Vec<_> = in_body.iter().filter(|one| one.is_required).map(|one| &one.name).collect();
        if !required.is_empty() {
            body["required"] = json!(required);
        }
        value["requestBody"] = content("The parameters", body);
        value["requestBody"]["required"] = (!required.is_empty()).into();
    }
    value
}

fn content(description: &str, schema: Value) -> Value {
    json!({ "description": description, "content": { "application/json": { "schema": schema } } })
}

fn schema(parameter: &Parameter) -> Value {
    let description = &parameter.description;
    match parameter.kind {
        ParameterKind::Boolean => json!({ "type": "boolean", "description": description }),
        ParameterKind::Number { maximum } => {
            json!({ "type": "integer", "minimum": 1, "maximum": maximum, "description": description })
        }
        ParameterKind::Text => {
            json!({ "type": "string", "minLength": 1, "maxLength": TEXT_CHARACTERS_MAX, "description": description })
        }
    }
}

pub(super) fn request_schema<T: JsonSchema>() -> Value {
    derive_schema::<T>(SchemaSettings::openapi3().for_deserialize())
}

pub(super) fn reply_schema<T: JsonSchema>() -> Value {
    derive_schema::<T>(SchemaSettings::openapi3().for_serialize())
}

/// The names of Rust types are not part of the API, so the schema has no title and no references.
fn derive_schema<T: JsonSchema>(mut settings: SchemaSettings) -> Value {
    settings.inline_subschemas = true;
    settings.meta_schema = None;

    let mut schema = settings.into_generator().into_root_schema_for::<T>();
    schema.remove("title");
    schema.into()
}
