//! The node's side of proofs, which link an accepted frame to a header that a quorum signed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_certificate::FrameProofs;
use quorate_replicator::{Backend, Decision, GroupId};
use tokio::sync::OnceCell;

use crate::protocol::{self, Height, SENT_HEIGHT_BYTES_MAX, SENT_HEIGHTS_MAX};

/// Number of cached batches. The calls that share a batch need it at almost the same time.
const BATCHES_MAX: usize = 16;

/// The group and index of a batch.
type BatchKey = (GroupId, u64);

/// A lazily prepared batch. It stays empty if the node cannot prove the batch.
pub(crate) type PreparedBatch = Arc<OnceCell<Batch>>;

/// Builds proofs for accepted frames.
#[derive(Debug)]
pub(crate) struct Proofs {
    backend: Arc<dyn Backend>,
    /// Shared by all calls on all lanes.
    newest: Mutex<VecDeque<(BatchKey, PreparedBatch)>>,
}

/// A decided batch with the proofs of its frames.
#[derive(Debug)]
pub(crate) struct Batch {
    height: Height,
    frames: FrameProofs,
}

impl Proofs {
    pub(crate) fn new(backend: Arc<dyn Backend>) -> Self {
        Self { backend, newest: Mutex::default() }
    }

    /// Attaches a proof to each accept, if available. Returns the batches of the accepts.
    pub(crate) async fn add(&self, decisions: &mut [Decision]) -> Vec<PreparedBatch> {
        let mut batches: Vec<(BatchKey, PreparedBatch)> = Vec::new();
        for decision in decisions {
            let Decision::Accept(commit) = decision else { continue };
            let key = (commit.position.group, commit.position.index);
            if batches.last().is_none_or(|(last, _)| *last != key) {
                batches.push((key, self.batch(key).await));
            }
            let batch = batches.last().and_then(|(_, batch)| batch.get());
            let proof = batch.and_then(|batch| batch.frames.proof(commit.position.slot));
            // The client already has the payload.
            let proof = proof.and_then(|proof| proof.encode_without_payload());
            commit.proof = proof.map(|proof| Bytes::from(proof).into());
        }
        batches.into_iter().map(|(_, batch)| batch).collect()
    }

    /// Returns a batch, and prepares it unless it is cached.
    async fn batch(&self, key: BatchKey) -> PreparedBatch {
        let cell = {
            let mut newest = self.newest.lock();
            match newest.iter().rev().find(|(known, _)| *known == key) {
                Some((_, cell)) => Arc::clone(cell),
                None => {
                    let cell = Arc::new(OnceCell::new());
                    newest.push_back((key, Arc::clone(&cell)));
                    if newest.len() > BATCHES_MAX {
                        newest.pop_front();
                    }
                    cell
                }
            }
        };
        let (group, index) = key;
        let made = cell.get_or_try_init(async || {
            let decided = self.backend.admin().decided(group, index).await;
            let decided = decided.map_err(|error| error.to_string())?;
            let frames = FrameProofs::new(&decided.body).ok_or("the batch has no frames")?;
            let height = Height { group, index, head: decided.head, proof: decided.proof };
            Ok::<_, String>(Batch { height, frames })
        });
        if let Err(problem) = made.await {
            tracing::warn!(%group, index, "replying to a proposal without a proof: {problem}");
        }
        cell
    }
}

/// The heights already sent on a lane. Messages must be sent in the order of their creation.
#[derive(Debug, Default)]
pub(crate) struct Lane(Mutex<LaneHeights>);

#[derive(Debug, Default)]
struct LaneHeights {
    sent: BTreeSet<BatchKey>,
    /// Oldest first, with their sizes.
    order: VecDeque<(BatchKey, usize)>,
    bytes: usize,
}

impl Lane {
    /// Returns a message for each height of `batches` that was not yet sent on this lane.
    pub(crate) fn unsent_heights(&self, batches: &[PreparedBatch]) -> Vec<Bytes> {
        let mut lane = self.0.lock();
        let mut unsent_heights = Vec::new();
        for Batch { height, .. } in batches.iter().filter_map(|batch| batch.get()) {
            let key = (height.group, height.index);
            if !lane.sent.insert(key) {
                continue;
            }
            lane.order.push_back((key, height.size()));
            lane.bytes += height.size();
            while lane.order.len() > SENT_HEIGHTS_MAX || lane.bytes > SENT_HEIGHT_BYTES_MAX {
                let Some((oldest, bytes)) = lane.order.pop_front() else { break };
                lane.sent.remove(&oldest);
                lane.bytes -= bytes;
            }
            unsent_heights.push(protocol::height(height));
        }
        unsent_heights
    }
}
