//! The host core: the protocol-independent part of replication, without threads, clocks or files.
//!
//! ```text
//!   requests, messages, durable, fetched, ...        Effects
//!        |                                              ^
//!        v                                              |
//!   HostCore::turn:  step* -> settle -> pull batches -> deliver -> apply -> answer
//! ```
//!
//! A shell calls the input methods as events occur, then calls [`turn`](HostCore::turn) and
//! executes the effects. It must run the next turn no later than [`wake_at`](HostCore::wake_at).
//!
//! 1. A frame is reported as accepted only after it is applied. A batch is applied only after the
//!    write that the engine named is durable.
//! 2. Batches are applied in index order, without gaps.
//! 3. After a fault, the core writes, sends, applies and accepts nothing, and fails all pending
//!    calls.
//!
//! A state machine that may block works in [jobs](crate::job), if the shell runs them. While a job
//! has the machine, frames wait in the pool, and consensus, timeouts and subscribers go on.
//!
//! This file runs a turn and passes data between the parts, which hold the state and the rules. The
//! input methods are in the child modules.

mod backup;
mod edits;
mod inheritance;
mod jobs;
mod mistakes;
mod open;
mod queries;
mod reports;
mod requests;
mod space;

use bytes::Bytes;
use quorate_driver_api::{Admin, BatchDecoder, DecodedBatch, Deliver, Demand, Input, Now};
use quorate_replicator::application::Review;
use quorate_replicator::{CalendarTime, Event as Published, LogTime, Role};
use quorate_storage::{Entry, Index, Seq};
use tracing::trace_span;

use crate::admin::{Administration, Command};
use crate::calls::admission::Admission;
use crate::calls::reads::Reads;
use crate::calls::responders::{ResponderTable, Responders};
use crate::checkpoints::Checkpoints;
use crate::effects::{Effects, Fetch, FetchFor};
use crate::engine_loop::EngineLoop;
use crate::frames::batcher::Batcher;
use crate::frames::candidate;
use crate::frames::forwarding::Forwarder;
use crate::frames::pool::Pool;
use crate::frames::shared_links::SharedLinks;
use crate::integrity::{Condition, Event, FaultKind, Integrity, Stopped, digesting};
use crate::job::{Jobs, Work};
use crate::log::progress::LogProgress;
use crate::meter::Meter;
use crate::panics::{CaughtPanic, catch_panic, log_message, panic_at};
use crate::peers::peer_set::MemberList;
use crate::peers::request_tag::RequestTag;
use crate::state::apply::{Applied, ApplyError, apply};
use crate::state::results::Results;
use crate::state::{GroupState, StateCheckpoint};
use crate::status::Status;
use crate::subscriptions::output::SubscriptionEndReason;
use crate::subscriptions::{Retained, Subscriptions};
use crate::time::deadline::sooner;
use crate::time::group_clock::GroupClock;

/// Maximum number of frames applied in one turn, before the shell handles messages again.
const APPLY_FRAMES_PER_TURN: usize = 8192;

/// A batch counts as at least one frame for this many bytes, because a frame can hold many writes.
const BYTES_PER_FRAME: u64 = 1024;

/// The error for backups and new members while [`HostCore::taken_at`] is set.
const TAKING: &str = "the node is storing the results of the earlier program; try again";

