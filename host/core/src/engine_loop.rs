//! Drives the engine: queues its inputs, runs its timers, and holds back the output that must wait.
//!
//! The *engine* is the consensus protocol of one group, written as a state machine without I/O.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_driver_api::{
    Deliver, Delivery, Engine, Input, Message, Now, Outgoing, Output, Placed, RetainedLog, Verdict,
};
use quorate_replicator::NodeId;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::planted;
use quorate_storage::{Body, Entry, Index, Seq};

use crate::peers::oversized::Oversized;
use crate::peers::sent::Sent;
use crate::peers::wire::Packet;
use crate::time::timers::Timers;

#[derive(Debug)]
pub(crate) struct EngineLoop {
    engine: Box<dyn Engine>,
    out: Output,
    /// Inputs queued since the last turn. The core steps the engine only during a turn, where
    /// panics are caught.
    inputs: VecDeque<Input>,
    /// The nodes that the transport suspects to have died, and that have sent no message since.
    hints: Vec<NodeId>,
    congestion: Vec<(NodeId, bool)>,
    timers: Timers,
    /// Sends and deliveries that wait for a write (R2).
    sends: Vec<Outgoing>,
    deliveries: VecDeque<Delivery>,
    /// Candidates whose predecessors are not all applied (R10).
    checks: Vec<(u64, Entry)>,
    /// Nodes whose replica of this group has stopped, although their process is still running.
    stopped_peers: BTreeSet<NodeId>,
    pub(crate) oversized: Option<Box<Oversized>>,
    pub(crate) may_members_lie: bool,
}

impl EngineLoop {
    /// Takes over an engine, with the output that it produced when it was opened.
    pub(crate) fn new(engine: Box<dyn Engine>, out: Output) -> Self {
        Self {
            may_members_lie: engine.doubts_log_time(),
            engine,
            out,
            inputs: VecDeque::new(),
            hints: Vec::new(),
            congestion: Vec::new(),
            timers: Timers::new(),
            sends: Vec::new(),
            deliveries: VecDeque::new(),
            checks: Vec::new(),
            stopped_peers: BTreeSet::new(),
            oversized: None,
        }
    }

    /// Returns the engine, for queries.
    pub(crate) fn get(&self) -> &dyn Engine {
        &*self.engine
    }

    /// Returns the sequence number of the engine's last write.
    pub(crate) fn last_seq(&self) -> Seq {
        self.out.last_seq()
    }

    /// Queues an input for [`run_inputs`](Self::run_inputs).
    pub(crate) fn queue(&mut self, input: Input) {
        self.inputs.push_back(input);
    }

    /// Queues a message. It also shows that its sender's replica is running.
    pub(crate) fn queue_message(&mut self, from: NodeId, message: Message) {
        if self.stopped_peers.remove(&from) {
            self.queue(Input::Peer { node: from, alive: true });
        }
        self.hints.retain(|node| *node != from);
        self.queue(Input::Message { from, message });
    }

    /// Queues a call of [`Engine::peer_gone`]. A message from `node` cancels the queued call.
    pub(crate) fn queue_hint(&mut self, node: NodeId) {
        self.hints.push(node);
    }

    pub(crate) fn set_retained_log(&mut self, log: RetainedLog<'_>) {
        self.engine.set_retained_log(log);
    }

    pub(crate) fn queue_congestion(&mut self, node: NodeId, is_congested: bool) {
        self.congestion.push((node, is_congested));
    }

    /// Reports a peer as down until its next message. Repeated calls have no effect.
    pub(crate) fn peer_stopped(&mut self, node: NodeId) {
        if self.stopped_peers.insert(node) {
            self.queue(Input::Peer { node, alive: false });
        }
    }

    pub(crate) const fn stopped_peers(&self) -> &BTreeSet<NodeId> {
        &self.stopped_peers
    }

    pub(crate) fn has_inputs(&self) -> bool {
        !self.inputs.is_empty()
    }

    /// Passes an input to the engine, ahead of the queued ones. Call this only during a turn.
    #[inline]
    pub(crate) fn step(&mut self, now: Now, input: Input) {
        self.engine.step(now, input, &mut self.out);
    }

