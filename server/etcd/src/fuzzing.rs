//! The decoders of requests, for the fuzz target `etcd`.

use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate::shard::envelope;
use quorate_services::etcd::limits::LIST_MAX;
use quorate_services::etcd::protocol::TXN;

use crate::json::Json;
use crate::messages::{Authenticate, LeaseGrant, Proclaim, TxnRequest, WatchRequest};
use crate::respond::Output as _;
use crate::txn;
use crate::wire::{self, Encoding};

/// Decodes `bytes` as several requests in both encodings. Returns the operations of the valid
/// transactions.
///
/// # Panics
///
/// If a request changes on its way through the other encoding.
pub fn decode(bytes: &[u8]) -> Vec<Bytes> {
    let _ = wire::split_json(&mut BytesMut::from(bytes));
    let (bytes, mut operations) = (Bytes::copy_from_slice(bytes), Vec::new());
    for encoding in [Encoding::Grpc, Encoding::Json] {
        round_trip::<WatchRequest>(encoding, &bytes);
        round_trip::<LeaseGrant>(encoding, &bytes);
        round_trip::<Proclaim>(encoding, &bytes);
        round_trip::<Authenticate>(encoding, &bytes);
        if (encoding == Encoding::Json || txn::check_encoded(&bytes).is_ok())
            && let Some(request) = round_trip::<TxnRequest>(encoding, &bytes)
            && let Ok(txn) = txn::translate(&request, LIST_MAX)
        {
            operations.push(envelope::encode_op(TXN, &txn));
        }
    }
    operations
}

fn round_trip<T: Message + Json>(encoding: Encoding, bytes: &Bytes) -> Option<T> {
    let request: T = wire::decode(encoding, bytes.clone()).ok()?;
    let again = match encoding {
        Encoding::Grpc => wire::decode(Encoding::Json, request.json().into()),
        Encoding::Json => wire::decode(Encoding::Grpc, request.encode_to_vec().into()),
    };
    // The encodings have different limits on nesting.
    assert!(again.ok().is_none_or(|again: T| again == request), "the request has changed");
    Some(request)
}
