//! The metadata of a checkpoint, and its encoding.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::error::CheckpointError;
use super::summary::Summary;
use crate::Index;

const FORMAT: u32 = 2;
/// The first format, which has no node-local metadata.
const FORMAT_1: u32 = 1;

/// The metadata of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointMeta {
    /// The last index that the checkpoint includes.
    pub index: Index,
    /// The host's metadata about replicated state, such as position and log time.
    pub position: Bytes,
    /// The host's node-local metadata, for example about its log. Never sent to other nodes.
    pub own: Bytes,
    /// The engine's mark that was delivered with that index.
    pub mark: Bytes,
    /// The history hash up to `index`.
    pub state: [u8; 32],
    /// A log block that was durable at the time, from
    /// [`LogReader::durable_lsn`](crate::LogReader::durable_lsn).
    pub log_watermark: u64,
}

/// The on-disk form of a checkpoint's metadata.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    format: u32,
    index: u64,
    position: Bytes,
    mark: Bytes,
    state: [u8; 32],
    log_watermark: u64,
    summary: Summary,
    /// Since format 2.
    #[serde(default)]
    own: Bytes,
}

pub(super) fn encode_meta(meta: &CheckpointMeta, summary: &Summary) -> Vec<u8> {
    let CheckpointMeta { index, position, own, mark, state, log_watermark } = meta.clone();
    let (format, summary) = (FORMAT, *summary);
    let stored = Stored { format, index, position, mark, state, log_watermark, summary, own };
    rmp_serde::to_vec(&stored).expect("plain fields can be encoded")
}

pub(super) fn decode_meta(
    bytes: &[u8],
    path: &str,
) -> Result<(CheckpointMeta, Summary), CheckpointError> {
    let damaged = |what: String| CheckpointError::Damaged { path: path.to_owned(), what };
    // The format number comes first, so that it is readable in every later format.
    let format: u32 = match bytes {
        [first, second, ..] if first & 0xf0 == 0x90 && *second < 0x80 => u32::from(*second),
        _ => return Err(damaged("its metadata is invalid".to_owned())),
    };
    if !(FORMAT_1..=FORMAT).contains(&format) {
        return Err(CheckpointError::Newer { path: path.to_owned(), format, known: FORMAT });
    }
    let stored: Stored = rmp_serde::from_slice(bytes)
        .map_err(|error| damaged(format!("its metadata is invalid: {error}")))?;
    let Stored { format: _, index, position, mark, state, log_watermark, summary, own } = stored;
    Ok((CheckpointMeta { index, position, own, mark, state, log_watermark }, summary))
}
