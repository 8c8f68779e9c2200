//! A node with its gateway on a free port, and a gRPC client.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use quorate::{Config, HttpTls, Node, ShardKey};
use quorate_etcd_gateway::Gateway;
use quorate_etcd_gateway::messages::*;
use quorate_http::Server;
use quorate_http::axum::body::Body;
use quorate_http::axum::http::Request;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

/// Longer than any test takes.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) fn default_space() -> ShardKey {
    ShardKey::new("etcd", "default").unwrap()
}

pub(crate) struct Served {
    pub(crate) node: Arc<Node>,
    pub(crate) server: Server,
}

/// Returns the settings of a node in memory whose gateway is open to all.
pub(crate) fn open_config() -> Config {
    let mut config = Config::in_memory();
    config.etcd.listen = "127.0.0.1:0".into();
    config.etcd.tls = HttpTls::Off;
    config.etcd.anonymous_principal = "tester".into();
    config.etcd.progress_interval = Duration::from_secs(3600);
    config
}

impl Served {
    pub(crate) async fn start() -> (Self, Client) {
        Self::with(|_| {}).await
    }

    pub(crate) async fn with(change: impl FnOnce(&mut Config)) -> (Self, Client) {
        let mut config = open_config();
        change(&mut config);
        Self::of(Node::open(config.clone()).await.unwrap(), &config).await
    }

    pub(crate) async fn of(node: impl Into<Arc<Node>>, config: &Config) -> (Self, Client) {
        let node = node.into();
        let server = Gateway::bind(config).unwrap().serve(Arc::clone(&node)).unwrap();
        let served = Self { node, server };
        let client = served.connect().await;
        (served, client)
    }

    pub(crate) async fn connect(&self) -> Client {
        let socket = TcpStream::connect(self.server.address()).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Client::over(socket).await
    }

    /// Returns the sum of the series of `quorate_etcd_NAME`.
    pub(crate) fn metric(&self, name: &str) -> u64 {
        let all = self.node.measurements().into_iter();
        all.filter(|it| it.name == format!("quorate_etcd_{name}")).map(|it| it.value).sum()
    }

    pub(crate) async fn until_problem(&self, kind: &str, is_present: bool) {
        let has = || self.node.status().problems.iter().any(|it| it.kind == kind);
        quorate_conformance::until(kind, PATIENCE, has, |it| *it == is_present).await;
    }

    pub(crate) async fn until_metric(&self, name: &str, value: u64) {
        quorate_conformance::until(name, PATIENCE, || self.metric(name), |it| *it == value).await;
    }
}

#[derive(Clone)]
pub(crate) struct Client {
    sender: SendRequest<Body>,
    headers: Vec<(&'static str, String)>,
}

struct Prost<T>(PhantomData<T>);

impl<T: Message + Default> Decoder for Prost<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        Ok(Some(T::decode(buffer).unwrap()))
    }
}

pub(crate) fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

impl Client {
    pub(crate) async fn over(socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        let (sender, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await.unwrap();
        tokio::spawn(connection);
        Self { sender, headers: Vec::new() }
    }

    pub(crate) fn with(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.push((name, value.into()));
        client
    }

    /// `method` is `SERVICE/METHOD`.
    pub(crate) async fn open<T: Message + Default + 'static>(
        &self,
        method: &str,
        body: Body,
    ) -> Result<Streaming<T>, Status> {
        let package = match method.split('/').next().unwrap() {
            "Lock" => "v3lockpb",
            "Election" => "v3electionpb",
            "Health" => "grpc.health.v1",
            _ => "etcdserverpb",
        };
        let mut request = Request::post(format!("http://gateway:2379/{package}.{method}"));
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let request = request.header("content-type", "application/grpc").body(body).unwrap();
        let sent = tokio::time::timeout(PATIENCE, self.sender.clone().send_request(request)).await;
        let (head, body) =
            sent.unwrap().map_err(|it| Status::aborted(it.to_string()))?.into_parts();
        match Status::from_header_map(&head.headers) {
            Some(status) => Err(status),
            None => Ok(Streaming::new_response(
                Prost(PhantomData),
                body,
                head.status,
                None,
                Some(1 << 30),
            )),
        }
    }

