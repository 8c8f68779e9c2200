//! Traffic between the cores of two nodes: engine messages, forwarded frames and admin requests.

use quorate_driver_api::{Admin, BatchHead, DecodedBatch, Demand, HistoryHash, Input, Now};
use quorate_replicator::{
    AdminError, Frame, LogTime, Member, MemberChange, MemberRole, NodeId, ProposeError,
};

use super::{HostCore, INTERNAL_TICKET, LEADS_FULL_MAX, LEADS_FULL_MIN};
use crate::admin::Route;
use crate::effects::{Effects, Sent};
use crate::forwarding::{self, Last};
use crate::hashed_frame::HashedFrame;
use crate::responders::Responders;
use crate::wire::{Forward, Packet, Refusal, Refused};

impl<C: Responders> HostCore<C> {
    /// Handles a packet from the authenticated node `from`.
    pub fn packet(&mut self, now: Now, from: NodeId, packet: Packet, effects: &mut Effects<C>) {
        if self.stopped.is_some() {
            return;
        }
        match packet {
            // Heartbeats concern the whole process, so the shell handles them.
            Packet::Alive(_) => {}
            // The sender repeats this packet. It counts as stopped until its next engine message.
            Packet::Stopped => {
                if self.stopped_at.insert(from) {
                    self.inputs.push_back(Input::Peer { node: from, alive: false });
                }
            }
            Packet::Engine(message) => {
                if self.stopped_at.remove(&from) {
                    self.inputs.push_back(Input::Peer { node: from, alive: true });
                }
                self.inputs.push_back(Input::Message { from, message });
            }
            Packet::Forward(forward) => {
                let (stream, number) = (forward.stream, forward.number);
                if let Err(why) = self.accept_forwarded(now, from, forward) {
                    self.forwarded.refused(from);
                    let packet = Packet::Refused(Refused { stream, number, why });
                    effects.sends.push(Sent { to: vec![from], urgent: false, packet });
                }
            }
            Packet::Refused(refused) => self.refused(now, from, refused, effects),
            Packet::Admin { ticket, within, admin } => {
                let answer = if matches!(admin, Admin::Change(MemberChange::Approve { .. })) {
                    // An operator can approve a change only on behalf of their own node.
                    let reason =
                        "approvals cannot be forwarded; approve the change on each node".into();
                    Err(AdminError::Refused { reason })
                } else if self.leads() {
                    match self.admin_requests.add_forwarded(from, ticket, now + within) {
                        Ok(None) => return,
                        Ok(Some(ticket)) => {
                            self.announce(&admin, effects);
                            return self.inputs.push_back(Input::Admin { ticket, admin });
                        }
                        Err(error) => Err(error),
                    }
                } else {
                    Err(AdminError::NotLeader { leader: self.proposer })
                };
                self.send(from, Packet::AdminAnswer { ticket, answer }, effects);
            }
            Packet::AdminAnswer { ticket, answer } => {
                self.admin_requests.answered(now, ticket, Some(from), answer, &mut effects.answers);
            }
        }
    }

    /// Makes a joining node reachable, because the engine contacts it before it becomes a member.
    pub(super) fn announce(&self, admin: &Admin, effects: &mut Effects<C>) {
        let new = match admin {
            Admin::Change(
                MemberChange::Add { node, address, .. }
                | MemberChange::Replace { new: node, address, .. },
            ) => vec![(*node, address.clone())],
            Admin::Change(MemberChange::Approve { new, .. }) => new.clone(),
            _ => Vec::new(),
        };
        let mut known = self.members.clone();
        for (node, address) in new {
            // Never override the address of an existing member.
            if known.members.iter().all(|member| member.node != node) {
                known.members.push(Member { node, role: MemberRole::Learner, address });
            }
        }
        if known.members.len() > self.members.members.len() {
            effects.members = Some(known);
        }
    }

    pub(super) fn send(&self, to: NodeId, packet: Packet, effects: &mut Effects<C>) {
        effects.sends.push(Sent { to: vec![to], urgent: false, packet });
    }

    /// Returns whether this node believes that it is the proposer.
    pub(super) fn leads(&self) -> bool {
        self.proposer == Some(self.config.node)
    }