    #[inline]
    pub(crate) fn run_inputs(&mut self, now: Now) {
        if !self.congestion.is_empty() {
            self.congestion.drain(..).for_each(|(node, it)| self.engine.set_congested(node, it));
        }
        while let Some(input) = self.inputs.pop_front() {
            self.step(now, input);
        }
        while let Some(node) = self.hints.pop() {
            self.engine.peer_gone(now, node, &mut self.out);
        }
    }

    #[inline]
    pub(crate) fn run_timers(&mut self, now: Now) {
        self.timers.expire(now, |id| self.engine.step(now, Input::Timer(id), &mut self.out));
    }

    /// Returns when the next timer expires.
    pub(crate) const fn wake_at(&self) -> Option<Now> {
        self.timers.earliest()
    }

    /// See [`Engine::propose`].
    pub(crate) fn propose(&mut self, now: Now, batch: Body) -> Option<Placed> {
        self.engine.propose(now, batch, &mut self.out).ok()
    }

    /// See [`Engine::forwarded_by`].
    pub(crate) fn forwarded_by(&mut self, batch: Placed, node: NodeId) {
        self.engine.forwarded_by(batch, node);
    }

    /// Asks the engine to catch up from a peer's snapshot instead of from the log. Returns `false`
    /// if no snapshot can come. See [`Engine::request_snapshot`].
    pub(crate) fn request_snapshot(&mut self) -> bool {
        self.engine.request_snapshot().is_ok()
    }

    /// See [`Engine::postpone_snapshot`].
    pub(crate) fn postpone_snapshot(&mut self) {
        self.engine.postpone_snapshot();
    }

    /// See [`Engine::trim_log`].
    pub(crate) fn trim_log(&mut self, below: Index) {
        self.engine.trim_log(below, &mut self.out);
    }

    /// Settles the engine, and moves the messages whose write is `durable` to `sends`.
    ///
    /// Keeps the other messages, and the deliveries, timers and checks. Returns the remaining
    /// output, which the caller must drain.
    #[inline]
    pub(crate) fn settle(&mut self, now: Now, durable: Seq, sends: &mut Vec<Sent>) -> &mut Output {
        self.engine.settle(now, &mut self.out);
        // A turn settles several times, mostly with nothing to move.
        if !self.out.sends.is_empty() || !self.sends.is_empty() {
            self.release_sends(now, durable, sends);
        }
        if !self.out.deliveries.is_empty() {
            self.deliveries.extend(self.out.deliveries.drain(..));
        }
        if !self.out.timers.is_empty() {
            self.timers.update(now, &mut self.out.timers);
        }
        if !self.out.checks.is_empty() {
            self.checks.append(&mut self.out.checks);
        }
        &mut self.out
    }

    /// Returns the output that remains after [`settle`](Self::settle).
    pub(crate) const fn output(&mut self) -> &mut Output {
        &mut self.out
    }

    fn release_sends(&mut self, now: Now, durable: Seq, sends: &mut Vec<Sent>) {
        self.sends.append(&mut self.out.sends);
        planted!(HeldSendsGoEarly, durable = self.out.last_seq());
        for send in self.sends.extract_if(.., |send| send.after <= durable) {
            let Outgoing { to, urgent, message, .. } = send;
            let packet = Packet::Engine(message);
            match packet.size_hint() {
                ..=MESSAGE_BYTES_MAX => sends.push(Sent { to, urgent, packet }),
                bytes => Oversized::record(&mut self.oversized, now, to, bytes),
            }
        }
    }

    /// Takes the next delivery, if its write is `durable`.
    #[inline]
    pub(crate) fn next_delivery(&mut self, durable: Seq) -> Option<Deliver> {
        planted!(DeliveredEarly, durable = self.out.last_seq());
        self.deliveries.pop_front_if(|next| next.after <= durable).map(|next| next.what)
    }

    /// Returns a delivery to the front of the queue.
    pub(crate) fn put_back(&mut self, what: Deliver) {
        self.deliveries.push_front(Delivery { after: 0, what });
    }

    /// Returns the next deliveries as far as they are batches whose write is `durable`, each with
    /// its mark. They stay in the queue.
    pub(crate) fn next_batches(&self, durable: Seq) -> impl Iterator<Item = (&Entry, &Bytes)> {
        self.deliveries.iter().map_while(move |next| match &next.what {
            Deliver::Batch { entry, mark, .. } if next.after <= durable => Some((entry, mark)),
            _ => None,
        })
    }

