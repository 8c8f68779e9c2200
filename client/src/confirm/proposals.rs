//! Proposes frames through all validators, and compares their decisions and replies.
//!
//! Every validator gets a copy of the frame, and the session applies only one copy. A node that
//! gets its copy late no longer has the reply if the reply was long. Honest nodes therefore give at
//! most two different answers: with and without the reply. They have more than two thirds of the
//! voting power, so one of these answers has more than a third, which confirms it.
//!
//! Whether a node refuses a frame can depend on its state, so one node may propose a frame that the
//! others refuse. The client therefore returns a refusal only if every node that received the frame
//! has refused it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use quorate_replicator::support::Backoff;
use quorate_replicator::support::frozen_text::FrozenText;
use quorate_replicator::{Decision, Frame, FrameRole, NodeId, Proof, ProposeError};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::validators::{RETRY_PAUSE, Validators};
use crate::call::Unanswered;
use crate::link::Link;
use crate::links::NoLink;
use crate::protocol::{self, Request};
use crate::trust::Decisions;

/// How long confirmed accepts wait for their proofs. A malicious node could otherwise stall the
/// call by delaying the check of its proof.
const PROOF_TIMEOUT: Duration = Duration::from_secs(1);

/// The pauses after a node has refused a call. Each retry sends all frames again.
const RETRIES: Backoff = Backoff::new(RETRY_PAUSE, Duration::from_secs(4));

/// The decisions that one node reports for the frames of a call.
type Report = (Arc<Link>, Vec<Decision>);

impl Validators {
    /// Proposes through all validators. `unknown` has a timeout for each frame, and is returned
    /// with the confirmed decisions filled in.
    pub(crate) async fn propose<T: DeserializeOwned + Decisions>(
        &self,
        request: &Request,
        deadline: Instant,
        mut unknown: T,
    ) -> Result<T, ProposeError> {
        self.ready(deadline).await.map_err(|no_link| match no_link {
            NoLink::Closed => ProposeError::Closed { submitted: false },
            NoLink::Unreachable(problem) => ProposeError::Unreachable { problem },
        })?;
        let reports = self.unless_closed(self.gather::<T>(request, deadline)).await;
        let reports = reports.ok_or(ProposeError::Closed { submitted: true })??;
        let proofs_until = Instant::now() + PROOF_TIMEOUT;
        for (at, (frame, decision)) in
            request.proven_frames().iter().zip(unknown.decisions()).enumerate()
        {
            *decision = self.agreed(&reports, at).cloned().unwrap_or(Decision::Timeout);
            let agreeing = Vec::from_iter(reports.iter().filter(|it| it.1[at] == *decision));
            if let Decision::Accept(commit) = decision {
                commit.proof = self.first_proof((at, frame), agreeing, proofs_until).await;
            }
        }
        Ok(unknown)
    }

    /// Sends a proposal to all nodes, and collects their reports until these confirm all decisions
    /// or an error, or until the deadline.
    ///
    /// A report is one node's decisions for all frames. The returned reports may be too few to
    /// confirm anything. `T` is the type of a node's answer: one decision, or a list of them.
    async fn gather<T: DeserializeOwned + Decisions>(
        &self,
        request: &Request,
        deadline: Instant,
    ) -> Result<Vec<Report>, ProposeError> {
        // The nodes that may still propose the frames: they were sent the request and have not
        // answered, or their error leaves the outcome unknown.
        let holders = Mutex::new(BTreeSet::new());
        let holders = || holders.lock();
        let ask = |node, pause| {
            self.ask_noting(node, request, (pause, deadline), move || _ = holders().insert(node))
        };
        let mut asked = FuturesUnordered::from_iter(
            self.nodes().into_iter().map(|node| ask(node, Duration::ZERO)),
        );
        let (frames, mut reports, mut errors) =
            (request.proven_frames(), Vec::new(), BTreeMap::new());
        // `Invalid` promises that nothing was proposed, so it must wait until no node holds the
        // frames.
        let is_final = |error: &ProposeError| {
            !matches!(error, ProposeError::Invalid { .. }) || holders().is_empty()
        };
        // Do not retry in the last quarter of the timeout, because the answer would come too late.
        let last_retry = deadline - deadline.saturating_duration_since(Instant::now()) / 4;
        let mut pauses = BTreeMap::new();
        while let Ok(Some(answer)) = timeout_at(deadline, asked.next()).await {
            let (body, link) = match answer {
                Ok(answer) => answer,
                Err(Unanswered::TooLarge(size)) => return Err(protocol::too_large(size)),
                Err(_) => continue,
            };
            // This answer replaces the node's earlier one.
            errors.remove(&link.node);
            holders().remove(&link.node);
            match protocol::decode::<Result<T, ProposeError>>(&body) {
                Ok(Ok(mut decided)) => {
                    let decisions = decided.decisions();
                    // Ignore a report with the wrong number of decisions.
                    reports.extend(
                        (decisions.len() == frames.len()).then(|| (link, decisions.to_vec())),
                    );
                    if (0..frames.len()).all(|at| self.agreed(&reports, at).is_some()) {
                        return Ok(reports);
                    }
                }
                Ok(Err(error)) => {
                    holders().extend(error.may_commit().then_some(link.node));
                    errors.insert(link.node, error);
                    let error = self.final_error(&errors, frames).filter(is_final);
                    // End the call on an agreed error, unless the refusal is only temporary.
                    if let Some(error) = error.filter(|error| !may_pass(error)) {
                        // The session may have ended between two copies of a frame. A proof that
                        // one copy was decided therefore outweighs the error.
                        return if self.proves_any(frames, &reports).await {
                            Ok(reports)
                        } else {
                            Err(error)
                        };
                    }
                    // Ask this node again, after a pause that grows with each of its errors.
                    let pause = pauses.entry(link.node).or_insert(RETRIES).pause();
                    if Instant::now() + pause < last_retry {
                        asked.push(ask(link.node, pause));
                    }
                }
                Err(malformed) => {
                    tracing::warn!(node = %link.node, "cannot decode the answer: {malformed}")
                }
            }
        }
        // Nothing was confirmed in time. Return even a temporary refusal now, but only at the
        // deadline, because the caller may then retry under a new frame id.
        if let Some(error) = self.final_error(&errors, frames).filter(is_final)
            && !self.proves_any(frames, &reports).await
        {
            sleep_until(deadline).await;
            return Err(error);
        }
        for (node, error) in errors {
            tracing::warn!(%node, error = ?error.to_string(), "a write is not confirmed");
        }
        Ok(reports)
    }