/// The replica of one group on one node.
///
/// The *engine* is the consensus protocol, and the *shell* does all I/O for the core. A *frame* is
/// one write, and a *responder* is the reply channel of a call.
#[derive(Debug)]
pub struct HostCore<C: Responders> {
    /// Decides which calls to accept.
    admission: Admission,
    /// Holds the responders of accepted calls.
    responders: ResponderTable<C>,
    /// Holds frames until they are decided.
    pool: Pool,
    /// Takes frames from the pool to the proposer, if that is another node.
    forwarder: Forwarder,
    /// Takes frames from the pool to the local engine.
    batcher: Batcher,
    /// Drives the consensus protocol.
    engine: EngineLoop,
    /// Knows which writes are durable, and where the log begins.
    log: LogProgress,
    /// Decodes the batches of other proposers.
    decoder: BatchDecoder,
    /// The state machine and the sessions.
    state: GroupState,
    /// Lends the state machine to another thread, for work that may block.
    jobs: Jobs,
    /// Tracks panics and differences from the peers' states, and decides whether the replica may
    /// serve.
    integrity: Integrity,
    /// Whether the shell has yet to check a restored snapshot against the types of this build.
    is_newly_restored: bool,
    /// The pending update of the file in which a single node records the values that its commands
    /// computed. `Some(None)` deletes the file; see [`take_results`](Self::take_results).
    results: Option<Option<Box<Results>>>,
    /// After a code change, a single node replaces the values from its replay with those that the
    /// previous build saved. This is the index of those values, until a checkpoint stores them.
    ///
    /// Until then, the group refuses backups and new members. They would replay the log with the
    /// new code, and could compute different values.
    taken_at: Option<Index>,
    /// Whether the state machine has types or a database.
    has_application: bool,
    /// The kind of the fault that the shell reports with [`fail`](Self::fail).
    shell_fault: FaultKind,
    /// Estimates log time.
    clock: GroupClock,
    /// Delays reads until the state is fresh enough.
    reads: Reads,
    /// Passes accepted frames to subscribers.
    subscriptions: Subscriptions,
    /// Takes checkpoints, and decides how much log they free.
    checkpoints: Checkpoints,
    /// Routes admin requests, and knows the members.
    admin: Administration,
    /// Knows the proposer, and whether the replica has caught up.
    status: Status,
    /// Counts and times batches.
    meter: Meter,
}

impl<C: Responders> HostCore<C> {
    /// Sets the wall clock for the next turn. Without it, this node proposes undated batches.
    pub const fn set_calendar(&mut self, reading: CalendarTime) {
        self.clock.calendar.set(reading);
    }

    /// Performs the pending work. Returns `true` if another turn should follow immediately.
    pub fn turn(&mut self, now: Now, effects: &mut Effects<C>) -> bool {
        self.meter.begin_turn(self.jobs.has_applied);
        if self.is_stopped() {
            return false;
        }
        // A turn serves all callers, so it is no child of the caller whose thread runs it.
        let Status { node, group, .. } = &self.status;
        let _span =
            trace_span!(target: "quorate::frame", parent: None, "turn", %node, %group).entered();
        // A panic in the state machine or the engine stops only this group, and fails its callers.
        let again = catch_panic(|| self.run(now, effects)).unwrap_or_else(|panic| {
            let index = self.state.applied() + 1;
            let cause = panic_at(index, log_message(index, &panic.message));
            self.react(Event::Failed(FaultKind::Panic, cause), effects);
            false
        });
        if self.integrity.keeps_notes() {
            self.store_changed_note(effects);
        }
        if let Some(job) = self.next_job() {
            effects.job = Some(job);
        }
        self.responders.flush(&mut effects.answers);
        again
    }

    /// Runs a [turn](Self::turn) of a group whose links also serve other groups.
    pub fn turn_on(&mut self, links: &mut SharedLinks, now: Now, effects: &mut Effects<C>) -> bool {
        let group = self.position().group;
        self.pool.share.rivals = links.rivals_of(group, now);
        let needs_turn = self.turn(now, effects);
        links.record(group, self.pool.take_usage(), now);
        needs_turn
    }

