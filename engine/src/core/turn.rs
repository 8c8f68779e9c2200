//! A turn: feeds queued inputs to the engine, and converts its output into effects.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_driver_api::{BatchEncoder, BatchHead, Demand, Input, Now, Outgoing};
use quorate_replicator::planted;
use quorate_replicator::{Event, Role};
use quorate_storage::{Body, Record};

use super::{
    APPLY_FRAMES_PER_TURN, COPIES_WAIT_AFTER, HostCore, STATUS_INTERVAL, WAITING_AFTER, before,
};
use crate::compaction::Running;
use crate::effects::{CheckpointJob, Effects, Fetch, FetchFor, Sent};
use crate::local_metadata::LocalMetadata;
use crate::log_clock::LogClock;
use crate::panics::catch_panic;
use crate::peer_set::MemberList;
use crate::preview::Preview;
use crate::reads::ReadKind;
use crate::responders::{Answer, Responders, sooner};
use crate::state::StateCheckpoint;
use crate::wire::Packet;

impl<C: Responders> HostCore<C> {
    /// Performs the pending work. Returns `true` if another turn should follow immediately.
    pub fn turn(&mut self, now: Now, effects: &mut Effects<C>) -> bool {
        if self.stopped.is_some() {
            return false;
        }
        // A panic in the state machine or the engine stops only this group, and fails its callers.
        match catch_panic(|| self.run(now, effects)) {
            Ok(again) => again,
            Err(message) => {
                // The simulator matches "panic", so that text must not change.
                self.fault(
                    format!(
                        "a panic at index {}: {message}; this is a bug in the state machine or in \
                         quorate, and a restart replays it",
                        self.state.applied() + 1
                    ),
                    effects,
                );
                false
            }
        }
    }

    pub(super) fn run(&mut self, now: Now, effects: &mut Effects<C>) -> bool {
        self.expire(now, effects);
        self.run_timers(now);
        self.route_admin_requests(now, effects);
        let mut frames_left = APPLY_FRAMES_PER_TURN;
        loop {
            self.run_inputs(now);
            self.trim_reclaimed();
            self.notify_if_stalled(now);
            if let Some(read) = self.reads.next_request(now) {
                self.step(now, Input::Read(read));
            }
            self.settle(now, effects);
            self.forward(now, effects);
            let offered = self.offer(now, effects);
            let applied = self.deliver(now, &mut frames_left, effects);
            let checked = self.check_candidates(now);
            if self.stopped.is_some() {
                return false;
            }
            // Reads that arrived during a read index request start the next one without delay.
            let asks = self.reads.are_due(now);
            if frames_left == 0 || !(offered || applied || checked || asks) {
                break;
            }
        }
        self.serve_subscribers(effects);
        if let Some(index) = self.staged.take()
            && self.reset_to != Some(index)
        {
            effects.discard = Some(index);
        }
        self.checkpoint(now, effects);
        self.seal(effects);
        self.report(now, effects);
        frames_left == 0 || !self.inputs.is_empty()
    }

