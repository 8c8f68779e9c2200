//! The routes inside the axum server of an application.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::StreamExt as _;
use quorate::Config;
use quorate::access::ROOT;
use quorate_http::axum::body::Body;
use quorate_http::axum::extract::{Request, State};
use quorate_http::axum::middleware::map_request;
use quorate_http::axum::routing::get;
use quorate_http::axum::{self, Router};
use quorate_http::{Mount, Principal};
use serde_json::json;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::bank;
use crate::harness::{Answer, Connection, TOKEN, plain, request, rest_of, until, write_secret};
use crate::monitoring::text;

const NS: &str = "/db/v1/ns/org/ns";

/// An application whose middleware believes the header `User`.
struct App {
    mount: Mount,
    address: SocketAddr,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
    dir: TempDir,
}

async fn log_in(mut request: Request) -> Request {
    if let Some(user) = request.headers().get("user") {
        let principal = Principal::Application(user.to_str().unwrap().into());
        request.extensions_mut().insert(principal);
    }
    request
}

impl App {
    async fn start(connections_max: u32) -> Self {
        let dir = TempDir::new().unwrap();
        let mut config = Config::in_memory();
        config.http.tokens_file = plain(config.clone(), &dir).http.tokens_file;
        config.http.connections_max = connections_max;
        let mount = Mount::new(Arc::new(bank::open(config.clone()).await), &config).unwrap();
        let router = Router::new()
            .route("/", get(async |State(greeting): State<&'static str>| greeting))
            .nest_service("/db", mount.router())
            .nest("/tenants/{tenant}", mount.router())
            .layer(map_request(log_in))
            .with_state("hello");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel();
        let server = axum::serve(listener, router).with_graceful_shutdown(async {
            let _ = stopped.await;
        });
        let serving = tokio::spawn(async { server.await.unwrap() });
        Self { mount, address, stop, serving, dir }
    }

    async fn connect(&self) -> Connection {
        Connection::over(TcpStream::connect(self.address).await.unwrap()).await
    }

    async fn send(&self, request: Request) -> Answer {
        self.connect().await.send(request).await.unwrap()
    }

    async fn get(&self, path: &str, headers: &[(&'static str, &str)]) -> Answer {
        self.send(request("GET", path, headers, "")).await
    }

    async fn watch(&self, headers: &[(&'static str, &str)]) -> Body {
        let watch = request("GET", &format!("{NS}/watch?within_ms=600000"), headers, "");
        let response = self.connect().await.begin(watch).await.unwrap();
        assert_eq!(response.status(), 200);
        Body::new(response.into_body())
    }

    /// Starts a long poll of `ann`, and returns once `held` requests are in flight.
    async fn poll(&self, held: u32) -> JoinHandle<Answer> {
        let headers = [("user", "ann"), ("if-none-match", "0")];
        let poll = request("GET", &format!("{NS}/state/bank?wait_ms=60000"), &headers, "");
        let mut connection = self.connect().await;
        let polling = tokio::spawn(async move { connection.send(poll).await.unwrap() });
        // The scrape counts itself, too.
        let series = format!("quorate_http_connections{{kind=\"authenticated\"}} {}\n", held + 1);
        until(async || text(&self.get("/db/metrics", &[]).await).contains(&series)).await;
        polling
    }
}

#[tokio::test]
async fn routes_work_under_any_prefix_beside_those_of_the_application() {
    let app = App::start(16).await;
    assert_eq!(app.get("/", &[("authorization", "")]).await.body, "hello");
    let order = json!({ "Deposit": { "account": "ada", "amount": 5 } }).to_string();
    // An idempotency key does not depend on the prefix.
    for prefix in ["/db", "/tenants/7"] {
        let path = format!("{prefix}/v1/ns/org/ns/state/bank?within_ms=600000");
        let command = request("POST", &path, &[("idempotency-key", "key")], order.clone());
        assert_eq!(app.send(command).await.json()["reply"]["Ok"], 5);
    }
    let key = &format!("{NS}/kv/a/%FF");
    app.send(request("PUT", key, &[], "value")).await.json();
    let got = app.get(key, &[]).await;
    assert_eq!((text(&got), got.header("x-content-type-options")), ("value", "nosniff"));
    app.get("/db/nothing", &[]).await.error(404, "unknown_route");
    assert_eq!(app.get("/db/openapi.json", &[]).await.json()["servers"][0]["url"], ".");
    let announced = request(
        "PUT",
        key,
        &[("content-length", "3000000")],
        Body::from_stream(futures_util::stream::pending::<std::io::Result<Vec<u8>>>()),
    );
    app.send(announced).await.error(413, "too_large");
}

#[tokio::test]
async fn links_of_the_page_stay_under_the_prefix() {
    let app = App::start(16).await;
    for page in ["/db", "/db/", "/db?paused", "/db/?paused", "/tenants/a:b"] {
        let html = app.get(page, &[]).await;
        let path = page.split('?').next().unwrap();
        let links = text(&html).split("<a href=\"").skip(1).map(|it| it.split('"').next().unwrap());
        assert_eq!(links.clone().count(), 4, "{page}");
        for link in links {
            // Resolves the link as a browser does.
            let base =
                if link.starts_with('?') { path } else { &path[..=path.rfind('/').unwrap()] };
            let target = format!("{base}{}", link.trim_start_matches("./"));
            assert!(target.starts_with(path), "{page} links to {target}");
            until(async || app.get(&target, &[]).await.status == 200).await;
        }
    }
}

#[tokio::test]
async fn request_needs_a_token_or_a_principal_of_the_application() {
    let app = App::start(16).await;
    let (key, no_token) = (&format!("{NS}/kv/key"), ("authorization", ""));
    app.get(key, &[no_token]).await.error(401, "unauthenticated");
    assert_eq!(app.get("/db/healthz", &[no_token]).await.status, 200);
    for (name, namespaces, right) in [("tester", "*", "admin"), ("ann", "org/ns", "admin")] {
        let rule = json!({ "principal": name, "namespaces": namespaces, "rights": [right] });
        let grant = request("POST", "/db/v1/access/grant?within_ms=600000", &[], rule.to_string());
        app.send(grant).await.json();
    }
    let ann = [("user", "ann"), ("authorization", "Bearer of-the-application")];
    let command = request("POST", &format!("{NS}/state/grid"), &ann, r#""WhoAmI""#);
    assert_eq!(app.send(command).await.json()["reply"]["Text"], "ann");
    app.get("/db/v1/ns/org/other/kv/key", &ann).await.error(403, "forbidden");
    app.get(key, &[("user", "bob")]).await.error(403, "forbidden");
    for name in [ROOT, "*", "a b", &"a".repeat(65)] {
        app.get(key, &[("user", name)]).await.error(401, "unauthenticated");
    }
}

#[tokio::test]
async fn host_and_origin_are_checked_also_if_the_uri_names_the_host() {
    let app = App::start(16).await;
    for header in [("host", "other.example"), ("origin", "https://other.example")] {
        app.get("/db/v1/status", &[("user", "ann"), header]).await.error(403, "forbidden");
    }
    // HTTP/2 has no header `Host`.
    let headers = [("host", ""), ("origin", "http://localhost:1")];
    app.get("http://localhost:1/db/v1/status", &headers).await.json();
    app.get("http://other.example/db/v1/status", &[("host", "")]).await.error(403, "forbidden");
}

#[tokio::test]
async fn reload_ends_the_stream_of_a_removed_token() {
    let app = App::start(16).await;
    let (stream, tokens) = (app.watch(&[]).await, app.dir.path().join("tokens"));
    write_secret(&tokens, &format!("tester {TOKEN}\nhalf-written"));
    app.mount.reload().unwrap_err();
    let status = app.get("/db/v1/status", &[]).await.json();
    assert!(status["problems"].to_string().contains("http_reload_failed"), "{status}");
    write_secret(&tokens, &format!("tester new-{TOKEN}"));
    app.mount.reload().unwrap();
    assert!(rest_of(stream).await.unwrap().contains(r#""error":"unauthenticated""#));
}

#[tokio::test]
async fn requests_in_flight_are_bounded_and_shared_among_principals() {
    let app = App::start(4).await;
    let ann = [("user", "ann")];
    let (polling, oldest) = (app.poll(1).await, app.watch(&ann).await);
    let others = [app.watch(&ann).await, app.watch(&ann).await];
    app.get(&format!("{NS}/kv/key"), &ann).await.error(503, "overloaded");

    let _first = app.watch(&[]).await;
    polling.await.unwrap().error(503, "overloaded");
    app.send(request("PUT", &format!("{NS}/kv/key"), &[], "")).await.json();
    assert!(!rest_of(oldest).await.unwrap().contains("error"));
    for stream in others {
        let mut chunks = stream.into_data_stream();
        while !String::from_utf8_lossy(&chunks.next().await.unwrap().unwrap()).contains("put") {}
    }
}

#[tokio::test]
async fn close_ends_streams_and_long_polls_so_that_the_server_can_stop() {
    let app = App::start(16).await;
    let (stream, polling) = (app.watch(&[]).await, app.poll(2).await);
    app.mount.close();
    app.stop.send(()).unwrap();
    assert!(rest_of(stream).await.is_some());
    assert_eq!(polling.await.unwrap().status, 304);
    app.serving.await.unwrap();
}