    /// The order of a turn.
    fn run(&mut self, now: Now, effects: &mut Effects<C>) -> bool {
        self.react_in_turn(Integrity::turn_began, now, effects);
        if self.is_stopped() {
            return false;
        }
        self.expire_calls(now);
        self.engine.run_timers(now);
        if self.admin.has_requests() {
            self.route_admin_requests(now, effects);
        }
        let mut frames_left = APPLY_FRAMES_PER_TURN;
        loop {
            self.feed_engine(now);
            self.settle(now, effects);
            self.forward(now, effects);
            let offered = self.offer(now, effects);
            let applied = self.deliver(now, &mut frames_left, effects);
            if applied {
                self.react_in_turn(Integrity::batches_applied, now, effects);
            }
            if self.condition().passes_barriers() {
                self.reads.serve(&self.state, &mut self.responders.completed);
            }
            let checked = self.check_candidates(now);
            if self.is_stopped() {
                return false;
            }
            // Reads that arrived during a read index request start the next one without delay.
            if frames_left == 0 || !(offered || applied || checked || self.reads.are_due(now)) {
                break;
            }
        }
        if !self.subscriptions.is_empty() && self.log.is_readable() {
            let checkpoint = self.checkpoints.on_disk();
            let retained = Retained { state: &self.state, log: &self.log, checkpoint };
            self.subscriptions.serve(&retained, &mut effects.chunks, &mut effects.fetches);
        }
        let discarded = self.log.take_discarded().filter(|it| !self.engine.has_install(*it));
        effects.discard = discarded.or(effects.discard);
        if let Some(index) =
            self.integrity.skip_in_log(&self.log).filter(|it| *it <= self.state.applied())
        {
            // Trim the skipped step from the log. A replay, a new member or a restored backup would
            // otherwise run it again.
            self.checkpoints.schedule.reclaim_through(index);
        }
        if self.has_application {
            self.follow_application();
        }
        self.checkpoint(now, effects);
        self.seal(effects);
        self.react_in_turn(Integrity::turn_ending, now, effects);
        if self.jobs.applies || self.jobs.takes_next_batch {
            self.lend_for_batches(now);
        }
        self.report(now, effects);
        self.meter.end_turn(now, &mut self.pool);
        frames_left == 0 || self.engine.has_inputs() || self.condition().is_outvoted()
    }

    fn expire_calls(&mut self, now: Now) {
        let completed = &mut self.responders.completed;
        self.status.count_timeouts(self.pool.expire(now, completed));
        if self.admin.has_requests() {
            self.admin.expire(now, completed);
        }
        self.reads.expire(now, completed);
        self.checkpoints.answer(now, completed);
    }

    #[cold]
    fn route_admin_requests(&mut self, now: Now, effects: &mut Effects<C>) {
        // A Byzantine proposer could falsely report success, so the local engine answers instead.
        let own = self.engine.may_members_lie.then_some(self.status.node);
        let leader = own.or_else(|| self.status.proposer());
        let (tag, status) = (RequestTag::of(&self.state), self.engine.get().status());
        // Where proposers take turns, the term changes with each batch.
        let tag = if status.role == Role::Follower { tag.in_term(status.term) } else { tag };
        for command in self.admin.route(now, leader, tag) {
            match command {
                Command::Reach(members) => effects.members = Some(members),
                Command::Input(input) => self.engine.step(now, input),
                Command::Send(sent) => effects.sends.push(sent),
            }
        }
    }

    /// Passes the queued inputs to the engine, and then the core's own requests.
    fn feed_engine(&mut self, now: Now) {
        self.engine.run_inputs(now);
        // This must follow the queued inputs, so that the engine knows the stored checkpoint.
        if let Some(below) = self.checkpoints.schedule.advance_reclaim()
            && below > self.log.first()
        {
            self.engine.trim_log(below);
        }
        let Self { batcher, engine, pool, state, clock, .. } = self;
        if !state.is_lent() {
            batcher.notify_if_stalled(now, engine, pool, state, clock);
        }
        if let Some(read) = self.reads.next_request(now) {
            self.engine.step(now, Input::Read(read));
        }
    }

    /// Collects the engine's output. Volatile writes are reported as durable at once.
    fn settle(&mut self, now: Now, effects: &mut Effects<C>) {
        self.collect_output(now, effects);
        let issued = self.engine.last_seq();
        if self.log.is_volatile() && self.log.durable() < issued && !self.is_stopped() {
            self.made_durable(issued);
            self.engine.step(now, Input::Durable(issued));
            self.collect_output(now, effects);
        }
    }

    /// Settles the engine, and hands each kind of output to its part or to the shell.
    fn collect_output(&mut self, now: Now, effects: &mut Effects<C>) {
        let out = self.engine.settle(now, self.log.durable(), &mut effects.sends);
        if !out.writes.is_empty() {
            out.writes.iter().for_each(|write| self.log.issued(write));
            effects.writes.append(&mut out.writes);
        }
        if !out.reads.is_empty() {
            out.reads.drain(..).for_each(|(id, answer)| self.reads.answered(now, id, answer));
        }
        if !out.is_empty() {
            self.collect_rare_output(now, effects);
        }
    }

