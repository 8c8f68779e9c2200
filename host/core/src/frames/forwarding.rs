//! Forwards frames (proposed writes) to the proposer, the node that makes the next batch. A
//! *forward* is one packet of frames. The *pool* holds the frames that await a decision.
//!
//! ```text
//!   sender:    pool -> stream of forwards -> proposer
//!   receiver:  next in its stream? -> pool, with no caller to answer
//!   sender:    the batch arrives through the log -> applied -> the caller is answered
//! ```
//!
//! The sender takes its frames back when the proposer changes or refuses them. During a stall, it
//! sends empty forwards, which the proposer refuses if one was lost. Without such evidence, it
//! repeats the frames only after a pause that grows with their size and with each attempt.
//!
//! After a shorter stall, the sender sends copies to all potential proposers. Each of them holds
//! its copy until it becomes the proposer.
//!
//! 1. The sender answers a forwarded frame when it applies the frame locally. No message from the
//!    receiver can make a frame accepted.
//! 2. Frames are proposed in the order in which they were forwarded. The receiver accepts only the
//!    next forward of a stream. A retransmission starts a new stream at the oldest outstanding
//!    frame. Frames that are decided twice as a result are applied once. There is one exception,
//!    for slow links: a small write may overtake the writes of other sessions, if its forward
//!    splits no call.
//! 3. The frames of one call may span several forwards, and all parts expire together at the
//!    receiver. If the first part expired earlier, the second part would be proposed first.
//! 4. A Byzantine node can fill only its own share of another node's memory, and only for a limited
//!    time.
//! 5. The id of a stream has a [tag](RequestTag), so that no node of another cluster accepts it.

mod incoming;
mod outgoing;

use std::time::Duration;

use quorate_driver_api::{BatchEncoder, BatchHead, DecodedBatch, Demand, HistoryHash, Now};
use quorate_replicator::{LogTime, NodeId, ProposeError};
use quorate_storage::Index;

use crate::calls::completion::Completion;
use crate::config::CoreConfig;
use crate::frames::hashed_frame::HashedFrame;
use crate::frames::pool::{Load, Pending, Pool};
use crate::frames::shared_links::Lane;
use crate::legacy;
use crate::peers::request_tag::RequestTag;
use crate::peers::sent::Sent;
use crate::peers::wire::{Forward, Packet, Refusal, Refused};
use incoming::{Incoming, Last};
use outgoing::Outgoing;

/// Maximum bytes forwarded but not yet decided; enough for several full batches.
const WINDOW_BYTES: usize = 4 << 20;

/// Maximum bytes of pending frames per forwarding node.
///
/// This is twice the sender's window, because the receiver may still hold frames that the sender
/// has seen decided or has abandoned. Every frame counts as at least 64 bytes, so this also bounds
/// the number of frames.
pub(crate) const HELD_BYTES_MAX: usize = 2 * WINDOW_BYTES;

/// Maximum time to hold another node's frames, regardless of the timeout it requests. The sender
/// retransmits stalled frames much earlier.
const HOLD_TIME_MAX: Duration = Duration::from_secs(60);

/// Marks a forward that has all frames of each client call in it. The frames of a call must keep
/// their order, so only such a forward may overtake earlier ones at the proposer.
///
/// The marker goes in the history hash field of the batch head, which a forward does not need.
/// Release 0.1.5 ignores it.
const WHOLE_CALLS: [u8; 32] = [1; 32];

/// Returns the header for a *forward*: a batch of frames that this node sends to the proposer. The
/// header never reaches the log, because the proposer encodes the frames again. Its hash field is
/// therefore free to carry the flag `has_whole_calls`.
///
/// `next_index` is the index that the sender applies next. `has_whole_calls` says that no client
/// call is split between this forward and another. The proposer may then put its small writes ahead
/// of earlier forwards, without reordering the frames of a call.
const fn head(next_index: Index, has_whole_calls: bool) -> BatchHead {
    let history = if has_whole_calls { WHOLE_CALLS } else { [0; 32] };
    BatchHead { log_time: LogTime::ZERO, witness: HistoryHash { index: next_index, history } }
}

