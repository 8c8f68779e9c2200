//! The OpenAPI document lists the routes of the server. The harness compares every answer with it.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::harness::{Served, request};

/// Returns each documented path, with its parameters filled in, and its operations.
async fn paths(served: &Served) -> Vec<(String, Value)> {
    let document = served.document().await;
    let paths = document["paths"].as_object().unwrap().clone();
    assert!(paths.len() > 10);
    paths.into_iter().map(|(path, item)| (path.replace(['{', '}'], ""), item)).collect()
}

#[tokio::test]
async fn each_path_has_exactly_the_documented_methods() {
    let served = Served::start().await;
    for (path, item) in paths(&served).await {
        let answer = served.send(request("PATCH", &path, &[], "")).await;
        answer.error(405, "method_not_allowed");
        let allowed = answer.header("allow").split(',').filter(|method| *method != "HEAD");
        let documented = item.as_object().unwrap().keys().map(|method| method.to_uppercase());
        assert_eq!(
            allowed.map(String::from).collect::<BTreeSet<_>>(),
            documented.collect::<BTreeSet<_>>(),
            "{path}"
        );
    }
    served.get("/v1/nothing").await.error(404, "unknown_route");
}

#[tokio::test]
async fn each_read_has_exactly_the_documented_parameters() {
    let served = Served::start().await;
    for (path, item) in paths(&served).await.iter().filter(|(_, item)| item["get"].is_object()) {
        // The error about an unknown parameter lists the known ones.
        let error = served.get(&format!("{path}?unknown=1")).await.error(400, "invalid");
        let listed = error["message"].as_str().unwrap().split_once("parameters: ");
        let known: BTreeSet<_> =
            listed.into_iter().flat_map(|(_, list)| list.split(", ")).collect();
        let parameters = item["get"]["parameters"].as_array().into_iter().flatten();
        let documented = parameters.filter(|parameter| parameter["in"] == "query");
        let documented = documented.map(|parameter| parameter["name"].as_str().unwrap());
        assert_eq!(known, documented.collect(), "{path}");
    }
}

#[tokio::test]
async fn each_documented_operation_needs_authentication() {
    let served = Served::start().await;
    for (path, item) in paths(&served).await {
        for method in item.as_object().unwrap().keys() {
            let anonymous = request(&method.to_uppercase(), &path, &[("authorization", "")], "");
            served.send(anonymous).await.error(401, "unauthenticated");
        }
    }
}