    /// Hands out the kinds of output that plain writes and reads do not cause.
    #[cold]
    fn collect_rare_output(&mut self, now: Now, effects: &mut Effects<C>) {
        if self.integrity.withholds_snapshots(&self.status) {
            // Report the snapshots as not delivered, so that the engine retries later.
            for (to, ..) in std::mem::take(&mut self.engine.output().snapshots) {
                self.engine.queue(Input::SnapshotSent { to, arrived: false });
            }
        }
        let out = self.engine.output();
        if let Some(log_time) = out.clock.take() {
            self.clock.correct(log_time, now);
        }
        for (ticket, range, bytes_max) in out.fetches.drain(..) {
            effects.fetches.push(Fetch { reader: FetchFor::Engine(ticket), range, bytes_max });
        }
        match self.checkpoints.exports.as_mut().filter(|exports| exports.stored().is_none()) {
            Some(exports) => out.snapshots.drain(..).for_each(|(to, ..)| exports.add_receiver(to)),
            None => effects.snapshots.append(&mut out.snapshots),
        }
        if let Some(index) = out.seal.take() {
            self.checkpoints.want_seal(index);
        }
        // Iterate backwards, because each batch is pushed to the front of the queue.
        for placed in out.released.drain(..).rev() {
            self.pool.release(placed);
        }
        for (ticket, reason) in out.delays.drain(..) {
            self.admin.delayed(ticket, reason);
        }
        for (ticket, answer) in out.admin.drain(..) {
            let completed = &mut self.responders.completed;
            effects.sends.extend(self.admin.engine_answered(now, ticket, answer, completed));
        }
        for (since, members) in out.members.drain(..) {
            let list = MemberList { since, members: members.clone() };
            self.admin.set_members(list.clone());
            effects.members = Some(list);
            effects.events.push(Published::Members { group: self.status.group, members });
        }
        effects.evidence.append(&mut out.evidence);
        let Some(cause) = out.fault.take() else { return };
        let has_diverged = out.has_diverged;
        if out.has_lost_entries {
            self.notify(Event::EntriesLost(cause.clone()));
        }
        if !has_diverged {
            self.react(Event::Failed(FaultKind::Other, cause), effects);
        } else if !self.state.depart(self.state.applied(), self.checkpoints.mark()) {
            self.react(Event::Diverged(cause), effects);
        }
    }

    fn made_durable(&mut self, seq: Seq) {
        if let Some(below) = self.log.made_durable(seq) {
            self.state.trim(below);
        }
    }

    fn forward(&mut self, now: Now, effects: &mut Effects<C>) {
        if !Forwarder::has_work(&self.pool) || self.is_stopped() || self.state.is_lent() {
            return;
        }
        let (demand, completed) = (self.engine.get().demand(), &mut self.responders.completed);
        let tag = RequestTag::of(&self.state);
        self.forwarder.next_index = self.state.applied() + 1;
        if self.forwarder.send(now, demand, tag, &mut self.pool, &mut effects.sends, completed) {
            // The proposer's replica may have stopped while its process keeps running. A sleeping
            // engine would not notice.
            self.engine.step(now, Input::Waiting);
            self.settle(now, effects);
        }
    }

    /// Offers the waiting frames, in batches, to the consensus engine. Returns whether it accepted
    /// any.
    fn offer(&mut self, now: Now, effects: &mut Effects<C>) -> bool {
        // Update whether this node is *held*: it must not propose if a member's build is too old to
        // read its batches.
        self.batcher.upgrade.review(&self.state, &self.engine);
        if !self.can_advance() || self.condition().awaits_snapshot() {
            return false;
        }
        self.pool.pace.set_peers(self.status.has_others());
        // Limit how many batches may run ahead of the state that the peers have confirmed. A held
        // node may propose none.
        self.batcher.allowance = self.integrity.allowance(&self.state);
        if self.batcher.upgrade.hold.cause().is_some() {
            self.batcher.allowance.batches = 0;
        }
        let Self { batcher, engine, log, pool, state, clock, .. } = self;
        batcher.durable(now, log.durable(), engine);
        let offered = batcher.offer(now, engine, pool, state, clock);
        if offered {
            // Collect the engine's log writes, and note the last one. The next batch may wait for
            // it.
            self.settle(now, effects);
            self.batcher.written(self.engine.last_seq());
        }
        offered
    }