/// Sends this node's frames to the proposer, and receives the frames of other nodes.
#[derive(Debug)]
pub(crate) struct Forwarder {
    node: NodeId,
    /// See [`CoreConfig::forward`].
    is_enabled: bool,
    /// See [`CoreConfig::witness_after`].
    copies_after: Duration,
    /// The index that this node applies next.
    pub(crate) next_index: Index,
    /// When the oldest forward was last decided.
    moved_at: Now,
    outgoing: Outgoing,
    incoming: Incoming,
    encoder: BatchEncoder,
}

impl Forwarder {
    pub(crate) fn new(config: &CoreConfig, seed: u64) -> Self {
        Self {
            node: config.node,
            is_enabled: config.forward,
            copies_after: config.witness_after,
            next_index: 0,
            moved_at: Now::ZERO,
            outgoing: Outgoing::new(seed),
            incoming: Incoming::default(),
            encoder: BatchEncoder::default(),
        }
    }

    /// Returns whether [`send`](Self::send) has frames to look after.
    pub(crate) fn has_work(pool: &Pool) -> bool {
        pool.has_idle() || pool.oldest_forward().is_some()
    }

    /// Forwards waiting frames to the proposer, if that is another node. Returns `true` if the
    /// proposer makes no progress with them.
    ///
    /// `demand` is the consensus engine's statement of which nodes may propose now. `tag`
    /// identifies the cluster. Packets go to `sends`, and answers for refused calls to `completed`.
    pub(crate) fn send(
        &mut self,
        now: Now,
        demand: Demand,
        tag: RequestTag,
        pool: &mut Pool,
        sends: &mut Vec<Sent>,
        completed: &mut Vec<Completion>,
    ) -> bool {
        let to = match demand {
            // Locally placed frames may be offered again, and later frames must not overtake them.
            Demand::At(_) if pool.placed() > 0 => return false,
            Demand::At(to) if !to.is_empty() => to,
            // This node now proposes the frames that it forwarded earlier.
            Demand::Here { .. } => {
                pool.take_back();
                return false;
            }
            Demand::At(_) | Demand::Nowhere => return false,
        };
        // A potential proposer holds the copies that it received, and does not forward them.
        if to.contains(&self.node) {
            pool.set_copies_aside(now);
        }
        if !self.is_enabled {
            pool.refuse_idle(&ProposeError::NotLeader { leader: to.first().copied() }, completed);
            return false;
        }
        // With fewer bytes outstanding, a retransmission may be due already.
        self.outgoing.set_bytes(pool.forwarded_bytes(), pool.share.rivals.groups);
        self.outgoing.patience = pool.patience.get();
        let has_moved = pool.take_moved();
        if has_moved {
            self.moved_at = now;
        }
        let is_stuck = self.outgoing.is_stuck(pool.oldest_forward(), has_moved, now);
        // After a stall or a change of proposer, send all undecided frames again in a new stream.
        if is_stuck || self.outgoing.to().first() != to.first() {
            pool.take_back();
            // Send to the first node only. The others get copies if the stream stalls.
            let copies_after = (to.len() > 1).then_some(self.copies_after);
            self.outgoing.restart(to[..1].to_vec(), copies_after, now);
        }
        self.outgoing.tag = tag;
        self.fill_window(now, pool, sends);
        if to.len() > 1 {
            // A client that trusts no single node sends its frames to the proposer, too.
            pool.release_idle();
        }
        // Start the timeout of the forwards that were just sent.
        self.outgoing.is_stuck(pool.oldest_forward(), false, now);
        self.outgoing.set_bytes(pool.forwarded_bytes(), pool.share.rivals.groups);
        // During a stall, send an empty forward. The proposer refuses it if it has missed an
        // earlier one, which reveals the loss.
        let probe = self.outgoing.probe(now);
        if let Some((stream, number)) = probe {
            let (batch, within) = (
                self.encoder.encode(legacy::FIRST, &head(0, false), None, [].iter()),
                Duration::ZERO,
            );
            sends.push(Sent::to_one(
                to[0],
                Packet::Forward(Forward { stream, number, within, batch }),
            ));
        }
        let copy_stream = self.outgoing.copy_stream(now);
        if let Some(stream) = copy_stream {
            self.send_copies(now, stream, &to[1..], pool, sends);
        }
        // While other groups send large writes, the proposer serves the groups one after another,
        // so a delay is normal. If this node reported it, the validators could conclude that the
        // proposer withholds frames.
        let is_excused = pool.share.rivals.groups > 0 && self.outgoing.is_in_time(now);
        let is_late = self.outgoing.take_report(now)
            || is_stuck
            || probe.is_some() && !is_excused
            || copy_stream.is_some();
        is_late && now >= self.moved_at + self.outgoing.patience
    }

