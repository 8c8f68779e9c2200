//! The batches that tests offer.

use bytes::Bytes;
use quorate_driver_api::{BatchEncoder, BatchHead, HistoryHash, ProtocolVersion};
use quorate_replicator::{Frame, FrameId, LogTime, SessionId, ShardKey};

/// Returns a batch of one frame with this payload.
pub fn batch(payload: impl Into<Bytes>) -> Bytes {
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    let shard = ShardKey::new("conformance", "engine").expect("the shard key is valid");
    batch_of(&[Frame::new(id, shard, payload)])
}

/// Returns a batch of these frames.
pub fn batch_of(frames: &[Frame]) -> Bytes {
    let witness = HistoryHash { index: 0, history: [0; 32] };
    BatchEncoder::default().encode(
        ProtocolVersion::newest_for(false),
        &BatchHead { log_time: LogTime::ZERO, witness },
        None,
        frames.iter(),
    )
}
