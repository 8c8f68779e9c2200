//! Writes responses, as gRPC or as JSON.

use std::convert::Infallible;

use bytes::{BufMut as _, Bytes};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use quorate_client::account::Share;
use quorate_http::axum::body::Body;
use quorate_http::axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use quorate_http::axum::http::{HeaderMap, StatusCode};
use quorate_http::axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};

use crate::json::{Json, NO_NAMES};
use crate::tenant::SMALL_BYTES_MAX;
use crate::unsent::Recipient;
use crate::wire::{Encoding, Messages};

/// A message of any type.
pub(crate) trait Output: Send {
    fn encode(&self, buffer: &mut Vec<u8>);
    fn json(&self) -> String;
}

impl<T: Message + Json> Output for T {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.encode_raw(buffer);
    }

    fn json(&self) -> String {
        let mut text = String::new();
        self.write(NO_NAMES, &mut text);
        text
    }
}

/// A message on its way to the client.
pub(crate) struct Outgoing {
    message: Box<dyn Output>,
    /// Its length in protobuf.
    pub(crate) bytes: usize,
    pub(crate) share: Share,
}

impl Outgoing {
    pub(crate) fn new(message: impl Message + Json + 'static, mut share: Share) -> Self {
        let bytes = message.encoded_len();
        share.shrink_to(bytes);
        Self { message: Box::new(message), bytes, share }
    }

    /// Appends the message with gRPC's header: that it is not compressed, and its length.
    fn frame(self, buffer: &mut Vec<u8>) -> Result<Share, Status> {
        let too_large = |_| Status::resource_exhausted("quorate: the response exceeds 4 GiB");
        let length = u32::try_from(self.bytes).map_err(too_large)?;
        buffer.reserve(5 + self.bytes);
        buffer.put_u8(0);
        buffer.put_u32(length);
        self.message.encode(buffer);
        Ok(self.share)
    }
}

/// The answer to a request.
pub(crate) enum Reply {
    One(Outgoing),
    /// The first error ends the stream.
    Many(Messages<Outgoing>),
}

impl Reply {
    pub(crate) fn one(message: impl Message + Json + 'static) -> Self {
        Self::One(Outgoing::new(message, Share::default()))
    }

    pub(crate) fn many(messages: Messages<impl Message + Json + 'static>) -> Self {
        Self::Many(messages.map_ok(|message| Outgoing::new(message, Share::default())).boxed())
    }
}

pub(crate) fn respond(encoding: Encoding, reply: Result<Reply, Status>, to: Recipient) -> Response {
    match (encoding, reply) {
        (Encoding::Grpc, Err(status)) => status.into_http(),
        (Encoding::Grpc, Ok(Reply::One(one))) => grpc(stream::iter([Ok(one)]).boxed(), to),
        (Encoding::Grpc, Ok(Reply::Many(messages))) => grpc(messages, to),
        (Encoding::Json, Err(status)) => {
            json_response(http_status(status.code()), json_error(&status).to_string().into())
        }
        (Encoding::Json, Ok(Reply::One(one))) => {
            let text = one.message.json();
            let length = [(CONTENT_LENGTH, text.len())];
            let pieces = to.pieces(text.into(), vec![one.share]).map(Ok::<_, Infallible>);
            (length, json_response(StatusCode::OK, Body::from_stream(pieces))).into_response()
        }
        (Encoding::Json, Ok(Reply::Many(messages))) => {
            let lines = messages.flat_map(move |next| {
                let (line, shares) = match next {
                    Ok(it) => (format!("{{\"result\":{}}}\n", it.message.json()), vec![it.share]),
                    Err(status) => (format!("{{\"error\":{}}}\n", json_error(&status)), Vec::new()),
                };
                to.pieces(line.into(), shares)
            });
            json_response(StatusCode::OK, Body::from_stream(lines.map(Ok::<_, Infallible>)))
        }
    }
}

/// tonic's encoder would keep a buffer as large as the largest message for as long as the stream.
fn grpc(messages: Messages<Outgoing>, to: Recipient) -> Response {
    let batches = stream::unfold(Some(messages), async |messages| {
        let (buffer, shares, rest) = batch(messages?).await;
        Some(((buffer, shares, rest.as_ref().err().map(trailers)), rest.ok()))
    });
    let frames = batches.flat_map(move |(buffer, shares, trailers)| {
        to.pieces(buffer, shares).map(Frame::data).chain(stream::iter(trailers))
    });
    let body = Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>)));
    ([(CONTENT_TYPE, GRPC_CONTENT_TYPE)], body).into_response()
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("the text is percent-encoded");
    Frame::trailers(trailers)
}

/// Encodes the next message, and those that are ready after it. Returns them with the rest of the
/// stream, or its last status.
async fn batch(
    mut messages: Messages<Outgoing>,
) -> (Vec<u8>, Vec<Share>, Result<Messages<Outgoing>, Status>) {
    let (mut buffer, mut shares, mut next) = (Vec::new(), Vec::new(), messages.next().await);
    let rest = loop {
        match next.unwrap_or_else(|| Err(Status::ok(""))).and_then(|it| it.frame(&mut buffer)) {
            Ok(share) => shares.push(share),
            Err(status) => break Err(status),
        }
        match (buffer.len() <= SMALL_BYTES_MAX).then(|| messages.next().now_or_never()).flatten() {
            Some(ready) => next = ready,
            None => break Ok(messages),
        }
    };
    (buffer, shares, rest)
}

pub(crate) fn json_response(status: StatusCode, body: Body) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], body).into_response()
}

fn json_error(status: &Status) -> Value {
    json!({ "code": status.code() as i32, "message": status.message() })
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