    /// Forwards idle (not yet sent) frames until the *window* is full, which is the limit on the
    /// bytes that are forwarded but undecided.
    fn fill_window(&mut self, now: Now, pool: &mut Pool, sends: &mut Vec<Sent>) {
        while pool.has_idle() && self.outgoing.may_send(now) {
            let is_full = pool.forwarded_bytes() >= pool.pace.window_bytes().min(WINDOW_BYTES);
            // On a slow link, small writes go first, even if the window is full.
            let mut frames = pool.take_passing(is_full);
            if frames.is_empty() && !is_full {
                // The closure says that no frame must be dropped as harmful.
                frames = pool.take_batch(Lane::Forwards, |_, _| false);
            }
            if frames.is_empty() {
                break;
            }
            // Frames have no deadline if no caller waits for them any more.
            let Some(deadline) = pool.deadline(&frames) else { continue };
            let batch = self.encoder.encode(
                legacy::FIRST,
                &head(self.next_index, pool.are_whole_calls(&frames)),
                None,
                frames.iter().map(Pending::frame),
            );
            let is_fresh = pool.is_fresh_and_single(&frames);
            let (stream, number) = self.outgoing.next(pool.forward(frames), is_fresh);
            let within = deadline.saturating_sub(now);
            // Time this forward, to estimate the speed of the link.
            pool.begin_sample(now);
            self.outgoing.set_timeout(within, now);
            let packet = Packet::Forward(Forward { stream, number, within, batch });
            sends.push(Sent { to: self.outgoing.to().to_vec(), urgent: false, packet });
        }
    }

    /// Sends copies of all outstanding frames to the other potential proposers, so that no single
    /// proposer can withhold them.
    ///
    /// `stream` is the id under which the copies are numbered, from 0. Forwards for which no caller
    /// waits any more are left out.
    fn send_copies(
        &mut self,
        now: Now,
        stream: u64,
        to: &[NodeId],
        pool: &Pool,
        sends: &mut Vec<Sent>,
    ) {
        let to: Vec<_> = to.iter().copied().filter(|it| *it != self.node).collect();
        let mut number = 0;
        for frames in pool.open_forwards() {
            let Some(deadline) = pool.deadline(frames.iter().copied()) else { continue };
            let has_whole_calls = false;
            let batch = self.encoder.encode(
                legacy::FIRST,
                &head(self.next_index, has_whole_calls),
                None,
                frames.into_iter().map(Pending::frame),
            );
            let within = deadline.saturating_sub(now);
            let packet = Packet::Forward(Forward { stream, number, within, batch });
            sends.push(Sent { to: to.clone(), urgent: false, packet });
            number += 1;
        }
    }

    /// Handles another node's refusal of a forward.
    pub(crate) fn refused(
        &mut self,
        now: Now,
        from: NodeId,
        refused: Refused,
        pool: &mut Pool,
        completed: &mut Vec<Completion>,
    ) {
        if !self.outgoing.is_open(refused.stream) || !self.outgoing.to().contains(&from) {
            return;
        }
        // Callers do not learn of a full disk, because a full leader steps down if another node can
        // do better. Otherwise the disk soon has free space, or this node refuses new frames
        // itself.
        if let Refusal::Overloaded(resource, limit) = refused.why
            && let Some(number) = self.outgoing.fresh(refused.number)
        {
            pool.refuse(number, &ProposeError::Overloaded { resource, limit }, completed);
        }
        pool.take_back();
        let is_overloaded = matches!(refused.why, Refusal::Overloaded(..) | Refusal::StorageFull);
        self.outgoing.refused(is_overloaded, now);
    }