    pub(crate) async fn stream<T: Message + Default + 'static>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<Streaming<T>, Status> {
        self.open(method, framed(&request.encode_to_vec()).into()).await
    }

    pub(crate) async fn call<T: Message + Default + 'static>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<T, Status> {
        next(&mut self.stream(method, request).await?).await
    }

    /// Returns the revision.
    pub(crate) async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<i64, Status> {
        let response: PutResponse = self.call("KV/Put", put(key, value)).await?;
        Ok(response.header.unwrap().revision)
    }

    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call("KV/Range", request).await
    }

    pub(crate) async fn txn(&self, success: Vec<RequestOp>) -> Result<TxnResponse, Status> {
        self.call("KV/Txn", TxnRequest { success, ..Default::default() }).await
    }

    /// Puts the keys `00000` and up, 125 in each revision.
    pub(crate) async fn fill(&self, count: usize, value: impl Fn(usize) -> Vec<u8>) {
        for numbers in Vec::from_iter(0..count).chunks(125) {
            let puts = numbers.iter().map(|it| put_op(&format!("{it:05}"), value(*it)));
            self.txn(puts.collect()).await.unwrap();
        }
    }

    pub(crate) async fn delete_all(&self) -> Result<DeleteResponse, Status> {
        self.call("KV/DeleteRange", DeleteRequest { key: ZERO, range_end: ZERO, prev_kv: false })
            .await
    }

    pub(crate) async fn compact(&self, revision: i64) -> Result<HeaderOnly, Status> {
        self.call("KV/Compact", CompactionRequest { revision, physical: true }).await
    }

    pub(crate) async fn grant(&self, id: i64) -> Lease {
        self.call("Lease/LeaseGrant", LeaseGrant { ttl: 3600, id }).await.unwrap()
    }

    pub(crate) async fn watches(&self) -> Watches {
        let (requests, mut receiver) = mpsc::unbounded_channel();
        let body = stream::poll_fn(move |context| receiver.poll_recv(context));
        let body = Body::from_stream(body.map(Ok::<Bytes, Infallible>));
        Watches { requests, responses: self.open("Watch/Watch", body).await.unwrap() }
    }

    /// Returns a stream with one watch, which is created.
    pub(crate) async fn watch(&self, create: WatchCreate) -> Watches {
        let mut watches = self.watches().await;
        watches.create(create);
        let created = watches.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        watches
    }
}

pub(crate) struct Watches {
    requests: mpsc::UnboundedSender<Bytes>,
    pub(crate) responses: Streaming<WatchResponse>,
}

impl Watches {
    pub(crate) fn send(&self, request: WatchRequest) {
        self.requests.send(framed(&request.encode_to_vec())).unwrap();
    }

    pub(crate) fn create(&self, create: WatchCreate) {
        self.send(WatchRequest { create_request: Some(create), ..Default::default() });
    }

    pub(crate) async fn next(&mut self) -> WatchResponse {
        next(&mut self.responses).await.unwrap()
    }

    /// Asks for progress, and returns the events before it, with its revision.
    pub(crate) async fn drain(&mut self) -> (Vec<(i64, Event)>, i64) {
        self.send(WatchRequest { progress_request: Some(Empty {}), ..Default::default() });
        let mut events = Vec::new();
        loop {
            let response = self.next().await;
            assert!(!response.canceled, "{response:?}");
            if response.watch_id == -1 {
                return (events, response.header.unwrap().revision);
            }
            events.extend(response.events.into_iter().map(|event| (response.watch_id, event)));
        }
    }
}

pub(crate) async fn next<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    Ok(tokio::time::timeout(PATIENCE, messages.message()).await.unwrap()?.unwrap())
}

pub(crate) const ZERO: Bytes = Bytes::from_static(&[0]);

pub(crate) fn all() -> RangeRequest {
    RangeRequest { key: ZERO, range_end: ZERO, ..Default::default() }
}

pub(crate) fn watch_all(start_revision: i64) -> WatchCreate {
    WatchCreate { key: ZERO, range_end: ZERO, start_revision, ..Default::default() }
}

pub(crate) fn put(key: &str, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() }
}

pub(crate) fn put_op(key: &str, value: impl Into<Bytes>) -> RequestOp {
    RequestOp { request_put: Some(put(key, value)), ..Default::default() }
}

pub(crate) fn txn_op(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
    let txn = TxnRequest { compare: Vec::new(), success, failure };
    RequestOp { request_txn: Some(txn), ..Default::default() }
}

#[track_caller]
pub(crate) fn assert_fails<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, end: &str) {
    let status = result.unwrap_err();
    assert!(status.code() == code && status.message().ends_with(end), "{status:?}");
}