    /// Returns when the next turn is due if no input arrives earlier.
    pub fn wake_at(&self, now: Now) -> Option<Now> {
        if self.stopped.is_some() {
            return None;
        }
        let timer = self.timers.values().min().copied();
        let demand = self.engine.demand();
        // Waking for a deadline is useless while a batch is in flight or this node cannot propose.
        let can_propose = self.pool.placed() == 0 && matches!(demand, Demand::Here { .. });
        let due = self.state.next_deadline().filter(|_| can_propose);
        planted!(NeverDue, due = None);
        let due = due.map(|at| now + self.clock.until(at, now));
        let overdue = self.overdue_after(now).filter(|_| self.waiting_since.is_none());
        // The clock may have been set at the end of this turn. If that made a deadline overdue,
        // wake up after a short delay.
        let overdue = overdue.map(|after| now + after.max(WAITING_AFTER));
        let waiting = self.waiting_since.map(|since| since + WAITING_AFTER);
        let copies = self.pool.oldest_copy_at().map(|since| since + COPIES_WAIT_AFTER);
        let waiting = waiting.or(copies);
        let checkpoint = self.compaction.wake_at(self.state.applied());
        let checkpoint = checkpoint.filter(|_| self.installing.is_none());
        // Waking to retransmit is useless while no proposer is known.
        let can_forward = matches!(demand, Demand::At(to) if !to.is_empty());
        let is_open = self.pool.oldest_forward().is_some();
        let forwarding = self.forwarding.wake_at(self.pool.has_idle(), is_open, now);
        let forwarding = forwarding.filter(|_| can_forward);
        let status = self.status_is_stale.then(|| self.status_read_at + STATUS_INTERVAL);
        let others = [timer, due, overdue, waiting, checkpoint, forwarding, status];
        [self.pool.calls.earliest(), self.reads.wake_at(), self.admin_requests.wake_at()]
            .into_iter()
            .chain(others)
            .fold(None, sooner)
    }

    /// Releases the spare memory of an idle group. A node may have thousands of idle groups.
    pub fn rest(&mut self) {
        self.out.shrink();
        self.inputs.shrink_to_fit();
        self.sends.shrink_to_fit();
        self.deliveries.shrink_to_fit();
        self.checks.shrink_to_fit();
        self.encoder = BatchEncoder::default();
        self.pool.shrink();
        self.proved.shrink();
    }

    pub(super) fn step(&mut self, now: Now, input: Input) {
        self.engine.step(now, input, &mut self.out);
    }

    pub(super) fn epoch(&self) -> u32 {
        self.state.position().epoch
    }

    pub(super) fn expire(&mut self, now: Now, effects: &mut Effects<C>) {
        let before = effects.answers.len();
        self.pool.expire(now, &mut effects.answers);
        self.counters.timeouts += (effects.answers.len() - before) as u64;
        self.admin_requests.expire(now, &mut effects.answers);
        for waiting in self.reads.expire(now) {
            let error = waiting.timeout_error();
            effects.answers.push(match waiting.what {
                ReadKind::Barrier(responder) => Answer::Read(responder, Err(error)),
                ReadKind::Decision(_, responder) => Answer::Decision(responder, Err(error)),
            });
        }
    }

    pub(super) fn run_inputs(&mut self, now: Now) {
        while let Some(input) = self.inputs.pop_front() {
            self.step(now, input);
        }
    }

    pub(super) fn run_timers(&mut self, now: Now) {
        let due: Vec<_> =
            self.timers.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        for id in due {
            self.timers.remove(&id);
            self.step(now, Input::Timer(id));
        }
    }

    /// Notifies the engine when frames have stayed unplaced for a while.
    pub(super) fn notify_if_stalled(&mut self, now: Now) {
        let copies_wait =
            self.pool.oldest_copy_at().is_some_and(|since| now >= since + COPIES_WAIT_AFTER);
        // Otherwise a proposer could censor callers with short timeouts forever.
        if self.pool.take_left_out() {
            self.step(now, Input::Waiting);
        }
        let is_overdue = self.overdue_after(now).is_some_and(|after| after.is_zero());
        if !self.pool.has_idle() && !copies_wait && !is_overdue {
            self.waiting_since = None;
            return;
        }
        let since = *self.waiting_since.get_or_insert(now);
        if now >= since + WAITING_AFTER {
            self.waiting_since = Some(now);
            self.step(now, Input::Waiting);
        }
    }

    /// Returns the time until the state machine's next deadline is overdue on every correct clock.
    /// Without an elected leader, nothing else would detect that the proposer missed it.
    fn overdue_after(&self, now: Now) -> Option<Duration> {
        let deadline = self.state.next_deadline().filter(|_| self.reports_clock)?;
        let since = before(self.clock.estimate(now), 2 * self.config.log_time_drift_max);
        let after = deadline.as_ms().saturating_sub(since.as_ms());
        Some(Duration::from_millis(after))
    }