    /// Returns the confirmed decision on the frame at the place `at`, if there is one.
    fn agreed<'a>(&self, reports: &'a [Report], at: usize) -> Option<&'a Decision> {
        reports.iter().map(|(_, decisions)| &decisions[at]).find(|decision| {
            let agreeing = reports.iter().filter(|it| it.1[at] == **decision);
            matches!(decision, Decision::Accept(_) | Decision::Reject(_))
                && self.include_honest(agreeing.map(|(link, _)| link.node))
        })
    }

    /// Returns the error with which to end the call, if enough nodes report one that is final. An
    /// overload is never final, because another node may still propose the frames.
    ///
    /// `errors` has the latest error of each node. "Enough" is a quorum with the same error. If the
    /// call only closes a session, one honest report that the session has ended is enough.
    fn final_error(
        &self,
        errors: &BTreeMap<NodeId, ProposeError>,
        frames: &[Frame],
    ) -> Option<ProposeError> {
        let is_close = matches!(frames, [only] if only.role() == FrameRole::CloseSession);
        errors.values().find_map(|error| {
            let agreeing = || errors.iter().filter(|it| it.1 == error).map(|it| *it.0);
            match error {
                ProposeError::SessionEnded if is_close && self.include_honest(agreeing()) => {
                    Some(error.clone())
                }
                _ if !self.is_quorum(agreeing()) => None,
                ProposeError::SessionEnded
                | ProposeError::TooLarge { .. }
                | ProposeError::Invalid { .. } => Some(error.clone()),
                ProposeError::Faulted { cause, .. } => {
                    // Another node may have proposed its copy, so the outcome is unknown.
                    Some(ProposeError::Faulted { cause: cause.clone(), submitted: true })
                }
                _ => None,
            }
        })
    }

    /// Returns whether some node proves that one of the mutations was decided.
    async fn proves_any(&self, frames: &[Frame], reports: &[Report]) -> bool {
        let until = Instant::now() + PROOF_TIMEOUT;
        for (at, frame) in frames.iter().enumerate() {
            if frame.role() == FrameRole::Mutation
                && self.first_proof((at, frame), Vec::from_iter(reports), until).await.is_some()
            {
                return true;
            }
        }
        false
    }

    /// Returns the first valid proof of a frame. No node has one for a frame that has left the log.
    async fn first_proof(
        &self,
        (at, frame): (usize, &Frame),
        reports: Vec<&Report>,
        until: Instant,
    ) -> Option<Proof> {
        let mut checks = FuturesUnordered::new();
        for (link, decisions) in reports {
            checks.push(async move {
                let mut commit = decisions[at].clone().accepted()?;
                let path = commit.proof.take()?.to_bytes();
                self.trust.verify(frame, &mut commit, &path, link, PROOF_TIMEOUT).await.ok()?;
                commit.proof
            });
        }
        loop {
            if let Some(proof) = timeout_at(until, checks.next()).await.ok()?? {
                return Some(proof);
            }
        }
    }
}

/// Returns whether a refusal is temporary: the group may accept the command later.
///
/// A caller would retry the command under a new frame id, while a malicious node could still
/// propose the old frame, so the command could run twice. The call therefore retries the same frame
/// itself, and returns the refusal only at its deadline.
fn may_pass(error: &ProposeError) -> bool {
    let ProposeError::Invalid { reason } = error else { return false };
    // `FrozenText` lists the messages whose wording never changes, so that clients can match them.
    FrozenText::parse(reason) == Some(FrozenText::NotActive)
}