    /// Returns what this node does with the frames of other nodes.
    pub(crate) fn intake(&self, demand: &Demand, proposer: Option<NodeId>) -> Intake {
        match demand {
            Demand::Here { .. } => Intake::Propose,
            Demand::At(nodes) if nodes.contains(&self.node) => Intake::Hold,
            Demand::Nowhere if proposer == Some(self.node) => Intake::Propose,
            Demand::At(_) | Demand::Nowhere => Intake::Refuse { proposer },
        }
    }

    /// Adds the frames of a forward to the pool, or returns the refusal to send.
    ///
    /// `admit` gets the frames and their sender's load, and returns the frames to keep. They get no
    /// answer, because the sender learns their outcome by applying them.
    pub(crate) fn receive(
        &mut self,
        now: Now,
        from: NodeId,
        forward: &Forward,
        (intake, tag): (Intake, RequestTag),
        pool: &mut Pool,
        admit: impl FnOnce(DecodedBatch, Load) -> Result<Vec<HashedFrame>, Refusal>,
    ) -> Option<Sent> {
        let Forward { stream, number, within, .. } = *forward;
        let frames = self.unpack(from, forward, intake, tag);
        let may_pass = frames.as_ref().is_ok_and(|it| it.head.witness.history == WHOLE_CALLS);
        let frames = match frames.and_then(|frames| admit(frames, pool.load(Some(from)))) {
            Ok(frames) => frames,
            Err(why) => {
                self.incoming.refused(from);
                return Some(Sent::to_one(from, Packet::Refused(Refused { stream, number, why })));
            }
        };
        let (Some(first), Some(last)) = (frames.first(), frames.last()) else {
            self.incoming.taken(from, stream, number, None);
            return None;
        };
        let previous = self.incoming.before(from, number, first.frame.id.session);
        let session = last.frame.id.session;
        let until = now + within.min(HOLD_TIME_MAX);
        let call = pool.add_copies(frames, (from, may_pass), previous, until, now);
        if intake == Intake::Propose {
            pool.adopt_copies();
        }
        self.incoming.taken(from, stream, number, Some(Last { session, call }));
        None
    }

    fn unpack(
        &self,
        from: NodeId,
        forward: &Forward,
        intake: Intake,
        tag: RequestTag,
    ) -> Result<DecodedBatch, Refusal> {
        if let Intake::Refuse { proposer } = intake {
            return Err(Refusal::NotLeader(proposer));
        }
        // An open stream keeps its tag.
        let is_foreign = forward.number == 0 && !tag.admits(forward.stream);
        if is_foreign || !self.incoming.is_next(from, forward.stream, forward.number) {
            return Err(Refusal::Gap);
        }
        // Only a faulty node sends a malformed batch. Refuse it and the rest of its stream.
        DecodedBatch::decode(&forward.batch).map_err(|_| Refusal::Gap)
    }

    /// Returns when [`send`](Self::send) has to retransmit or resume.
    pub(crate) fn wake_at(&self, now: Now, demand: &Demand, pool: &Pool) -> Option<Now> {
        // Waking to retransmit is useless while no proposer is known.
        let can_forward = matches!(demand, Demand::At(to) if !to.is_empty());
        let is_open = pool.oldest_forward().is_some();
        self.outgoing.wake_at(pool.has_idle(), is_open, now).filter(|_| can_forward)
    }

    /// Ends the stream of forwards, because the pool has dropped their frames.
    pub(crate) fn end_stream(&mut self) {
        self.outgoing.restart(Vec::new(), None, Now::ZERO);
    }

    pub(crate) fn shrink(&mut self) {
        self.encoder = BatchEncoder::default();
    }
}

/// What a node does with the frames that other nodes forward to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intake {
    /// Propose them.
    Propose,
    /// Hold them as copies, because this node may have to propose them later.
    Hold,
    /// Refuse them, and name the proposer.
    Refuse { proposer: Option<NodeId> },
}

#[cfg(test)]
mod tests {
    use quorate_replicator::Resource;

    use super::*;
    use crate::calls::completion::ResponderId;
    use crate::testing::{LATER, config, large_frame, node, pool_with};