    pub(super) fn settle(&mut self, now: Now, effects: &mut Effects<C>) {
        self.engine.settle(now, &mut self.out);
        self.drain(now, effects);
        if self.config.volatile && self.durable < self.out.last_seq() {
            self.made_durable(self.out.last_seq());
            self.step(now, Input::Durable(self.durable));
            self.engine.settle(now, &mut self.out);
            self.drain(now, effects);
        }
    }

    /// Drains the engine's output into the core and `effects`.
    pub(super) fn drain(&mut self, now: Now, effects: &mut Effects<C>) {
        for write in self.out.writes.drain(..) {
            match &write.record {
                Record::Trim { below } => {
                    self.log_first = self.log_first.max(*below);
                    self.trims.push_back((write.seq, *below));
                }
                Record::Reset { index } => self.reset_to = Some(*index),
                _ => {}
            }
            effects.writes.push(write);
        }
        self.sends.extend(self.out.sends.drain(..));
        let durable = self.durable;
        planted!(HeldSendsGoEarly, durable = self.out.last_seq());
        let mut held = VecDeque::new();
        for send in self.sends.drain(..) {
            if send.after <= durable {
                let Outgoing { to, urgent, message, .. } = send;
                effects.sends.push(Sent { to, urgent, packet: Packet::Engine(message) });
            } else {
                held.push_back(send);
            }
        }
        self.sends = held;
        self.deliveries.extend(self.out.deliveries.drain(..));
        for (id, after) in self.out.timers.drain(..) {
            match after {
                Some(after) => self.timers.insert(id, now + after),
                None => self.timers.remove(&id),
            };
        }
        self.checks.append(&mut self.out.checks);
        if let Some(known) = self.out.clock.take() {
            self.clock = LogClock::new(known, now);
        }
        effects.fetches.extend(self.out.fetches.drain(..).map(|(ticket, range, bytes_max)| {
            Fetch { reader: FetchFor::Engine(ticket), range, bytes_max }
        }));
        for (id, answer) in self.out.reads.drain(..) {
            self.reads.answered(now, id, answer);
        }
        effects.snapshots.append(&mut self.out.snapshots);
        if let Some(index) = self.out.seal.take() {
            self.compaction.want(index);
        }
        // Iterate backwards, because each batch is pushed to the front of the queue.
        for placed in self.out.released.drain(..).rev() {
            self.pool.release(placed);
            self.reads.release(|marked| *marked == placed);
        }
        for (ticket, reason) in self.out.delays.drain(..) {
            self.admin_requests.delayed(ticket, reason);
        }
        for (ticket, answer) in self.out.admin.drain(..) {
            let forwarded =
                self.admin_requests.answered_locally(now, ticket, answer, &mut effects.answers);
            if let Some((to, ticket, answer)) = forwarded {
                let packet = Packet::AdminAnswer { ticket, answer };
                effects.sends.push(Sent { to: vec![to], urgent: false, packet });
            }
        }
        for (since, members) in self.out.members.drain(..) {
            self.members = MemberList { since, members: members.clone() };
            effects.members = Some(self.members.clone());
            effects.events.push(Event::Members { group: self.config.group, members });
        }
        effects.evidence.append(&mut self.out.evidence);
        if let Some(cause) = self.out.fault.take() {
            self.fault(cause, effects);
        }
    }