    /// Applies decided, durable batches until `frames_left` is used up. Returns whether any batch
    /// was applied.
    fn deliver(&mut self, now: Now, frames_left: &mut usize, effects: &mut Effects<C>) -> bool {
        if self.jobs.has_applied && !self.jobs.applies {
            // The job may have stopped at a boundary, which the next batch would pass.
            self.checkpoint(now, effects);
        }
        let mut applied = false;
        while *frames_left > 0
            && self.can_advance()
            && !self.is_next_for_job()
            && self.checkpoints.schedule.throttled_until(now).is_none()
            && let Some(next) = self.engine.next_delivery(self.log.durable())
        {
            match next {
                Deliver::Batch { .. } if self.integrity.condition().awaits_snapshot() => {}
                Deliver::Batch { entry, mark, proof } => {
                    let closed = self.jobs.read_gate.as_ref().map(|gate| gate.try_close());
                    let mut decoded = None;
                    if self.jobs.are_run {
                        decoded = self.state.preview(&entry, &mut self.decoder);
                        self.jobs.reservation =
                            decoded.as_ref().and_then(|it| self.state.reserve(it));
                    }
                    if self.jobs.reservation.is_some() || matches!(closed, Some(None)) {
                        self.jobs.takes_next_batch = true;
                        self.engine.put_back(Deliver::Batch { entry, mark, proof });
                        break;
                    }
                    match catch_panic(|| self.apply(&entry, decoded)) {
                        Ok(Ok(mut batch)) => {
                            let input = self.follow(now, &entry, mark, &mut batch);
                            self.state.recycle(batch.accepted);
                            self.engine.step(now, input);
                            self.checkpoint(now, effects);
                            self.log.applied(entry, proof);
                            let by_size =
                                (batch.after.bytes - batch.before.bytes) / BYTES_PER_FRAME;
                            let frames = batch.frames.max(by_size as usize);
                            *frames_left = frames_left.saturating_sub(frames);
                            applied = true;
                        }
                        Ok(Err(error)) => self.react(error.into(), effects),
                        Err(CaughtPanic { message }) => {
                            let (broken, index) = (self.state.lend(), entry.index);
                            self.engine.put_back(Deliver::Batch { entry, mark, proof });
                            self.panicked(broken, index, message, effects);
                        }
                    }
                }
                Deliver::Install { index, mark } => {
                    self.react(Event::Installing, effects);
                    self.log.begin_install(index, mark);
                    effects.install = Some(index);
                }
            }
        }
        if !self.is_stopped() {
            let (upgrade, current) = (&mut self.batcher.upgrade, self.state.protocol());
            let has_news = applied | std::mem::take(&mut self.jobs.has_applied);
            effects.sends.extend(upgrade.due(now, has_news, current, self.engine.get()));
        }
        applied
    }

    /// Applies one decided log entry to the state, and queues the answers for the callers of its
    /// frames. `decoded` is the entry's batch, if that is already decoded.
    fn apply(
        &mut self,
        entry: &Entry,
        decoded: Option<DecodedBatch>,
    ) -> Result<Applied, ApplyError> {
        let has_subscribers = !self.subscriptions.is_empty();
        let Self { decoder, state, pool, responders, .. } = self;
        let completed = &mut responders.completed;
        apply((entry, decoded), decoder, state, pool, completed, has_subscribers)
    }

    /// Notifies the parts that follow the state of a batch. Returns the input for the engine.
    #[inline]
    fn follow(&mut self, now: Now, entry: &Entry, mark: Bytes, batch: &mut Applied) -> Input {
        let (index, replies) = (entry.index, std::mem::take(&mut batch.replies));
        if batch.results.is_some() {
            self.results = Some(batch.results.take());
        }
        self.pool.patience.batch_applied(now);
        self.status.count_decided(batch.accepted.len() as u64, batch.rejected);
        self.meter.applied(batch.frames, batch.after.bytes - batch.before.bytes);
        self.subscriptions.applied(batch.position, &mut batch.accepted, replies, &self.state);
        self.observe_log_time(now, batch.after.log_time, batch.is_remote);
        self.checkpoints.applied(now, index, mark, [batch.before, batch.after]);
        Input::Applied { index, state: batch.history }
    }

