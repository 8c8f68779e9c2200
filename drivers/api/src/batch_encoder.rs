//! Encodes batches, with the shortest MessagePack form of each value.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_replicator::limits::{BATCH_FRAMES_MAX, FRAME_OVERHEAD_BYTES};
use quorate_replicator::{CalendarTime, CallSignature, Frame, ShardKey};

use crate::batch::{
    BATCH_FIELDS, BatchHead, ENCODED_BYTES_MAX, FRAME_FIELDS, SCANNED_SHARDS, SIGNATURE_FIELDS,
    format_version,
};
use crate::batch_values::Writer;
use crate::protocol_version::ProtocolVersion;

/// An upper bound on the size of a batch without its shards and frames.
const HEAD_BYTES_MAX: usize = 72;

/// A reusable batch encoder.
#[derive(Debug, Default)]
pub struct BatchEncoder {
    shards: Vec<ShardKey>,
    /// Indexes into `shards`, for those beyond the scanned ones.
    positions: HashMap<ShardKey, usize>,
}

impl BatchEncoder {
    /// Encodes `frames` in order, as a batch of version `protocol`.
    ///
    /// Deciding the batch raises the group's protocol version to `protocol`, if it was lower.
    ///
    /// # Panics
    ///
    /// If there are more than [`BATCH_FRAMES_MAX`] frames, or the encoded batch is too large. The
    /// caller must respect the batch limits.
    pub fn encode<'a>(
        &mut self,
        protocol: ProtocolVersion,
        head: &BatchHead,
        date: Option<CalendarTime>,
        frames: impl ExactSizeIterator<Item = &'a Frame>,
    ) -> Bytes {
        assert!(frames.len() <= BATCH_FRAMES_MAX, "batch of {} frames", frames.len());
        self.shards.clear();
        self.positions.clear();
        // The shards precede the frames, so the first pass lists them.
        let (mut capacity, mut is_signed) = (HEAD_BYTES_MAX, false);
        let mut listed = Vec::with_capacity(frames.len());
        for frame in frames {
            capacity += frame.payload.len() + FRAME_OVERHEAD_BYTES;
            if let Some(signed) = &frame.signed {
                capacity += signed.size();
                is_signed = true;
            }
            listed.push((frame, self.position(&frame.shard)));
        }
        capacity += self.shards.iter().map(|shard| shard.as_str().len()).sum::<usize>();

        let mut writer = Writer(Vec::with_capacity(capacity));
        writer.array(BATCH_FIELDS);
        writer.integer(format_version(protocol, is_signed));
        writer.integer(head.log_time.as_ms());
        writer.integer(head.witness.index);
        match date {
            Some(date) => {
                let mut both = [0; 40];
                both[..32].copy_from_slice(&head.witness.history);
                both[32..].copy_from_slice(&u64::from(date).to_be_bytes());
                writer.binary(&both);
            }
            None => writer.binary(&head.witness.history),
        }
        writer.array(self.shards.len());
        for shard in &self.shards {
            writer.text(shard.as_str());
        }
        writer.array(listed.len());
        for (frame, position) in listed {
            write_frame(&mut writer, frame, position);
        }
        let Writer(bytes) = writer;
        assert!(bytes.len() <= ENCODED_BYTES_MAX, "batch of {} bytes", bytes.len());
        bytes.into()
    }

    /// Returns the position of `shard` in the list, and adds it if it is new.
    fn position(&mut self, shard: &ShardKey) -> usize {
        let mut scanned = self.shards.iter().take(SCANNED_SHARDS);
        if let Some(position) = scanned.position(|known| known == shard) {
            return position;
        }
        let next = self.shards.len();
        if next >= SCANNED_SHARDS {
            if let Some(position) = self.positions.get(shard) {
                return *position;
            }
            self.positions.insert(shard.clone(), next);
        }
        self.shards.push(shard.clone());
        next
    }
}

fn write_frame(writer: &mut Writer, frame: &Frame, shard_position: usize) {
    writer.array(FRAME_FIELDS + usize::from(frame.signed.is_some()));
    writer.binary(frame.id.session.as_bytes());
    writer.integer(frame.id.serial);
    writer.integer(frame.settled);
    writer.integer(shard_position as u64);
    writer.binary(&frame.payload);
    match frame.valid_until {
        Some(until) => writer.integer(until.as_ms()),
        None => writer.nil(),
    }
    if let Some(CallSignature { frames, key, signature }) = frame.signed.as_deref() {
        writer.array(SIGNATURE_FIELDS);
        writer.integer((*frames).into());
        writer.binary(key);
        writer.binary(signature);
    }
}
