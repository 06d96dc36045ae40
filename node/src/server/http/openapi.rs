//! Generates the OpenAPI description from the table of operations.

use serde_json::{Map, Value, json};

use super::api::PREFIX;
use super::operations::{OPERATIONS, Operation, Parameter, ReplyShape, TEXT_CHARACTERS_MAX};

const ERRORS: [(&str, &str); 7] = [
    ("400", "The request does not match this description"),
    ("401", "The token is missing or unknown"),
    ("403", "The token's scope forbids this"),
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
    for operation in OPERATIONS {
        paths[format!("{PREFIX}{}", operation.path)][operation.method.to_lowercase()] = describe(operation);
    }
    let errors: Map<_, _> = ERRORS
        .iter()
        .map(|(status, text)| (format!("Error{status}"), content(text, object("error"))))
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

fn describe(operation: &Operation) -> Value {
    let mut reply = object(operation.fields);
    if matches!(operation.shape, ReplyShape::Paged(_)) {
        let item = std::mem::replace(&mut reply, object("items:[object] next? warning?"));
        reply["properties"]["items"]["items"] = item;
    }
    let (in_url, in_body): (Vec<_>, Vec<_>) = operation
        .parameters()
        .into_iter()
        .partition(|one| operation.method == "GET" || operation.is_in_path(one.name));
    let parameter = |one: Parameter| {
        let place = if operation.is_in_path(one.name) { "path" } else { "query" };
        json!({ "name": one.name, "in": place, "required": one.is_required, "schema": schema(one) })
    };
    let mut value = json!({
        "operationId": operation.method.to_lowercase() + &operation.path.replace(['{', '}'], "").replace('/', "_"),
        "summary": operation.summary,
        "parameters": in_url.into_iter().map(parameter).collect::<Value>(),
        "responses": { "200": content("Success", reply) },
    });
    for (status, _) in ERRORS {
        value["responses"][status]["$ref"] = format!("#/components/responses/Error{status}").into();
    }
    if !in_body.is_empty() {
        let mut body = json!({ "type": "object", "additionalProperties": false });
        in_body.iter().for_each(|one| body["properties"][one.name] = schema(*one));
        let required: Vec<_> = in_body.iter().filter(|one| one.is_required).map(|one| one.name).collect();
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

fn schema(parameter: Parameter) -> Value {
    let description = parameter.description();
    match parameter.maximum() {
        Some(maximum) => {
            json!({ "type": "integer", "minimum": 1, "maximum": maximum, "description": description })
        }
        None => {
            json!({ "type": "string", "minLength": 1, "maxLength": TEXT_CHARACTERS_MAX, "description": description })
        }
    }
}

/// The schema for [`Operation::fields`].
fn object(fields: &str) -> Value {
    let mut object = json!({ "type": "object" });
    let mut names = Vec::new();
    for field in fields.split_whitespace() {
        let bare = field.trim_end_matches('?');
        let (name, kind) = bare.split_once(':').unwrap_or((bare, "string"));
        object["properties"][name] = match kind.strip_prefix('[') {
            Some(item) => json!({ "type": "array", "items": { "type": item.trim_end_matches(']') } }),
            None => json!({ "type": kind, "nullable": bare != field }),
        };
        names.push(name);
        object["required"] = json!(names);
    }
    object
}