    /// Adds frames that another node forwarded to the pool. They get no answer, because the sender
    /// learns their outcome by applying them.
    pub(super) fn accept_forwarded(
        &mut self,
        now: Now,
        from: NodeId,
        forward: Forward,
    ) -> Result<(), Refusal> {
        let (takes, is_copy) = match self.engine.demand() {
            Demand::Here { .. } => (true, false),
            // This node may have to propose them later.
            Demand::At(nodes) => (nodes.contains(&self.config.node), true),
            Demand::Nowhere => (self.leads(), false),
        };
        if !takes {
            return Err(Refusal::NotLeader(self.proposer));
        }
        if !self.forwarded.is_next(from, forward.stream, forward.number) {
            return Err(Refusal::Gap);
        }
        // Only a faulty node sends a malformed batch or frames of another group. Refuse the forward
        // and the rest of its stream.
        let batch = DecodedBatch::decode(&forward.batch).map_err(|_| Refusal::Gap)?;
        if !batch.frames.iter().all(|frame| self.serves(frame)) {
            return Err(Refusal::Gap);
        }
        let frames = self.harmless(batch.frames);
        match self.check_capacity(&frames, Some(from)) {
            Ok(()) => {}
            Err(ProposeError::Overloaded { resource, limit }) => {
                return Err(Refusal::Overloaded(resource, limit));
            }
            Err(ProposeError::StorageFull) => return Err(Refusal::StorageFull),
            Err(_) => return Err(Refusal::Gap),
        }
        let Forward { stream, number, within, .. } = forward;
        let (Some(first), Some(last)) = (frames.first(), frames.last()) else {
            self.forwarded.taken(from, stream, number, None);
            return Ok(());
        };
        let (first, session) = (first.frame.id.session, last.frame.id.session);
        let (calls, until) = (&mut self.pool.calls, now + within.min(forwarding::HOLD_TIME_MAX));
        let before = self.forwarded.before(from, number, first);
        let call = match before.filter(|call| calls.extend(*call, frames.len(), until)) {
            Some(call) => call,
            None => calls.remote(frames.len(), until),
        };
        let call = self.pool.add_copies(frames, from, call, now);
        if !is_copy {
            self.pool.adopt_copies();
        }
        self.forwarded.taken(from, stream, number, Some(Last { session, call }));
        Ok(())
    }

    /// Returns the forwarded frames that are safe to decide.
    ///
    /// Harmful frames are dropped along with their signed run. Refusing them would make the sender
    /// retransmit them forever, and block the frames behind them.
    fn harmless(&self, frames: Vec<Frame>) -> Vec<HashedFrame> {
        let mut harmless: Vec<HashedFrame> = Vec::with_capacity(frames.len());
        let mut frames = frames.into_iter();
        while let Some(first) = frames.next() {
            let (begin, others) = (harmless.len(), first.run() - 1);
            harmless.push(first.into());
            harmless.extend(frames.by_ref().take(others).map(HashedFrame::from));
            if harmless[begin..].iter().any(|hashed| self.state.is_harmful(&hashed.frame, false)) {
                harmless.truncate(begin);
            }
        }
        harmless
    }

    /// Handles another node's refusal of a forward.
    pub(super) fn refused(
        &mut self,
        now: Now,
        from: NodeId,
        refused: Refused,
        effects: &mut Effects<C>,
    ) {
        if !self.forwarding.is_open(refused.stream) || !self.forwarding.to().contains(&from) {
            return;
        }
        let is_overloaded = matches!(refused.why, Refusal::Overloaded(..) | Refusal::StorageFull);
        let error = match refused.why {
            Refusal::Overloaded(resource, limit) => {
                Some(ProposeError::Overloaded { resource, limit })
            }
            // A leader whose disk is full steps down.
            Refusal::StorageFull | Refusal::NotLeader(_) | Refusal::Gap => None,
        };
        if let Some(error) = error
            && let Some(number) = self.forwarding.fresh(refused.number)
        {
            self.pool.refuse(number, &error, &mut effects.answers);
        }
        self.pool.take_back();
        self.forwarding.refused(is_overloaded, now);
    }

    /// Steps down if the disk is full, because this leader would block all writes.
    ///
    /// If all disks are full, constant elections would block reads too. A node therefore stays
    /// leader longer each time it is elected again.
    pub(super) fn step_down_if_full(&mut self, now: Now, is_new: bool) {
        if !self.storage_full || !self.leads() || self.engine_status.members.len() < 2 {
            return;
        }
        if is_new {
            self.leads_until = now + self.leads_for;
        }
        if self.leads_until <= now {
            self.leads_for = (self.leads_for * 2).clamp(LEADS_FULL_MIN, LEADS_FULL_MAX);
            self.leads_until = now + self.leads_for;
            self.inputs.push_back(Input::Admin { ticket: INTERNAL_TICKET, admin: Admin::StepDown });
        }
    }

