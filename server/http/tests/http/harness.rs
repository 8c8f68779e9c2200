//! A node with its HTTP server on a free port, and a client for it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use quorate::{Config, HttpTls, Node};
use quorate_conformance::until_async;
use quorate_http::{Listener, Server};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::schema;

/// The token that every server accepts.
pub(crate) const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// A node that serves plain HTTP and requires [`TOKEN`].
pub(crate) struct Served {
    pub(crate) node: Arc<Node>,
    pub(crate) server: Server,
    /// Holds the file `tokens`.
    pub(crate) dir: TempDir,
}

impl Served {
    /// Starts a single node in memory.
    pub(crate) async fn start() -> Self {
        Self::with(|_| {}).await
    }

    /// Starts a single node in memory, after `change` has seen its configuration.
    pub(crate) async fn with(change: impl FnOnce(&mut Config)) -> Self {
        let dir = TempDir::new().unwrap();
        let mut config = plain(Config::in_memory(), &dir);
        change(&mut config);
        let node = Node::open(config.clone()).await.unwrap();
        Self::serve(node, &config, dir)
    }

    /// Serves a node that the test has opened, such as a member of a cluster.
    pub(crate) fn of(node: Node) -> Self {
        let dir = TempDir::new().unwrap();
        Self::serve(node, &plain(Config::in_memory(), &dir), dir)
    }

    pub(crate) fn serve(node: Node, config: &Config, dir: TempDir) -> Self {
        let node = Arc::new(node);
        let server = Listener::bind(config).unwrap().serve(Arc::clone(&node)).unwrap();
        Self { node, server, dir }
    }

    pub(crate) async fn socket(&self) -> TcpStream {
        TcpStream::connect(self.server.address()).await.unwrap()
    }

    pub(crate) async fn connect(&self) -> Connection {
        Connection::over(self.socket().await).await
    }

    /// Sends a request on a new connection. An answer under `/v1` must match the OpenAPI document.
    pub(crate) async fn send(&self, request: Request<Body>) -> Answer {
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        let answer = self.connect().await.send(request).await.unwrap();
        if path.starts_with("/v1/") && ![401, 403].contains(&answer.status) {
            schema::check_answer(
                &self.document().await,
                &method,
                &path,
                answer.status,
                &answer.body,
            );
        }
        answer
    }

    /// Opens a stream of server-sent events.
    pub(crate) async fn stream(&self, path: &str, token: &str) -> Body {
        let headers = [("authorization", &*format!("Bearer {token}"))];
        let response = self.connect().await.begin(request("GET", path, &headers, "")).await;
        let response = response.unwrap();
        assert_eq!(response.status(), 200, "{path}");
        Body::new(response.into_body())
    }

    pub(crate) async fn document(&self) -> Value {
        let request = request("GET", "/openapi.json", &[], "");
        self.connect().await.send(request).await.unwrap().json()
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.send(request("GET", path, &[], "")).await
    }

    pub(crate) async fn put(&self, path: &str, body: impl Into<Body>) -> Answer {
        self.send(request("PUT", path, &[], body)).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Answer {
        self.send(request("POST", path, &[], body.to_string())).await
    }

    pub(crate) async fn delete(&self, path: &str) -> Answer {
        self.send(request("DELETE", path, &[], "")).await
    }
}

/// Adds the settings of a server without TLS, whose timeout no stalled test reaches.
pub(crate) fn plain(mut config: Config, dir: &TempDir) -> Config {
    config.cluster.admin = "*".into();
    config.http.listen = "127.0.0.1:0".into();
    config.http.tls = HttpTls::Off;
    config.http.client_timeout = Duration::from_secs(3600);
    config.http.tokens_file = dir.path().join("tokens");
    write_secret(&config.http.tokens_file, &format!("tester {TOKEN}\n"));
    config
}

pub(crate) fn write_secret(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
}

/// Builds a request with `Host` and [`TOKEN`]. `headers` replace those; an empty one removes them.
pub(crate) fn request(
    method: &str,
    path: &str,
    headers: &[(&'static str, &str)],
    body: impl Into<Body>,
) -> Request<Body> {
    let request = Request::builder().method(method).uri(path).header("host", "localhost");
    let request = request.header("authorization", format!("Bearer {TOKEN}"));
    let mut request = request.body(body.into()).unwrap();
    for (name, value) in headers {
        match *value {
            "" => request.headers_mut().remove(*name),
            value => request.headers_mut().insert(*name, value.parse().unwrap()),
        };
    }
    request
}

pub(crate) struct Connection(SendRequest<Body>);

impl Connection {
    pub(crate) async fn over(socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        let (sender, connection) = http1::handshake(TokioIo::new(socket)).await.unwrap();
        tokio::spawn(connection);
        Self(sender)
    }

    /// Sends a request, and returns as soon as the head of the response has arrived.
    pub(crate) async fn begin(
        &mut self,
        request: Request<Body>,
    ) -> hyper::Result<Response<Incoming>> {
        self.0.ready().await?;
        self.0.send_request(request).await
    }

    pub(crate) async fn send(&mut self, request: Request<Body>) -> hyper::Result<Answer> {
        let (head, body) = self.begin(request).await?.into_parts();
        let body = to_bytes(Body::new(body), usize::MAX).await.unwrap();
        Ok(Answer { status: head.status.as_u16(), headers: head.headers, body })
    }
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Answer {
    #[track_caller]
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    /// Returns the body of a successful request.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        serde_json::from_slice(&self.body).unwrap()
    }

    /// Returns the body of an error, which must have this status and code.
    #[track_caller]
    pub(crate) fn error(&self, status: u16, code: &str) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        let error: Value = serde_json::from_slice(&self.body).unwrap();
        assert_eq!(error["error"], code, "{error}");
        let outcome = match status {
            500 => "applied",
            504 => "unknown",
            _ => "not_applied",
        };
        assert_eq!(error["outcome"], outcome, "{error}");
        error
    }
}

/// Returns the rest of a stream, or `None` if its connection breaks.
pub(crate) async fn rest_of(stream: Body) -> Option<String> {
    let rest = tokio::time::timeout(Duration::from_secs(120), to_bytes(stream, usize::MAX)).await;
    Some(String::from_utf8(rest.expect("the stream goes on").ok()?.into()).unwrap())
}

/// Waits until a condition holds.
#[track_caller]
pub(crate) fn until<F: Future<Output = bool>>(
    condition: impl FnMut() -> F,
) -> impl Future<Output = ()> {
    until_async("the condition holds", Duration::from_secs(120), condition, |holds| *holds)
        .map(drop)
}
