//! Proposes consecutive lines of an import until each is answered.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use quorate::error::ProposeError;
use quorate::frame::{Moved, Signer};
use quorate::plugin::Backend;
use quorate::{Commit, Decision, ErrorKind, Frame, ShardKey};
use tokio::time::Instant;

use super::retry::{BACKOFF, chunk_timeout};
use crate::exit::Failure;

/// Frames that are proposed together, in the order of their serials.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub(super) frames: Vec<Frame>,
    /// Total size of the payloads.
    pub(super) bytes: usize,
    pub(super) keys: HashSet<(ShardKey, String)>,
}

#[derive(Debug)]
pub(super) struct ChunkResult {
    pub(super) outcomes: Vec<(u64, Outcome)>,
    pub(super) keys: HashSet<(ShardKey, String)>,
    pub(super) timeouts: u64,
}

#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) answer: Answer,
    /// From the first attempt to the answer.
    pub(super) took: Duration,
}

#[derive(Debug)]
pub(super) enum Answer {
    Accepted(Commit),
    Rejected(String),
}

impl Chunk {
    /// Proposes until every frame is answered. Retries are safe: they keep the ids and the order.
    pub(super) async fn propose(
        self,
        backend: Arc<dyn Backend>,
        signer: Option<Arc<Signer>>,
        within: Duration,
    ) -> Result<ChunkResult, Failure> {
        let begun = Instant::now();
        let Self { frames, keys, bytes, .. } = self;
        let mut outcomes: Vec<Option<Outcome>> = frames.iter().map(|_| None).collect();
        let mut timeouts = 0;
        let mut backoff = BACKOFF;
        let mut retry_until = begun + within;
        // When a call is refused as invalid, the error does not say which frame is bad. The number
        // of frames per call is then halved until the bad frame is sent alone.
        let mut frames_per_call = frames.len();
        loop {
            let open: Vec<usize> = (0..frames.len())
                .filter(|at| outcomes[*at].is_none())
                .take(frames_per_call)
                .collect();
            if open.is_empty() {
                break;
            }
            let mut offered: Vec<_> = open.iter().map(|at| frames[*at].clone()).collect();
            sign(signer.as_deref(), &mut offered)?;
            let mut answered = |at: usize, answer| {
                outcomes[at] = Some(Outcome { answer, took: begun.elapsed() });
                retry_until = Instant::now() + within;
            };
            let waiting_for =
                match backend.propose_many(offered, within.min(chunk_timeout(bytes))).await {
                    Ok(decisions) => {
                        let before = timeouts;
                        for (at, decision) in open.into_iter().zip(decisions) {
                            match decision {
                                Decision::Accept(commit) => answered(at, Answer::Accepted(commit)),
                                Decision::Reject(why) if Moved::from_rejection(&why).is_some() => {
                                    return Err(Failure::service(format!(
                                        "{} has moved to another group during the import; the \
                                         imported lines remain; start over with --anew",
                                        frames[at].shard
                                    )));
                                }
                                Decision::Reject(why) => {
                                    answered(at, Answer::Rejected(why.to_string()))
                                }
                                Decision::Timeout | Decision::Undecided => timeouts += 1,
                            }
                        }
                        if timeouts == before {
                            backoff.reset();
                            frames_per_call = frames.len().min(2 * frames_per_call);
                            continue;
                        }
                        "no decision in time".to_string()
                    }
                    Err(error @ (ProposeError::TooLarge { .. } | ProposeError::Invalid { .. })) => {
                        if open.len() == 1 {
                            answered(open[0], Answer::Rejected(error.to_string()));
                        }
                        frames_per_call = open.len().div_ceil(2);
                        continue;
                    }
                    Err(error) if error.kind() == ErrorKind::Unavailable => error.to_string(),
                    Err(error) => {
                        return Err(Failure::service(format!(
                            "{error}; run the same command again to resume"
                        )));
                    }
                };
            if Instant::now() > retry_until {
                // A verifying client never accepts a decision whose proof has been trimmed.
                return Err(Failure::service(format!(
                    "no frame was answered for {} s: {waiting_for}; run the same command again to \
                     resume. If the cluster answers other clients, its logs may no longer hold \
                     the proofs of earlier lines; then start over with --anew",
                    within.as_secs_f64()
                )));
            }
            tokio::time::sleep(backoff.pause()).await;
        }
        let outcomes = frames.iter().zip(outcomes).map(|(frame, outcome)| {
            (frame.id.serial, outcome.expect("the loop ends when all are answered"))
        });
        Ok(ChunkResult { outcomes: outcomes.collect(), keys, timeouts })
    }
}

/// Signs the frames of one call, if the cluster requires signatures.
pub(super) fn sign(signer: Option<&Signer>, frames: &mut [Frame]) -> Result<(), Failure> {
    signer.map_or(Ok(()), |signer| signer.sign(frames)).map_err(Failure::service)
}