    pub(super) fn route_admin_requests(&mut self, now: Now, effects: &mut Effects<C>) {
        let (node, leader) = (self.config.node, self.proposer);
        for route in self.admin_requests.route(now, node, leader) {
            match route {
                Route::Local(ticket, admin) => {
                    self.announce(&admin, effects);
                    self.step(now, Input::Admin { ticket, admin });
                }
                Route::Remote(to, ticket, within, admin, is_repeated) => {
                    self.send(to, Packet::Admin { ticket, within, admin }, effects);
                    if is_repeated {
                        // The leader may be down, or may have restarted with an empty directory. A
                        // sleeping engine would not notice.
                        self.step(now, Input::Waiting);
                    }
                }
            }
        }
    }

    /// Forwards waiting frames to the proposer, if that is another node.
    pub(super) fn forward(&mut self, now: Now, effects: &mut Effects<C>) {
        if self.stopped.is_some() || !(self.pool.has_idle() || self.pool.oldest_forward().is_some())
        {
            return;
        }
        let to = match self.engine.demand() {
            // Locally placed frames may be offered again, and later frames must not overtake them.
            Demand::At(_) if self.pool.placed() > 0 => return,
            Demand::At(to) if !to.is_empty() => to,
            // This node now proposes the frames that it forwarded earlier.
            Demand::Here { .. } => return self.pool.take_back(),
            Demand::At(_) | Demand::Nowhere => return,
        };
        // A potential proposer holds the copies that it received, and does not forward them.
        if to.contains(&self.config.node) {
            self.pool.set_copies_aside(now);
        }
        if !self.config.forward {
            let leader = to.first().copied();
            self.pool.refuse_idle(&ProposeError::NotLeader { leader }, &mut effects.answers);
            return;
        }
        let has_moved = self.pool.take_moved();
        let stuck = self.forwarding.is_stuck(self.pool.oldest_forward(), has_moved, now);
        let begun = self.forwarding.to();
        if stuck || begun.first() != to.first() {
            self.pool.take_back();
            // Send to the first node only. The others get copies if the stream stalls.
            let witness_after = (to.len() > 1).then_some(self.config.witness_after);
            self.forwarding.restart(to[..1].to_vec(), witness_after, now);
        }
        while self.pool.has_idle()
            && self.forwarding.may_send(now)
            && self.pool.forwarded_bytes() < forwarding::WINDOW_BYTES
        {
            let frames = self.pool.take_batch(|_, _| false);
            let Some(deadline) = self.pool.deadline(&frames) else { continue };
            let head = BatchHead {
                log_time: LogTime::ZERO,
                witness: HistoryHash { index: 0, history: [0; 32] },
            };
            let batch =
                self.encoder.encode(&head, frames.iter().map(|pending| &pending.hashed.frame));
            let fresh = self.pool.is_fresh_and_single(&frames);
            let number = self.pool.forward(frames);
            let (stream, position) = self.forwarding.next(number, fresh);
            let within = deadline.saturating_sub(now);
            let packet = Packet::Forward(Forward { stream, number: position, within, batch });
            let first = self.forwarding.to().to_vec();
            effects.sends.push(Sent { to: first, urgent: false, packet });
        }
        self.forwarding.is_stuck(self.pool.oldest_forward(), false, now);
        let copies = self.forwarding.copy_stream(now);
        if let Some(stream) = copies {
            self.send_copies(now, stream, &to[1..], effects);
        }
        if stuck || copies.is_some() {
            // The proposer's replica may have stopped while its process keeps running. A sleeping
            // engine would not notice.
            self.step(now, Input::Waiting);
            self.settle(now, effects);
        }
    }

    /// Sends copies of all outstanding frames to the other potential proposers, so that no single
    /// proposer can withhold them.
    fn send_copies(&mut self, now: Now, stream: u64, to: &[NodeId], effects: &mut Effects<C>) {
        let to: Vec<_> = to.iter().copied().filter(|it| *it != self.config.node).collect();
        let head = BatchHead {
            log_time: LogTime::ZERO,
            witness: HistoryHash { index: 0, history: [0; 32] },
        };
        let mut number = 0;
        for frames in self.pool.open_forwards() {
            let Some(deadline) = self.pool.deadline(frames.iter().copied()) else { continue };
            let batch =
                self.encoder.encode(&head, frames.iter().map(|pending| &pending.hashed.frame));
            let within = deadline.saturating_sub(now);
            let packet = Packet::Forward(Forward { stream, number, within, batch });
            effects.sends.push(Sent { to: to.clone(), urgent: false, packet });
            number += 1;
        }
    }
}
