//! Reads requests, as gRPC or as JSON.

use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use prost::Message;
use quorate_http::axum::body::Body;
use serde_json::{Value, json};
use tonic::codec::{BufferSettings, CompressionEncoding, DecodeBuf, Decoder};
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
    /// Whether gRPC's messages may be compressed.
    pub(crate) is_gzip: bool,
}

impl Input {
    /// Takes the only message, still encoded. `has_room` gets the size of what has arrived.
    pub(crate) async fn one(
        &mut self,
        bytes_max: usize,
        mut has_room: impl FnMut(usize) -> bool + Send + 'static,
    ) -> Result<Bytes, Status> {
        let mut bytes = 0;
        let chunks = std::mem::take(&mut self.body).into_data_stream().map(move |chunk| {
            let chunk = chunk.map_err(|_| Status::cancelled("the request was cut off"))?;
            bytes += chunk.len();
            if has_room(bytes) { Ok(chunk) } else { Err(Status::from(TOO_MANY_REQUESTS)) }
        });
        if self.encoding == Encoding::Grpc {
            let mut messages = frames(Body::from_stream(chunks), self.is_gzip, bytes_max);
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
            let messages =
                frames(self.body, self.is_gzip, SMALL_MESSAGE_BYTES_MAX).map_err(of_framing);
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

fn frames(body: Body, is_gzip: bool, bytes_max: usize) -> Streaming<Bytes> {
    let compression = is_gzip.then_some(CompressionEncoding::Gzip);
    Streaming::new_request(Codec, body, compression, Some(bytes_max))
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

/// Parses the header `grpc-timeout`: up to eight digits, and a unit.
pub(crate) fn parse_timeout(header: &[u8]) -> Option<Duration> {
    let (unit, digits) = header.split_last().filter(|(_, digits)| digits.len() <= 8)?;
    let count: u32 = str::from_utf8(digits).ok()?.parse().ok()?;
    let nanos = match unit {
        b'H' => 3_600_000_000_000,
        b'M' => 60_000_000_000,
        b'S' => 1_000_000_000,
        b'm' => 1_000_000,
        b'u' => 1000,
        b'n' => 1,
        _ => return None,
    };
    Some(Duration::from_nanos(nanos) * count)
}
