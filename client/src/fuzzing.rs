//! Entry points for `fuzz/`. They decode a peer's input and, if valid, encode it again.

use bytes::Bytes;
use quorate_replicator::{Cursor, Decision, ProposeError, SubscribeError};
use quorate_shard::envelope;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::long_polls;
use crate::protocol::{
    Notice, Parts, Received, Request, SubscriptionMessage, decode, read_request, request,
};

/// Round-trips a client request.
pub fn asked(message: &[u8]) -> Option<Bytes> {
    let (number, within, asked) = read_request(Bytes::copy_from_slice(message)).ok()?;
    if let Request::Query { question, .. } = &asked {
        drop(long_polls::decode(question));
    }
    request(number, within, &asked).ok()
}

/// Reassembles a node's messages into answers, up to the first malformed message. A height yields
/// its index and head.
pub fn answers<'a>(messages: impl Iterator<Item = &'a [u8]>) -> Vec<(u64, Bytes)> {
    let mut parts = Parts::default();
    let pushed = messages.map_while(|message| parts.push(Bytes::copy_from_slice(message)).ok());
    let answers = pushed.filter_map(|received| match received {
        Received::Part => None,
        Received::Answer(number, answer) => Some((number, answer)),
        Received::Height(reported) => Some((reported.index, reported.head)),
    });
    answers.collect()
}

/// Round-trips an answer to a proposal or subscription, a subscription message, or a notice.
pub fn answer(what: u8, body: &[u8]) -> Option<Bytes> {
    match what % 4 {
        0 => again::<Result<Decision, ProposeError>>(body),
        1 => again::<Result<Cursor, SubscribeError>>(body),
        2 => again::<SubscriptionMessage>(body),
        _ => again::<Notice>(body),
    }
}

fn again<T: Serialize + DeserializeOwned>(body: &[u8]) -> Option<Bytes> {
    let value: T = decode(body).ok()?;
    let mut again = Vec::new();
    envelope::write_body(&mut again, &value);
    Some(again.into())
}
