//! The batches that the suite offers.

use quorate_engine::{BatchEncoder, BatchHead, HistoryHash};
use quorate_replicator::{Frame, FrameId, LogTime, SessionId, ShardKey};
use quorate_storage::Body;

/// Returns a batch of one frame with `text` as its payload.
pub(super) fn batch(text: String) -> Body {
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    let frame = Frame::new(
        id,
        ShardKey::new("conformance", "engine").expect("the shard key is valid"),
        text,
    );
    let witness = HistoryHash { index: 0, history: [0; 32] };
    let head = BatchHead { log_time: LogTime::ZERO, witness };
    Body::Frames(BatchEncoder::default().encode(&head, [&frame].into_iter()))
}