    fn observe_log_time(&mut self, now: Now, log_time: LogTime, is_remote: bool) {
        if let Some(reading) = self.clock.observe(log_time, is_remote, now) {
            self.engine.queue(reading);
        }
    }

    const fn condition(&self) -> &Condition {
        self.integrity.condition()
    }

    const fn is_stopped(&self) -> bool {
        self.condition().is_stopped()
    }

    /// Returns whether batches may be offered and applied.
    const fn can_advance(&self) -> bool {
        !self.is_stopped() && !self.log.is_installing() && !self.state.is_lent()
    }

    /// Checks the candidates that are ready for it. Returns whether there were any.
    fn check_candidates(&mut self, now: Now) -> bool {
        self.engine.has_checks()
            && !self.state.is_lent()
            && self.engine.run_checks(now, self.state.applied(), |entry, engine| {
                let accepted = || self.batcher.upgrade.accepted(engine);
                let (state, clock) = (&self.state, &mut self.clock);
                candidate::verdict(now, entry, state, &self.admission, clock, accepted)
            })
    }

    fn checkpoint(&mut self, now: Now, effects: &mut Effects<C>) {
        let applied = self.state.applied();
        if self.integrity.reaches_comparison(applied) {
            self.checkpoints.want_whole(applied);
        }
        if self.checkpoints.is_due(now, applied) && self.can_advance() {
            self.begin_checkpoint(now, effects);
        }
    }

    #[cold]
    fn begin_checkpoint(&mut self, now: Now, effects: &mut Effects<C>) {
        let exports = self.checkpoints.begin(now, &self.state);
        if self.jobs.applies || self.jobs.are_run && self.state.checkpoint_may_block() {
            return self.jobs.lend(&mut self.state, Work::Checkpoint { exports });
        }
        let taken = self.state.begin_checkpoint();
        self.store_checkpoint(now, taken, effects);
    }

    fn store_checkpoint(&mut self, now: Now, taken: StateCheckpoint, effects: &mut Effects<C>) {
        let Some(job) = self.checkpoints.job(taken, &self.state) else {
            return self.engine.queue(self.checkpoints.finish(now, self.state.applied()));
        };
        let application = self.state.application().filter(|_| self.integrity.keeps_notes());
        let mut review = application.and_then(|application| application.review());
        // Hash the export of a database only if the operator has asked for a comparison. A database
        // has no version that shows whether two programs export the same bytes.
        let is_asked_for = self.integrity.is_compared_at(job.index);
        if let Some(export) = self.jobs.export.take_if(|_| is_asked_for) {
            let review = review.insert(Review::default());
            self.jobs.export = Some(digesting(export, Review::clone(review)));
        }
        self.react(Event::CheckpointTaken(Box::new(job), review), effects);
    }

    /// Requests the seal that the engine wants to compare with those of other nodes.
    fn seal(&mut self, effects: &mut Effects<C>) {
        match self.checkpoints.take_seal() {
            Some((index, true)) => effects.seal = Some(index),
            Some((index, false)) => self.engine.queue(Input::Sealed { index, seal: None }),
            None => {}
        }
    }

    /// Refreshes the status, and reacts to the changes of this turn.
    fn report(&mut self, now: Now, effects: &mut Effects<C>) {
        let is_new = self.status.refresh(now, self.engine.get(), &mut effects.events);
        self.clock.pause_if_down(self.status.proposer().is_some(), self.engine.get(), now);
        if self.admin.is_unfit
            && self.status.leads_others()
            && let Some(step_down) = self.admin.step_down(now, is_new)
        {
            self.engine.queue(step_down);
        }
        if self.batcher.upgrade.hold.is_active() {
            self.yield_to_older_member(now);
        }
        if let Some(oversized) = &mut self.engine.oversized {
            if !std::mem::replace(&mut oversized.is_logged, true) {
                let Status { group, node, driver, .. } = &self.status;
                tracing::error!("{group} on {node}: {}", oversized.describe(driver));
            }
            self.engine.oversized.take_if(|oversized| oversized.until <= now);
        }
        if !self.engine.has_deliveries()
            && !self.log.is_installing()
            && !self.condition().awaits_snapshot()
        {
            self.status.check_ready(self.state.applied(), &mut effects.events);
        }
    }