    /// Returns the forwards that are sent at `ms`, and whether they stall.
    fn send(
        forwarder: &mut Forwarder,
        pool: &mut Pool,
        ms: u64,
        proposers: &[u64],
    ) -> (Vec<(NodeId, Forward)>, bool) {
        let (now, mut sends) = (Duration::from_millis(ms), Vec::new());
        let demand = Demand::At(proposers.iter().copied().map(node).collect());
        let is_stalled =
            forwarder.send(now, demand, RequestTag::default(), pool, &mut sends, &mut Vec::new());
        let forwards = sends.into_iter().map(|sent| match sent.packet {
            Packet::Forward(forward) => (sent.to[0], forward),
            other => panic!("{other:?}"),
        });
        (forwards.collect(), is_stalled)
    }

    #[test]
    fn stalled_frames_go_to_the_other_proposers_and_are_then_retransmitted() {
        let (mut forwarder, mut pool) = (Forwarder::new(&config(), 0), pool_with(1..=2));
        let mut recipients = |ms| {
            let (forwards, is_stalled) = send(&mut forwarder, &mut pool, ms, &[2, 3]);
            (forwards.iter().map(|(to, _)| to.number()).collect::<Vec<_>>(), is_stalled)
        };
        assert_eq!(recipients(0), (vec![2], false));
        assert_eq!(recipients(99), (vec![], false));
        assert_eq!(recipients(100), (vec![3], true));
        assert_eq!(recipients(1000), (vec![2], true));
    }

    #[test]
    fn overload_fails_a_frame_only_if_no_other_node_can_have_it() {
        let (resource, limit) = (Resource::Frames, 1);
        let failed =
            Completion::Propose(ResponderId(1), Err(ProposeError::Overloaded { resource, limit }));
        for (proposers, expected) in [(&[2][..], vec![failed]), (&[2, 3], vec![])] {
            let (mut forwarder, mut pool) = (Forwarder::new(&config(), 0), pool_with(1..=1));
            let Forward { stream, number, .. } =
                send(&mut forwarder, &mut pool, 0, proposers).0[0].1;
            let refused = Refused { stream, number, why: Refusal::Overloaded(resource, limit) };
            let mut completed = Vec::new();
            forwarder.refused(Now::ZERO, node(2), refused, &mut pool, &mut completed);
            assert_eq!(completed, expected);
        }
    }

    #[test]
    fn large_frame_is_sent_again_only_if_a_probe_shows_its_loss() {
        for is_lost in [false, true] {
            let (mut sender, mut receiver) =
                (Forwarder::new(&config(), 0), Forwarder::new(&config(), 1));
            let (mut pool, mut held, mut sent) = (Pool::default(), Pool::default(), 0);
            pool.add_one(large_frame(1), ResponderId(1), LATER);
            for ms in (0..5000).step_by(500) {
                for (_, forward) in send(&mut sender, &mut pool, ms, &[2]).0 {
                    sent += forward.batch.len() / 500_000;
                    let (now, intake) =
                        (Duration::from_millis(ms), (Intake::Propose, RequestTag::default()));
                    if (ms > 0 || !is_lost)
                        && let Some(answer) =
                            receiver.receive(now, node(1), &forward, intake, &mut held, |_, _| {
                                Ok(Vec::new())
                            })
                        && let Packet::Refused(refused) = answer.packet
                    {
                        sender.refused(now, node(2), refused, &mut pool, &mut Vec::new());
                    }
                }
            }
            assert_eq!(sent, 1 + usize::from(is_lost));
        }
    }

    #[test]
    fn refusal_closes_the_stream_until_it_starts_over() {
        let (mut sent, _) = send(&mut Forwarder::new(&config(), 0), &mut pool_with(1..=1), 0, &[2]);
        let (_, forward) = sent.remove(0);
        let (mut receiver, mut pool) = (Forwarder::new(&config(), 0), Pool::default());
        let is_accepted = |number| {
            let forward = Forward { number, ..forward.clone() };
            let admit =
                |batch: DecodedBatch, _| Ok(batch.frames.into_iter().map(Into::into).collect());
            let intake = (Intake::Hold, RequestTag::default());
            receiver.receive(Now::ZERO, node(3), &forward, intake, &mut pool, admit).is_none()
        };
        assert_eq!([0, 1, 3, 2, 0].map(is_accepted), [true, true, false, false, true]);
        assert!(pool.oldest_copy_at().is_some() && !pool.has_idle());
    }
}
