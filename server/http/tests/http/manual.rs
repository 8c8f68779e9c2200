//! The commands in `docs/http.md` print what the page says.

use axum::body::Body;
use axum::http::{HeaderName, Request};
use futures_util::StreamExt as _;
use quorate::Config;

use crate::bank;
use crate::harness::{Served, request};

/// Converts the arguments of `curl`, of which the page uses only a few.
fn request_of(arguments: &str) -> Request<Body> {
    // Every second part is in single quotes.
    let parts = arguments.split('\'').zip([false, true].into_iter().cycle());
    let mut words = parts.flat_map(|(part, is_quoted)| match is_quoted {
        true => vec![part],
        false => part.split_whitespace().map(|word| word.trim_matches('"')).collect(),
    });
    let (mut method, mut header, mut body, mut url) = (None, None, None, "");
    while let Some(word) = words.next() {
        match word {
            "-X" => method = words.next(),
            "-H" => header = words.next().and_then(|header| header.split_once(": ")),
            "-d" => body = words.next(),
            "-N" => {}
            _ => url = word,
        }
    }
    let url = url.replace("$app", "/v1/ns/acme/app").replace("$access", "/v1/access");
    let method = method.or_else(|| body.map(|_| "POST")).unwrap_or("GET");
    let path = &url[url.find("/v1/").unwrap()..];
    let mut request = request(method, path, &[], body.unwrap_or_default().to_owned());
    if let Some((name, value)) = header {
        let name: HeaderName = name.parse().unwrap();
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    request
}

#[tokio::test]
async fn commands_of_the_page_print_what_it_shows() {
    let served = Served::of(bank::open(Config::in_memory()).await);
    // The rules of the page would lock out a principal that is no developer.
    let (page, _) = include_str!("../../../../docs/http.md").split_once("## Access rules").unwrap();
    let blocks = page.split("```console").skip(1).map(|rest| rest.split("```").next().unwrap());
    for step in blocks.flat_map(|block| block.split("\n$ ")) {
        let step = step.replace("\n    ", " ");
        let Some(step) = step.strip_prefix("curl ") else { continue };
        let (arguments, shown) = step.split_once('\n').unwrap_or((step, ""));
        // The position in the log depends on timing.
        let shown = shown.split(r#""position""#).next().unwrap().trim_end();
        let response = served.connect().await.begin(request_of(arguments)).await.unwrap();
        assert!(response.status().is_success() || shown.contains("error"), "{arguments}");
        let (mut chunks, mut printed) =
            (Body::new(response.into_body()).into_data_stream(), vec![]);
        while printed.len() < shown.len()
            && let Some(chunk) = chunks.next().await
        {
            printed.extend(chunk.unwrap());
        }
        let printed = String::from_utf8(printed).unwrap();
        assert!(printed.starts_with(shown), "curl {arguments} prints {printed}");
    }
}
