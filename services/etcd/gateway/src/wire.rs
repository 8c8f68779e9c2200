//! Reads requests, as gRPC or as JSON.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use prost::Message;
use quorate_http::axum::body::Body;
use serde_json::{Value, json};
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use crate::errors::{TOO_LARGE, TOO_MANY_REQUESTS};
use crate::json::{Json, NO_NAMES};

/// The largest request in protobuf, as in etcd.
pub(crate) const REQUEST_BYTES_MAX: usize = 3 << 19;

/// gRPC refuses a larger message by its length alone, as in etcd. JSON may have half as much again.
pub(crate) const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// The same for the messages of a stream, which have at most two keys.
pub(crate) const SMALL_MESSAGE_BYTES_MAX: usize = 16 << 10;

/// The most objects, lists and commas in JSON. Each takes far more memory than text once parsed.
const JSON_ITEMS_MAX: usize = 64 << 10;

/// The most bytes of one principal's requests that have arrived in part.
const RECEIVING_BYTES_MAX: usize = 256 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Grpc,
    Json,
}

/// The body of a request.
#[derive(Debug)]
pub(crate) struct Input {
    pub(crate) encoding: Encoding,
    pub(crate) body: Body,
}

impl Input {
    /// Returns the only message, still encoded. Until it is complete, it counts in `receiving`.
    pub(crate) async fn one(
        self,
        bytes_max: usize,
        receiving: Arc<AtomicUsize>,
    ) -> Result<Bytes, Status> {
        let mut charge = Charge { receiving, bytes: 0 };
        let chunks = self.body.into_data_stream().map(move |chunk| {
            let chunk = chunk.map_err(|_| Status::cancelled("the request was cut off"))?;
            charge.add(chunk.len()).map(|()| chunk)
        });
        if self.encoding == Encoding::Grpc {
            let mut messages = frames(Body::from_stream(chunks), bytes_max);
            let first = messages.message().await.map_err(of_framing)?;
            return first.ok_or_else(|| Status::invalid_argument("the request has no message"));
        }
        let append = async |mut all: BytesMut, chunk: Bytes| {
            all.extend_from_slice(&chunk);
            if all.len() > bytes_max + bytes_max / 2 { Err(TOO_LARGE.into()) } else { Ok(all) }
        };
        Ok(chunks.try_fold(BytesMut::new(), append).await?.freeze())
    }

    /// Returns the messages of a stream.
    pub(crate) fn many<T: Message + Json + 'static>(self) -> Messages<T> {
        if self.encoding == Encoding::Grpc {
            let messages = frames(self.body, SMALL_MESSAGE_BYTES_MAX).map_err(of_framing);
            return messages.map(|bytes| decode(Encoding::Grpc, bytes?)).boxed();
        }
        let next = async |(mut chunks, mut rest): (BoxStream<'static, _>, BytesMut)| loop {
            if let Some(message) = split_json(&mut rest)? {
                return Ok(Some((decode(Encoding::Json, message)?, (chunks, rest))));
            }
            match chunks.next().await {
                Some(Ok::<Bytes, _>(chunk)) => rest.extend_from_slice(&chunk),
                _ if rest.trim_ascii().is_empty() => return Ok(None),
                _ => return Err(Status::invalid_argument("the request ends inside a message")),
            }
        };
        stream::try_unfold((self.body.into_data_stream().boxed(), BytesMut::new()), next).boxed()
    }
}

pub(crate) type Messages<T> = BoxStream<'static, Result<T, Status>>;

struct Charge {
    receiving: Arc<AtomicUsize>,
    bytes: usize,
}

impl Charge {
    fn add(&mut self, bytes: usize) -> Result<(), Status> {
        self.bytes += bytes;
        let all = self.receiving.fetch_add(bytes, Relaxed) + bytes;
        if all > RECEIVING_BYTES_MAX { Err(TOO_MANY_REQUESTS.into()) } else { Ok(()) }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.receiving.fetch_sub(self.bytes, Relaxed);
    }
}

fn frames(body: Body, bytes_max: usize) -> Streaming<Bytes> {
    Streaming::new_request(Codec, body, None, Some(bytes_max))
}

/// tonic and etcd have different codes for a message that is too large.
fn of_framing(status: Status) -> Status {
    match status.code() {
        Code::OutOfRange => Status::resource_exhausted(status.message()),
        _ => status,
    }
}

/// Takes the first JSON value from `rest`, if it is complete.
pub(crate) fn split_json(rest: &mut BytesMut) -> Result<Option<Bytes>, Status> {
    let start = &rest[..rest.len().min(SMALL_MESSAGE_BYTES_MAX)];
    let mut values =
        serde_json::Deserializer::from_slice(start).into_iter::<serde::de::IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => {
            let length = values.byte_offset();
            Ok(Some(rest.split_to(length).freeze()))
        }
        Some(Err(error)) if !error.is_eof() => Err(malformed(error)),
        _ if rest.len() > SMALL_MESSAGE_BYTES_MAX => Err(TOO_LARGE.into()),
        _ => Ok(None),
    }
}

pub(crate) fn decode<T: Message + Json>(encoding: Encoding, bytes: Bytes) -> Result<T, Status> {
    let message = match encoding {
        Encoding::Grpc => T::decode(bytes).map_err(malformed)?,
        Encoding::Json => T::read(parse_json(&bytes)?, NO_NAMES).map_err(malformed)?,
    };
    if message.encoded_len() > REQUEST_BYTES_MAX { Err(TOO_LARGE.into()) } else { Ok(message) }
}

fn parse_json(bytes: &[u8]) -> Result<Value, Status> {
    if bytes.iter().filter(|byte| b"{[,".contains(byte)).count() > JSON_ITEMS_MAX {
        return Err(TOO_LARGE.into());
    }
    match bytes.trim_ascii() {
        [] => Ok(json!({})),
        text => serde_json::from_slice(text).map_err(malformed),
    }
}

pub(crate) fn malformed(problem: impl std::fmt::Display) -> Status {
    let mut text = format!("the request is malformed: {problem}");
    // A path through nested messages can exceed the headers that a client accepts.
    text.truncate(text.floor_char_boundary(512));
    Status::invalid_argument(text)
}

/// Leaves the decoding to [`decode`], so that tonic's streams are compiled once for all messages.
struct Codec;

impl Decoder for Codec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    /// Most messages are small, and every call has a buffer of its own.
    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(512, 32 << 10)
    }
}