    /// Returns the number of deliveries that wait.
    pub(crate) fn deliveries(&self) -> usize {
        self.deliveries.len()
    }

    pub(crate) fn has_deliveries(&self) -> bool {
        !self.deliveries.is_empty()
    }

    /// Returns whether the install of the snapshot at `at` is among the deliveries that wait.
    pub(crate) fn has_install(&self, at: Index) -> bool {
        self.deliveries
            .iter()
            .any(|it| matches!(it.what, Deliver::Install { index, .. } if index == at))
    }

    pub(crate) const fn has_checks(&self) -> bool {
        !self.checks.is_empty()
    }

    /// Answers the checks of candidates whose predecessors are all applied. `verdict` judges a
    /// candidate for the index after `applied`. Returns whether there were any checks.
    pub(crate) fn run_checks(
        &mut self,
        now: Now,
        applied: Index,
        mut verdict: impl FnMut(&Entry, &dyn Engine) -> Verdict,
    ) -> bool {
        let ready = self.checks.extract_if(.., |(_, entry)| entry.index <= applied + 1);
        let ready: Vec<_> = ready.collect();
        for (ticket, entry) in &ready {
            let verdict = if entry.index == applied + 1 {
                verdict(entry, self.get())
            } else {
                Verdict::Invalid
            };
            self.step(now, Input::Checked { ticket: *ticket, verdict });
        }
        !ready.is_empty()
    }

    /// Drops the pending inputs, timers, sends and deliveries.
    pub(crate) fn cancel(&mut self) {
        self.inputs.clear();
        self.timers = Timers::new();
        self.sends.clear();
        self.deliveries.clear();
    }

    /// Releases the spare capacity of the queues.
    pub(crate) fn shrink(&mut self) {
        self.out.shrink();
        self.inputs.shrink_to_fit();
        self.sends.shrink_to_fit();
        self.deliveries.shrink_to_fit();
        self.checks.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::testing::{entry, node, recorded};

    #[test]
    fn sends_overtake_each_other_but_deliveries_stay_in_order() {
        let mut out = Output::default();
        for (number, after) in [(1, 2), (2, 1)] {
            let (to, message) = (vec![node(number)], Message::default());
            out.sends.push(Outgoing { to, after, urgent: false, message });
            let what = Deliver::Install { index: number, mark: Bytes::new() };
            out.deliveries.push(Delivery { after, what });
        }
        let ((mut engine, _), mut sends) = (recorded(out), Vec::new());
        engine.settle(Now::ZERO, 1, &mut sends);
        assert!(engine.next_delivery(1).is_none());
        assert_eq!(sends.len(), 1);
        engine.settle(Now::ZERO, 2, &mut sends);
        assert!(matches!(engine.next_delivery(2), Some(Deliver::Install { index: 1, .. })));
        assert_eq!(sends.iter().map(|sent| sent.to[0]).collect::<Vec<_>>(), [node(2), node(1)]);
    }

    #[test]
    fn stopped_peer_is_down_until_its_next_message() {
        let (mut engine, inputs) = recorded(Output::default());
        engine.peer_stopped(node(2));
        engine.peer_stopped(node(2));
        engine.queue_message(node(2), Message::default());
        engine.run_inputs(Now::ZERO);
        assert!(matches!(
            inputs.try_iter().collect::<Vec<_>>()[..],
            [
                Input::Peer { alive: false, .. },
                Input::Peer { alive: true, .. },
                Input::Message { .. }
            ]
        ));
    }

    #[test]
    fn candidate_is_checked_only_as_the_next_batch() {
        let mut out = Output::default();
        out.checks.extend([4, 5, 6].map(|index| (index, entry(index, Body::Empty))));
        let (mut engine, inputs) = recorded(out);
        engine.settle(Now::ZERO, 0, &mut Vec::new());
        assert!(engine.run_checks(Now::ZERO, 4, |_, _| Verdict::Valid));
        assert!(matches!(
            inputs.try_iter().collect::<Vec<_>>()[..],
            [
                Input::Checked { ticket: 4, verdict: Verdict::Invalid },
                Input::Checked { ticket: 5, verdict: Verdict::Valid },
            ]
        ));
    }
}
