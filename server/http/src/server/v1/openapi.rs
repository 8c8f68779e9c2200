//! Serves the OpenAPI document, with what all operations share.

use axum::Extension;
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::routing::{MethodRouter, get};
use bytes::Bytes;
use serde_json::{Value, json};
use utoipa::openapi::OpenApi;

use super::path;
use crate::server::location::Location;
use crate::server::state::AppState;

/// The errors of every operation.
const ERRORS: [(u16, &str); 5] = [
    (400, "The request does not have the documented form."),
    (401, "The request has no valid token or client certificate."),
    (403, "The principal lacks a right, `Host` is unknown, or another web page sent the request."),
    (422, "The request breaks a rule or a limit."),
    (503, "The node cannot serve the request now. With this body, it had no effect."),
];

/// The further errors of operations that may have a body.
const BODY_ERRORS: [(u16, &str); 3] = [
    (408, "The body did not arrive in time."),
    (413, "The body or the frame is too large."),
    (415, "The body is compressed, or has another encoding."),
];

/// The further errors of operations that write.
const WRITE_ERRORS: [(u16, &str); 4] = [
    (429, "The principal or the namespace has exceeded its rate. `Retry-After` says how long."),
    (500, "The write was applied, but its result is lost."),
    (504, "The outcome is unknown: the write may have been applied, or may still be."),
    (507, "The disk or the state is full, or a limit on the size of the data is reached."),
];

/// The schema of an operation that streams server-sent events, as a JSON pointer.
const EVENT_SCHEMA: &str = "/responses/200/content/text~1event-stream/schema";

/// Returns the route that serves the document.
pub(super) fn route(document: &OpenApi) -> MethodRouter<AppState> {
    let mut document = complete(document);
    let at_root = Bytes::from(document.to_string());
    // Without this, tools would send their requests to the root of the application's server.
    document["servers"] = json!([{ "url": "." }]);
    let mounted = Bytes::from(document.to_string());
    get(async move |location: Option<Extension<Location>>| {
        ([(CONTENT_TYPE, "application/json")], if location.is_some() { mounted } else { at_root })
    })
}

/// Returns the document with its title, its authentication and the common errors.
fn complete(document: &OpenApi) -> Value {
    let mut document = json!(document);
    document["info"] = json!({
        "title": "quorate",
        "version": env!("CARGO_PKG_VERSION"),
        "description": "Keys, locks, events and types of a quorate cluster. Every node answers.",
    });
    document["components"]["securitySchemes"] = json!({
        "token": { "type": "http", "scheme": "bearer" },
        "certificate": { "type": "mutualTLS" },
    });
    document["security"] = json!([{ "token": [] }, { "certificate": [] }]);
    let paths = document["paths"].as_object_mut().into_iter().flatten();
    let operations = paths.flat_map(|(path, item)| {
        item.as_object_mut().into_iter().flatten().map(move |operation| (path, operation))
    });
    for (path, (method, operation)) in operations {
        let method: Method = method.to_uppercase().parse().expect("utoipa names methods");
        let is_write = !path::is_read(&method, path);
        if let Some(schema) = operation.pointer_mut(EVENT_SCHEMA) {
            *schema = event_with_data(&schema.take());
        }
        if is_write && let Some(parameters) = operation["parameters"].as_array_mut() {
            parameters.push(json!({
                "name": "Idempotency-Key",
                "in": "header",
                "description": "A repeat of the request with this key changes nothing, and gets \
                    the first result with the header `Idempotent-Replayed: true`.",
                "schema": { "type": "string", "minLength": 1, "maxLength": 255 },
            }));
        }
        let body_errors = if method.is_safe() { &[][..] } else { &BODY_ERRORS };
        let write_errors = if is_write { &WRITE_ERRORS[..] } else { &[] };
        for (status, description) in ERRORS.iter().chain(body_errors).chain(write_errors) {
            let schema = json!({ "$ref": "#/components/schemas/Error" });
            operation["responses"][status.to_string()] = json!({
                "description": description,
                "content": { "application/json": { "schema": schema } },
            });
            if [429, 503].contains(status) {
                operation["responses"][status.to_string()]["headers"]["Retry-After"] = json!({
                    "description": "The seconds to wait before repeating the request.",
                    "schema": { "type": "integer" },
                });
            }
        }
    }
    // An empty body is a value, but utoipa can only say so by allowing null.
    document["paths"]["/v1/ns/{org}/{ns}/kv/{key}"]["put"]["requestBody"]["required"] =
        false.into();
    document
}

/// Routes declare the schema of the JSON in `data`, but tools expect that of a whole event.
fn event_with_data(data: &Value) -> Value {
    json!({
        "type": "object",
        "description": "An event named `error` has an Error as its data, and is the last one. A \
            request with `Accept: text/event-stream` gets it in place of status 503.",
        "properties": {
            "id": { "type": "string" },
            "event": { "type": "string" },
            "data": {
                "type": "string",
                "contentMediaType": "application/json",
                "contentSchema": { "anyOf": [data, { "$ref": "#/components/schemas/Error" }] },
            },
        },
    })
}