    /// Offers as many batches as the engine demands. Returns whether it accepted any.
    pub(super) fn offer(&mut self, now: Now, effects: &mut Effects<C>) -> bool {
        if self.stopped.is_some() || self.installing.is_some() {
            return false;
        }
        let is_due = self.pool.placed() == 0
            && self.state.next_deadline().is_some_and(|at| at <= self.clock.estimate(now));
        let mut wanted = is_due || self.reads.wants_marker();
        if !wanted && !self.pool.has_idle() && !self.pool.has_copies() {
            return false;
        }
        let Demand::Here { batches, .. } = self.engine.demand() else { return false };
        self.pool.adopt_copies();
        let mut offered = false;
        for _ in 0..batches {
            // Every frame was harmless on admission, but voters check against the current state.
            // The result may have changed for other nodes' frames, and for frames that were
            // admitted as duplicates.
            let mut preview = Preview::new(&self.state);
            let frames = self.pool.take_batch(|frame, is_copy| {
                let is_opened = preview.pass(frame);
                (is_copy || is_opened) && preview.is_harmful(frame)
            });
            if frames.is_empty() && !wanted {
                break;
            }
            // If members may lie about the time, the local clock can lag the last batch.
            let log_time = self.clock.estimate(now).max(self.state.log_time());
            let head = BatchHead { log_time, witness: self.state.history_hash() };
            let body =
                self.encoder.encode(&head, frames.iter().map(|pending| &pending.hashed.frame));
            match self.engine.propose(now, Body::Frames(body), &mut self.out) {
                Ok(placed) => {
                    self.pool.place(placed, head.log_time, frames);
                    self.reads.mark(placed);
                    self.waiting_since = None;
                    (offered, wanted) = (true, false);
                }
                Err(_) => {
                    self.pool.put_back(frames);
                    break;
                }
            }
        }
        if offered {
            self.settle(now, effects);
        }
        offered
    }

    pub(super) fn checkpoint(&mut self, now: Now, effects: &mut Effects<C>) {
        let index = self.state.applied();
        if self.installing.is_some() || !self.compaction.is_due(index, now) {
            return;
        }
        let state = self.state.history_hash().history;
        let StateCheckpoint { words, own, machine, host } = self.state.begin_checkpoint();
        let mark = self.mark.clone();
        self.compaction.begin(Running { index, mark: mark.clone(), state }, now);
        if self.compaction.stores() {
            let own = LocalMetadata { state: own, log: self.compaction.pieces() }.encode();
            let job = CheckpointJob { index, mark, state, words, own, machine, host };
            effects.checkpoint = Some(job);
        } else {
            drop((machine, host));
            self.checkpointed(now, index, effects);
        }
    }

    /// Requests the seal that the engine wants to compare with those of other nodes.
    fn seal(&mut self, effects: &mut Effects<C>) {
        match self.compaction.take_wanted() {
            Some((index, true)) => effects.seal = Some(index),
            Some((index, false)) => self.inputs.push_back(Input::Sealed { index, seal: None }),
            None => {}
        }
    }

    /// Refreshes the cached status, and emits events for the changes of this turn.
    pub(super) fn report(&mut self, now: Now, effects: &mut Effects<C>) {
        let group = self.config.group;
        let leader = self.engine.proposer();
        let changed = leader != self.proposer;
        // Members that compare clocks detect downtime themselves, so their clocks never pause.
        self.clock.set_running(leader.is_some() || self.reports_clock, now);
        self.status_is_stale = !changed && now < self.status_read_at + STATUS_INTERVAL;
        if !self.status_is_stale {
            self.engine_status = self.engine.status();
            self.status_read_at = now;
        }
        if changed {
            self.proposer = leader;
            effects.events.push(Event::Leader { group, leader });
        }
        self.step_down_if_full(now, changed);
        if !self.ready && leader.is_some() && self.has_caught_up() {
            self.ready = true;
            effects.events.push(Event::Ready { group });
        }
    }

    /// Returns whether all batches known to be decided are applied. A newly added learner knows of
    /// none yet, and has not caught up.
    pub(super) fn has_caught_up(&self) -> bool {
        let applied = self.state.applied();
        let is_new = self.engine_status.role == Role::Learner && applied == 0;
        let waits = !self.deliveries.is_empty() || self.installing.is_some();
        !waits && !is_new && applied >= self.engine_status.decided
    }
}
