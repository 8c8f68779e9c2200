//! Compares answers with the OpenAPI document.

use axum::http::Method;
use serde_json::Value;

/// Panics unless the document has the status of an answer, and describes all of its JSON body.
pub(crate) fn check_answer(
    document: &Value,
    method: &Method,
    path: &str,
    status: u16,
    body: &[u8],
) {
    let paths = document["paths"].as_object().unwrap();
    let item = paths.iter().find(|(template, _)| matches(template, path)).map(|(_, item)| item);
    let Some(operation) = item.and_then(|item| item.get(method.as_str().to_lowercase())) else {
        assert!([404, 405].contains(&status), "{method} {path} is not documented");
        return;
    };
    let response = &operation["responses"][status.to_string()];
    assert!(response.is_object(), "{method} {path} does not document status {status}");
    match (response.pointer("/content/application~1json/schema"), serde_json::from_slice(body)) {
        (Some(schema), Ok(value @ Value::Object(_))) => {
            if let Err(problem) = validate(document, schema, &value) {
                panic!("{method} {path}: {problem} in {value}");
            }
        }
        _ => assert!(body.is_empty() || response["content"].is_object(), "{method} {path}"),
    }
}

fn matches(template: &str, path: &str) -> bool {
    let wanted: Vec<_> = template.split('/').collect();
    // A key may have slashes.
    let parts = if template.ends_with("{key}") { wanted.len() } else { usize::MAX };
    let given: Vec<_> = path.splitn(parts, '/').collect();
    wanted.len() == given.len()
        && wanted
            .iter()
            .zip(given)
            .all(|(wanted, given)| wanted.starts_with('{') || *wanted == given)
}

/// Resolves references and `allOf` to the schemas that a value must match.
fn parts<'a>(document: &'a Value, schema: &'a Value) -> Vec<&'a Value> {
    if let Some(target) = schema["$ref"].as_str() {
        return parts(document, document.pointer(&target[1..]).expect(target));
    }
    match schema["allOf"].as_array() {
        Some(all) => all.iter().flat_map(|part| parts(document, part)).collect(),
        None => vec![schema],
    }
}

pub(crate) fn validate(document: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    if let Some(choices) = schema["oneOf"].as_array() {
        let results = choices.iter().map(|choice| validate(document, choice, value));
        return results.reduce(Result::or).unwrap();
    }
    let parts = parts(document, schema);
    // The data of a replicated type has no schema.
    if schema.is_object() && parts.iter().all(|part| part.get("type").is_none()) {
        return Ok(());
    }
    parts.iter().try_for_each(|part| validate_shallow(part, value))?;
    for item in value.as_array().into_iter().flatten() {
        validate(document, &parts[0]["items"], item)?;
    }
    let is_open = parts.iter().all(|part| part.get("properties").is_none());
    for (name, field) in value.as_object().into_iter().flatten().filter(|_| !is_open) {
        let schema = parts.iter().find_map(|part| part["properties"].get(name));
        validate(document, schema.ok_or_else(|| format!("undocumented field {name}"))?, field)?;
    }
    Ok(())
}

fn validate_shallow(schema: &Value, value: &Value) -> Result<(), String> {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let is_listed = |list: &Value, item: Value| list.as_array().map(|list| list.contains(&item));
    let has_kind =
        is_listed(&schema["type"], kind.into()).unwrap_or_else(|| schema["type"] == kind);
    let mut required = schema["required"].as_array().into_iter().flatten();
    let is_complete = required.all(|name| value.get(name.as_str().unwrap()).is_some());
    if has_kind && is_complete && is_listed(&schema["enum"], value.clone()) != Some(false) {
        Ok(())
    } else {
        Err(format!("{value} does not match {schema}"))
    }
}