    /// Transfers the leadership to a member with an older build, if this leader must not propose
    /// because that member could not read its batches. Otherwise the group would take no writes.
    #[cold]
    fn yield_to_older_member(&mut self, now: Now) {
        let older = self.batcher.upgrade.hold.successors(now, self.status.leads_others());
        if let Some(to) = older.into_iter().find(|node| self.status.is_ready_successor(*node)) {
            self.engine.queue(Administration::internal(Admin::Transfer(to)));
        }
    }

    /// Returns when the next turn is due if no input arrives earlier.
    pub fn wake_at(&self, now: Now) -> Option<Now> {
        if self.is_stopped() {
            return None;
        }
        // Only frames and deadlines depend on the demand, which an engine may allocate.
        let needs_demand = Forwarder::has_work(&self.pool) || self.state.next_deadline().is_some();
        let demand = if needs_demand { self.engine.get().demand() } else { Demand::Nowhere };
        let mut at = sooner(self.engine.wake_at(), self.status.wake_at());
        at = sooner(at, self.pool.wake_at());
        at = sooner(at, self.reads.wake_at());
        at = sooner(at, self.checkpoints.deadline());
        at = sooner(at, self.batcher.upgrade.wake_at());
        at = sooner(at, self.integrity.wake_at(self.can_advance()));
        if let Some(oversized) = &self.engine.oversized {
            at = sooner(at, Some(oversized.until));
        }
        // Frames and checkpoints wait for the end of a job, which causes a turn.
        if !self.state.is_lent() {
            let Self { forwarder, batcher, pool, state, clock, .. } = self;
            if needs_demand {
                at = sooner(at, forwarder.wake_at(now, &demand, pool));
            }
            at = sooner(at, batcher.wake_at(now, &demand, pool, state, clock));
        }
        if self.can_advance() {
            at = sooner(at, self.checkpoints.wake_at(self.state.applied()));
            at = sooner(at, self.checkpoints.schedule.throttled_until(now));
        }
        if self.admin.has_requests() {
            at = sooner(at, self.admin.wake_at());
        }
        at
    }

    /// Releases the spare memory of an idle group. A node may have thousands of idle groups.
    pub fn rest(&mut self) {
        self.responders.shrink();
        self.pool.shrink();
        self.forwarder.shrink();
        self.batcher.shrink();
        self.engine.shrink();
        self.log.shrink();
        self.state.shrink();
        self.decoder = BatchDecoder::default();
    }

    /// Stops the group permanently after a failure, such as a failed write, sync or thread.
    pub fn fail(&mut self, cause: impl Into<String>, effects: &mut Effects<C>) {
        self.react(Event::Failed(self.shell_fault, cause.into()), effects);
    }

    /// Stops the group gracefully and fails all pending calls. Durable state is always consistent,
    /// so nothing needs to be written.
    pub fn close(&mut self, effects: &mut Effects<C>) {
        self.react(Event::Closed, effects);
    }

    fn stop(&mut self, stopped: &Stopped, effects: &mut Effects<C>) {
        // Cancel the engine's output of this turn.
        effects.writes.clear();
        effects.sends.clear();
        effects.checkpoint = None;
        effects.install = None;
        self.engine.cancel();
        self.jobs.reservation = None;
        self.fail_calls(stopped);
        self.admin.end(&stopped.admin_error(), &mut self.responders.completed);
        self.responders.flush(&mut effects.answers);
        let subscriptions = self.subscriptions.end();
        if let Stopped::Faulted(cause) = stopped {
            effects
                .events
                .push(Published::Faulted { group: self.status.group, cause: cause.clone() });
            let reason = SubscriptionEndReason::Faulted { cause: cause.clone() };
            effects.over.extend(subscriptions.into_iter().map(|id| (id, reason.clone())));
        }
    }
}
