//! The state machine: frames in, answers out.
//!
//! A *shard* is one namespace, and the *world* holds all shards of one consensus group. An
//! *extension* is a service, such as locks, that defines some kinds of operations.

pub(crate) mod guards;
pub(crate) mod outcome;
pub(crate) mod prefetch;
mod repack;
pub(crate) mod restore;
pub(crate) mod router;
mod slow_commands;
mod slow_work;
pub(crate) mod torn;

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Instant;

use quorate_replicator::application::{Application, Culprit, Edit, ReadGate, Review};
use quorate_replicator::{
    Batch, BatchFrame, CheckpointPairs, CheckpointReader, Frame, GroupId, LogTime, Moved, Outcomes,
    Position, RestoreError, Router, ShardKey, StateMachine, Timeline, TimelineId, planted,
};

use self::slow_commands::SlowCommands;
use crate::access::{self, AccessState, Admission, Permission, Totals, footprint, runner};
use crate::extension::answer::AnswerBuffer;
use crate::extension::context::{ShardContext, WRITES_KEPT};
use crate::extension::extensions::Extensions;
use crate::extension::idempotency::replies::Once;
use crate::extension::rules::RuleBook;
use crate::extension::transact::transact;
use crate::group::fork;
use crate::group::removal::{Removal, is_removal};
use crate::group::world::World;
use crate::limits::{BATCH_REMOVALS_MAX, BATCH_REPLY_BYTES_MAX, DUE_MAX, Limits};
use crate::machine::outcome::Outcome;
use crate::machine::prefetch::{prefetch, prefetch_runs};
use crate::machine::restore::{Restored, restore};
use crate::machine::router::ShardRouter;
use crate::machine::torn::{Settlement, settlements};
use crate::moves::action::is_move;
use crate::moves::apply::{MoveBatch, MoveContext, not_serving};
use crate::rows::PREFETCH_KEYS;
use crate::rows::table::VALUE_TABLE;
use crate::state::apply::TypeOperation;
use crate::state::checkpoint::TypesState;
use crate::state::extension::validate as validate_command;
use crate::state::wire::{COMPLETE_EFFECT, KINDS as TYPE_KINDS, is_command};
use crate::state::{admission, change, migration, unstored};
use crate::store::changes::retention::Retention;
use crate::store::core::Core;
use crate::store::deadline::Deadline;
use crate::store::layout::{ACCESS_KEY, floor_pair};
use crate::store::routing::placement::Phase;
use crate::store::shard::{Shard, ShardState, ShardView};
use crate::{Refusal, Shards, envelope};

/// The state machine that applies frames to shards.
///
/// [`Shards::builder`](crate::Shards::builder) creates it together with a [`Shards`] handle for
/// reads. Pass it to a driver when opening the driver.
pub struct ShardMachine {
    shards: Shards,
    /// The index of this machine's `World` in `shards`.
    world_index: usize,
    world: Arc<World>,
    core: Core,
    access: AccessState,
    types: TypesState,
    /// The limits before the first batch.
    first_limits: Limits,
    extensions: Arc<Extensions>,
    totals: Totals,
    slow_commands: SlowCommands,
    answer: AnswerBuffer,
    /// The readers to wake after the current batch.
    woken: Vec<Waker>,
    moves: MoveBatch,
    router: Arc<ShardRouter>,
    /// The first sibling that begins a timeline decides these for all, before any has changed.
    settlements: Arc<OnceLock<Vec<Settlement>>>,
    /// The timeline of the checkpoint that is restored next, if the host has passed it.
    restored_timeline: Option<TimelineId>,
}

impl ShardMachine {
    pub(crate) fn new(
        shards: Shards,
        core: Core,
        access: AccessState,
        extensions: Arc<Extensions>,
    ) -> Self {
        let types = TypesState::new();
        let world = Arc::new(World::new(shards.group_cooling(), Arc::clone(&types.group) as _));
        world.set_bytes(core.bytes, core.limits.state_bytes_max);
        let world_index = shards.add(Arc::clone(&world));
        shards.policies.set(world_index, access.policy());
        let (answer, woken) = (AnswerBuffer::default(), Vec::new());
        let (moves, router) = (MoveBatch::default(), Arc::new(ShardRouter(shards.clone())));
        let (totals, first_limits) = (Totals::default(), core.limits);
        Self {
            shards,
            world_index,
            world,
            core,
            access,
            types,
            first_limits,
            extensions,
            totals,
            slow_commands: SlowCommands::default(),
            answer,
            woken,
            restored_timeline: None,
            moves,
            router,
            settlements: Arc::default(),
        }
    }

    fn next_group(&self, group: GroupId) -> Self {
        let mut core = Core::new(self.core.limits);
        core.retention = Retention::new(self.core.retention.budget().sibling());
        let access = AccessState::new(self.access.verifier());
        let mut sibling =
            Self::new(self.shards.clone(), core, access, Arc::clone(&self.extensions));
        sibling.settlements = Arc::clone(&self.settlements);
        assert_eq!(
            sibling.world_index,
            group.number() as usize,
            "siblings must be created in group order"
        );
        sibling
    }

    #[inline]
    fn begin_batch(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        if let Some(cause) = self.world.fault() {
            panic!("{cause}");
        }
        self.core.protocol = outcomes.protocol();
        self.types.follow(self.core.protocol, || self.world.all());
        (self.moves.group, self.moves.index) = (batch.group, batch.index);
        let (group, epoch, index) = (batch.group, batch.epoch, batch.index.saturating_sub(1));
        self.types.before_batch = Position { group, epoch, index, slot: u32::MAX };
        // Reset the budget, because a restored node does not know the previous batch's remainder.
        self.core.removals = BATCH_REMOVALS_MAX;
        self.handle_due(batch.log_time, outcomes);
        self.core.make_room();
        self.core.reply_budget = BATCH_REPLY_BYTES_MAX;
        self.core.removals = BATCH_REMOVALS_MAX;
    }

    #[inline]
    fn end_batch(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        if self.types.has_definitions() {
            self.activate_types(batch, outcomes);
        }
        self.types.steps.skipped.clear();
        if !self.moves.fences.is_empty() {
            self.apply_fences(batch.log_time, outcomes);
        }
        self.world.set_bytes(self.core.bytes, self.core.limits.state_bytes_max);
        self.core.peak_bytes = self.core.peak_bytes.max(self.core.bytes);
        self.world.last_batch.set(batch.log_time);
        if !self.shards.registry().is_empty() {
            self.world.set_position(Position { index: batch.index, ..self.types.before_batch });
        }
        self.core.retention.trim();
        while let Some(waker) = self.woken.pop() {
            waker.wake();
        }
    }

    /// Handles up to `DUE_MAX` due deadlines.
    fn handle_due(&mut self, now: LogTime, outcomes: &mut Outcomes) {
        for _ in 0..DUE_MAX {
            if self.core.deadlines.first().is_none_or(|deadline| deadline.at > now) {
                return;
            }
            let Deadline { shard: name, table, key, .. } =
                self.core.deadlines.pop_first().expect("the set is not empty");
            let shard = self.world.shard(&name).expect("a deadline belongs to a row of a shard");
            let extension = self.extensions.of_table(table).expect("checked when it was restored");
            let mut state = self.world.write(&shard);
            outcomes.change(name.as_str().as_bytes());
            outcomes.change(key.as_slice());
            let from = state.revision + 1;
            let before = footprint(&state);
            let mut context =
                ShardContext::new(&mut self.core, &shard, &mut state, extension.tables(), now);
            match table {
                VALUE_TABLE => change::deadline(key.as_slice(), &mut self.types, &mut context),
                _ => extension.due(table, key.as_slice(), &mut context),
            }
            // Remove a row that the extension left due, or it would stay due forever.
            let row = context.get(table, key.as_slice());
            if row.and_then(|row| row.deadline()).is_some_and(|at| at <= context.log_time()) {
                context.remove(table, key.as_slice());
            }
            context.commit(outcomes);
            self.totals.changed(&name, before, footprint(&state));
            planted!(ExpiryWakesNobody, continue);
            self.notify(&name, &state, from);
        }
    }

    /// Applies `run`, consecutive frames of `batch` for one shard, under one acquisition of the
    /// shard's lock. Adds one reply per frame to `outcomes`.
    fn apply_run(&mut self, run: &[BatchFrame], batch: &Batch<'_>, outcomes: &mut Outcomes) {
        let name = &run[0].frame.shard;
        let (shard, is_new) = self.shard(name);
        // Start timing, so that a slow operation can be charged to the client that sent it.
        let mut work = self.start_work();
        let mut state = self.world.write(&shard);
        let from = state.revision + 1;
        for (number, item) in run.iter().enumerate() {
            // Load the rows of the next few frames into the CPU's cache together.
            if number % PREFETCH_KEYS == 0 {
                prefetch(&run[number..], &state, &self.core.journal);
            }
            // The footprint is the size that counts towards limits on several namespaces together.
            let (frame, before) = (&item.frame, footprint(&state));
            let at = (batch.log_time, batch.position(item));
            let is_renewal = |operation: &[u8]| self.extensions.is_renewal(operation);
            // Check the access rules and limits. Then run either a change of those rules, or an
            // ordinary operation.
            match self.access.admit(frame, batch.log_time, self.core.protocol, is_renewal) {
                Ok(admission) if access::is_change(admission.operation) => {
                    self.change_policy(frame, admission, &shard, &mut state, at, outcomes);
                }
                Ok(admission) => self.apply_frame(admission, &shard, &mut state, at, outcomes),
                Err(denial) => outcomes.answer(envelope::encode_refusal(&denial.into())),
            }
            let answer = outcomes.replies().last().expect("each frame is answered at once");
            // Hide the frame from subscribers if its operation was refused, repeated, or failed its
            // condition.
            if !matches!(Outcome::of_answer(&frame.payload, answer), Outcome::Applied) {
                outcomes.void();
            }
            self.totals.changed(name, before, footprint(&state));
            work = work.map(|start| self.end_work(start, frame, outcomes));
        }
        self.end_run((&shard, is_new), &state, from);
    }

    /// Returns the shard of a namespace, and whether it is new and not yet added to the group.
    #[inline]
    fn shard(&self, name: &ShardKey) -> (Arc<Shard>, bool) {
        let unused = || (Shard::new(name.clone(), ShardState::above(self.world.floor())), true);
        self.world.shard(name).map_or_else(unused, |known| (known, false))
    }

    /// Finishes a series of operations on one shard that began at revision `from`. Adds the shard
    /// to the group or removes it, as needed, and wakes its readers.
    #[inline]
    fn end_run(&mut self, (shard, is_new): (&Arc<Shard>, bool), state: &ShardState, from: u64) {
        let name = shard.key();
        if !is_new && !state.exists() {
            self.world.remove(name);
        } else if state.revision < from && state.placement.is_none() {
            // No operation changed the shard, so do not create the namespace.
            return;
        }
        if is_new {
            // A reader that registers after the notification must find the shard.
            self.world.insert(Arc::clone(shard));
        }
        self.notify(name, state, from);
    }

    /// Marks the waiters for the rows that changed from revision `from` on.
    #[inline]
    fn notify(&mut self, name: &ShardKey, state: &ShardState, from: u64) {
        let unwatched = &mut self.core.unwatched;
        self.world.waiters.notify(name, ShardView { state }, from, unwatched, &mut self.woken);
        if !unwatched.is_empty() {
            unwatched.clear();
            unwatched.shrink_to(WRITES_KEPT);
        }
    }

    fn move_context<'a>(
        &'a mut self,
        shard: &'a Arc<Shard>,
        state: &'a mut ShardState,
        now: LogTime,
        outcomes: &'a mut Outcomes,
    ) -> MoveContext<'a> {
        let Self { core, world, extensions, moves: batch, woken, .. } = self;
        MoveContext { core, world, extensions, batch, woken, outcomes, shard, state, now }
    }

    fn settle_torn_moves(&mut self) {
        let (shared, own) = (Arc::clone(&self.settlements), self.world_index);
        let all = shared.get_or_init(|| settlements(&self.shards));
        for settlement in all.iter().filter(|it| it.group.number() as usize == own) {
            let (shard, is_new) = self.shard(&settlement.shard);
            let (mut state, mut unhashed) = (self.world.write(&shard), Outcomes::default());
            self.move_context(&shard, &mut state, LogTime::ZERO, &mut unhashed)
                .settle(settlement.role);
            if is_new {
                self.world.insert(Arc::clone(&shard));
            }
        }
        self.world.set_bytes(self.core.bytes, self.core.limits.state_bytes_max);
    }

    /// Applies the fences of the batch, whose frames were all validated before them.
    fn apply_fences(&mut self, now: LogTime, outcomes: &mut Outcomes) {
        for fence in std::mem::take(&mut self.moves.fences) {
            let shard = Arc::clone(&fence.shard);
            let mut state = self.world.write(&shard);
            self.move_context(&shard, &mut state, now, outcomes).fence(fence);
        }
    }

    /// Activates the types that the batch has defined, and migrates their values.
    #[cold]
    fn activate_types(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        for migration in migration::activate(self.shards.registry(), &mut self.types, &self.world) {
            let (name, mut state) = (migration.shard.key(), self.world.write(&migration.shard));
            let from = state.revision + 1;
            outcomes.change(name.as_str().as_bytes());
            migration.apply(&mut self.core, &mut self.types, &mut state, batch, outcomes);
            self.notify(name, &state, from);
        }
    }

    /// Applies a change of the policy, and answers it. `shard` only stores its idempotency key.
    fn change_policy(
        &mut self,
        frame: &Frame,
        admission: Admission<'_>,
        shard: &Arc<Shard>,
        state: &mut ShardState,
        (now, position): (LogTime, Position),
        outcomes: &mut Outcomes,
    ) {
        let checked = self.access.check_change(frame, admission.operation, self.core.protocol);
        let applied = checked.and_then(|checked| {
            if self.extensions.database.is_some() {
                checked.check_for_database()?;
            }
            let (mut is_new, is_serving) = (false, state.phase() == Phase::Serving);
            let mut reply = |_: &mut ShardContext<'_>, answer: &mut Vec<u8>| {
                envelope::write_body(answer, &checked.is_installed);
                is_new = true;
                Ok(())
            };
            let Self { core, answer, .. } = self;
            transact(core, shard, state, &[], now, outcomes, |context| match admission.keyed {
                Some(_) if !is_serving => Err(not_serving()),
                Some(keyed) => Once { keyed, position }.run(
                    // Both forms of a change have the same reply, and one request can use both.
                    (access::CHANGE, Permission::ClusterAdmin),
                    context,
                    answer.begin(),
                    reply,
                ),
                None => reply(context, answer.begin()),
            })?;
            if is_new {
                self.access.install(checked, outcomes);
                self.totals.follow(self.access.policy());
                self.shards.policies.set(self.world_index, self.access.policy());
            }
            Ok(())
        });
        self.reply(applied, outcomes);
    }

    /// Answers an operation with its refusal, or with what it has written to the buffer.
    fn reply(&mut self, applied: Result<(), Refusal>, outcomes: &mut Outcomes) {
        outcomes.answer(match applied {
            Ok(()) => self.answer.finish(),
            Err(refusal) => envelope::encode_refusal(&refusal),
        });
    }

    /// Applies one operation, and answers it.
    fn apply_frame(
        &mut self,
        admission: Admission<'_>,
        shard: &Arc<Shard>,
        state: &mut ShardState,
        (now, position): (LogTime, Position),
        outcomes: &mut Outcomes,
    ) {
        let (extension, kind, body) = match self.extensions.of_op(admission.operation) {
            Ok(found) if state.phase() == Phase::Serving => found,
            Ok(_) => return outcomes.answer(envelope::encode_refusal(&not_serving())),
            Err(_) if is_move(admission.operation) => {
                return self.move_context(shard, state, now, outcomes).apply(admission.operation);
            }
            Err(_) if is_removal(admission.operation) => {
                let Self { core, world, extensions, .. } = self;
                let removal = Removal { core, world, extensions, shard, state };
                let answer = removal.apply(admission.operation, outcomes);
                return outcomes.answer(answer);
            }
            Err(refusal) => return outcomes.answer(envelope::encode_refusal(&refusal)),
        };
        self.extensions.note_use(extension);
        let Self { core, world, access, types, totals, answer, .. } = self;
        let limits = |limit| totals.limits(access.policy(), limit, world, shard.key(), state);
        let limits = admission.limit.map(limits).unwrap_or_default();
        if TYPE_KINDS.contains(&kind) {
            let registry = self.shards.registry();
            let operation = TypeOperation {
                registry,
                core,
                types,
                shard,
                state,
                outcomes,
                admission,
                limits,
                now,
                position,
            };
            let applied = operation.apply(kind, body, answer.begin());
            // A repeated completion of an effect does nothing, but gets the same reply as the
            // first. Mark the frame as void here, so that subscribers do not receive it.
            let is_void = kind == COMPLETE_EFFECT && applied == Ok(false);
            self.reply(applied.map(drop), outcomes);
            if is_void {
                outcomes.void();
            }
            return;
        }
        let mut operation = |context: &mut ShardContext<'_>| {
            let (answer, stored) = (answer.begin(), context.stored_bytes());
            context.set_stored_bytes_max(limits.stored_bytes_max(stored));
            let apply = |context: &mut ShardContext<'_>, answer: &mut Vec<u8>| {
                extension.apply(kind, body, context, answer)
            };
            match admission.keyed {
                Some(keyed) => Once { keyed, position }.run(
                    (kind, extension.permission(kind, body)),
                    context,
                    answer,
                    apply,
                ),
                None => apply(context, answer),
            }?;
            limits.check(stored, context)?;
            context.charge_reply(answer.len())
        };
        let tables = extension.tables();
        let mut applied = transact(core, shard, state, tables, now, outcomes, &mut operation);
        if let Err(Refusal::StateFull { limit }) = applied
            && let Some(reserve) = runner::reserve(shard.key(), state.bytes, core.protocol)
            && access.is_by_admin(&admission)
        {
            let raised = core.bytes.max(limit).saturating_add(reserve);
            let limit = std::mem::replace(&mut core.limits.state_bytes_max, raised);
            applied = transact(core, shard, state, tables, now, outcomes, operation).or(applied);
            core.limits.state_bytes_max = limit;
        }
        self.reply(applied, outcomes);
    }
}

/// Refusal reason for activating an unregistered rules version, which no node should propose.
/// This text is hashed into the history and must not change.
const NOT_REGISTERED: &str = "rules of this version are not registered";

impl StateMachine for ShardMachine {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        // Real time must not decide anything on a node in lockstep, which has no threads.
        let began = self.world.read_gate.has_threads().then(Instant::now);
        self.begin_batch(batch, outcomes);
        let mut runs = batch.frames.chunk_by(|a, b| a.frame.shard == b.frame.shard).enumerate();
        while let Some((number, run)) = runs.next() {
            if number % PREFETCH_KEYS == 0 && run.len() < batch.frames.len() {
                let next = std::iter::once(run).chain(runs.clone().map(|(_, run)| run));
                prefetch_runs(next, &self.world, &self.core.journal);
            }
            self.apply_run(run, batch, outcomes);
            self.core.make_room();
            planted!(FencedWithinBatch, self.apply_fences(batch.log_time, outcomes));
        }
        self.end_batch(batch, outcomes);
        if let Some(began) = began.filter(|_| self.types.recent.has(batch.index)) {
            self.slow_commands.record(began.elapsed(), batch.frames.len());
        }
    }

    /// Checks that this program can apply the frame as the other members do. The error names what
    /// the program lacks, such as a kind of operation, a replicated type or a version of the rules.
    fn knows(&self, frame: &Frame) -> Result<(), String> {
        let frame = &*access::without_principal(frame);
        if access::is_change(&frame.payload) {
            return self.access.knows(&frame.payload).map_err(|error| error.to_string());
        }
        match self.extensions.of_op(&frame.payload) {
            Ok((extension, kind, _)) if !extension.knows(kind) => {
                return Err(Refusal::UnknownKind { kind }.to_string());
            }
            Ok((_, kind, body)) if TYPE_KINDS.contains(&kind) => {
                return self
                    .shards
                    .types
                    .check_known(&self.types, kind, body)
                    .map_err(|error| error.to_string());
            }
            // The machine itself moves and removes namespaces, so no extension knows these
            // operations.
            Err(_) if is_move(&frame.payload) || is_removal(&frame.payload) => return Ok(()),
            Err(unknown @ Refusal::UnknownKind { .. }) => return Err(unknown.to_string()),
            // Give advice instead of the text of `Refusal::UnknownVersion`. That text cannot be
            // improved, because it appears in replies, whose hashes the nodes compare.
            Err(Refusal::UnknownVersion { version }) => {
                return Err(format!(
                    "the payload begins with byte {version}, so it is no operation that the \
                     built-in store knows; encode it with `kv::Op`, or replicate any bytes with \
                     `Node::open_with(config, Stateless)`"
                ));
            }
            // A malformed payload is malformed in every version, and is refused when applied.
            Ok(_) | Err(_) => {}
        }
        // An application can register numbered versions of its rules for validating writes. If this
        // frame switches to such a version, this program must have it.
        match RuleBook::version_of(frame) {
            Some(Ok(version)) => {
                self.extensions.rules.check_version(version).map_err(|error| error.to_string())
            }
            Some(Err(_)) | None => Ok(()),
        }
    }

    fn validate(&self, frame: &Frame) -> Result<(), String> {
        let permission = |operation: &[u8]| match self.extensions.of_op(operation) {
            Ok((extension, kind, body)) => extension.permission(kind, body),
            Err(_) if is_move(operation) => Permission::ClusterAdmin,
            Err(_) => Permission::ReadWrite,
        };
        self.access.authorize(frame, permission).map_err(|denial| denial.message)?;
        let frame = &*access::without_principal(frame);
        if is_move(&frame.payload) {
            return Ok(());
        }
        if let Some(role) = self.world.placements.role(&frame.shard)
            && role.phase != Phase::Serving
        {
            return Err(Moved::to(role.peer).to_string());
        }
        validate_command(&frame.payload, &self.types.group).map_err(|it| it.to_string())?;
        let rules = &self.extensions.rules;
        match RuleBook::version_of(frame) {
            // The reason is replicated, so it must not depend on which other versions are
            // registered.
            Some(Ok(version)) => {
                return rules.check_version(version).map_err(|_| NOT_REGISTERED.into());
            }
            // The malformed operation is refused when it is applied.
            Some(Err(_)) => return Ok(()),
            // The rules of a namespace must not be able to block a change of the policy.
            None if rules.is_empty() || access::is_change(&frame.payload) => return Ok(()),
            None => {}
        }
        match self.world.read(&frame.shard, |view| rules.check(frame, view)) {
            Ok(checked) => checked.unwrap_or(Ok(())),
            // A refusal would differ from the result on the other nodes.
            Err(error) => panic!("{error}"),
        }
    }

    fn admits(&self, frame: &Frame, _protocol: u8) -> Result<(), String> {
        let operation = (&frame.shard, access::operation_of(&frame.payload));
        admission::check(self.shards.registry(), &self.types.group, operation)
            .map_err(|error| error.to_string())
    }

    fn is_essential(&self, frame: &Frame) -> bool {
        let operation = access::operation_of(&frame.payload);
        match self.extensions.of_op(operation) {
            Ok((extension, kind, body)) => extension.is_essential(kind, body),
            // A full disk must not keep an operator from revoking a stolen key.
            Err(_) => is_removal(operation) || access::is_change(operation),
        }
    }

    fn application(&mut self) -> Option<&mut dyn Application> {
        if self.shards.registry().is_empty() { None } else { Some(self) }
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.core.deadlines.first().map(|deadline| deadline.at)
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        if self.needs_repack() {
            self.repack();
        }
        let journal = self.core.journal.take();
        if let Some(cooling) = &self.world.cooling {
            cooling.set_generation(self.core.journal.generation());
        }
        let pairs = journal.into_pairs(self.core.limits.state_bytes_max);
        let pairs = pairs.chain(floor_pair(self.world.floor()));
        let pairs = pairs.chain(self.types.begin_checkpoint(self.shards.registry().program()));
        Box::new(pairs.chain(self.access.pairs(ACCESS_KEY)))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        // Readers keep seeing the old state until the new one is complete.
        let cooling = self.shards.group_cooling();
        let program = (&*self.extensions, self.shards.registry());
        let Restored { mut core, mut world, mut access, types } =
            restore(reader, self.core.limits, program, cooling)?;
        *types.group.timeline() =
            self.restored_timeline.take().unwrap_or_else(|| reader.timeline());
        core.retention = Retention::new(self.core.retention.budget().successor());
        access.set_verifier(self.access.verifier())?;
        self.shards.policies.set(self.world_index, access.policy());
        world.read_gate = Arc::clone(&self.world.read_gate);
        let world = Arc::new(world);
        world.set_bytes(core.bytes, core.limits.state_bytes_max);
        (self.core, self.access, self.types, self.totals) =
            (core, access, types, Totals::default());
        self.shards.replace(self.world_index, Arc::clone(&world));
        std::mem::replace(&mut self.world, world).waiters.close();
        Ok(())
    }

    fn checkpoint_bytes(&self) -> u64 {
        self.core.bytes
    }

    fn check_timeline(&self, timeline: &Timeline) -> Result<(), String> {
        fork::check(&self.world, timeline, &self.extensions.jump_clock)
            .map_err(|error| error.to_string())
    }

    fn begin_timeline(&mut self, timeline: &Timeline) {
        self.settle_torn_moves();
        let clock = &self.extensions.jump_clock;
        // Only the key spaces of the etcd API have slow work.
        clock.has_key_space.fetch_or(self.extensions.may_be_slow(), Relaxed);
        *self.types.group.timeline() = timeline.id;
        fork::begin_timeline(&self.world, &mut self.core.journal, timeline, clock);
    }

    fn name(&self) -> String {
        let types = self.shards.registry().components();
        Vec::from_iter(self.extensions.required_names().chain(types)).join("+")
    }

    fn sibling(&mut self, group: GroupId) -> Option<Box<dyn StateMachine>> {
        Some(Box::new(self.next_group(group)))
    }

    fn access_rules(&self) -> Option<&dyn std::any::Any> {
        Some(&self.shards)
    }

    fn router(&self) -> Option<Arc<dyn Router>> {
        Some(Arc::clone(&self.router) as _)
    }

    fn may_block(&self) -> bool {
        // Loading a cold shard is one bounded read, which is not worth a thread switch per round.
        false
    }

    fn has_slow_batches(&self) -> bool {
        self.extensions.may_be_slow()
            || self.may_expire_cold_rows()
            || self.slow_commands.are_expected()
    }

    fn reserve(&self, frames: &[Frame], log_time: LogTime) -> Option<Box<dyn fmt::Debug + Send>> {
        Some(Box::new(self.occupy(frames, log_time)?))
    }

    fn checkpoint_may_block(&self) -> bool {
        self.types.has_changed_values() || self.needs_repack()
    }
}

impl Application for ShardMachine {
    fn take_culprit(&mut self) -> Option<Culprit> {
        // Clean up after the batch that panicked. The next restore resets all other state.
        (self.moves, self.core.limits) = (MoveBatch::default(), self.first_limits);
        self.woken.drain(..).for_each(Waker::wake);
        self.types.steps.take_culprit()
    }

    fn skip(&mut self, step: &str) {
        self.types.steps.skipped.push(step.into());
    }

    fn review(&mut self) -> Option<Review> {
        self.types.review()
    }

    fn restores_in(&mut self, timeline: TimelineId) {
        self.restored_timeline = Some(timeline);
    }

    fn restored_at(&mut self, position: Position) {
        self.world.set_position(position);
    }

    fn restored_under(&mut self, protocol: u8) {
        self.types.restored_under = protocol;
    }

    fn edits(&self) -> Vec<Edit> {
        self.types.edits.clone()
    }

    /// Returns a fingerprint of this program's replicated types: their versions, schemas and Rust
    /// names.
    fn program(&self) -> u64 {
        self.shards.registry().rust_types()
    }

    /// Returns the index of the last batch that has changed a value of a replicated type since the
    /// restore, or 0.
    fn last_step(&self) -> u64 {
        self.types.unstored.last_change
    }

    /// Encodes the replicated values that have changed since the checkpoint at index `checkpoint`,
    /// for the next build of the program. Also returns the index after which all changes are
    /// included.
    fn results(&mut self, checkpoint: u64) -> (u64, Vec<u8>) {
        self.types.unstored.results(&self.world, checkpoint)
    }

    fn judge_results(&self, values: &[u8]) -> Result<Vec<Edit>, RestoreError> {
        unstored::judge(self.shards.registry(), values)
    }

    fn take_results(&mut self, values: &[u8]) -> Result<(), RestoreError> {
        unstored::take(self.shards.registry(), &self.world, values)
    }

    fn would_replay(&self) -> bool {
        self.types.has_changed_values()
    }

    fn is_command(&self, frame: &Frame) -> bool {
        is_command(access::operation_of(&frame.payload))
    }

    fn steps_in(&self, batches: RangeInclusive<u64>) -> Option<String> {
        self.types.recent.describe(batches, self.shards.registry())
    }

    fn read_gate(&self) -> Option<Arc<ReadGate>> {
        Some(Arc::clone(&self.world.read_gate))
    }
}

impl Drop for ShardMachine {
    fn drop(&mut self) {
        // A panic may have interrupted a batch.
        self.woken.drain(..).for_each(Waker::wake);
        self.world.waiters.close();
    }
}

impl fmt::Debug for ShardMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardMachine")
            .field("namespaces", &self.world.len())
            .field("state_bytes", &self.core.bytes)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{Frame, FrameId, GroupId, SessionId, ShardKey};

    use super::*;
    use crate::kv::Op;

    fn apply(machine: &mut ShardMachine, ops: &[Op<'_>]) {
        let shard = ShardKey::new("acme", "orders").unwrap();
        let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
        let frames: Vec<_> = ops
            .iter()
            .map(|op| BatchFrame { slot: 0, frame: Frame::new(id, shard.clone(), op.encode()) })
            .collect();
        let batch = Batch {
            group: GroupId::new(0),
            epoch: 0,
            index: 1,
            log_time: LogTime::ZERO,
            frames: &frames,
        };
        machine.apply(&batch, &mut Outcomes::default());
    }

    /// An in-memory node may never checkpoint, and a node on disk may go long without one.
    #[test]
    fn the_journal_is_bounded_by_the_state_without_any_checkpoint() {
        let limit = |limits: &mut Limits| limits.changes_max = 4;
        let (mut machine, _shards) = Shards::builder().limit(limit).build();
        let large = [0; 1000];
        let round = [
            Op::put(b"stays", b"1"),
            Op::put(b"goes", b"1"),
            Op::put(b"goes", &large),
            Op::delete(b"goes"),
            Op::put(b"a key that does not stand in the tree", b""),
            Op::delete_prefix(b"a key"),
        ];
        // One row, four changes and one head. After a checkpoint, add the removals of its two keys
        // and four changes.
        for (checkpointed, most) in [(false, 1 + 4 + 1), (true, 1 + 4 + 1 + 2 + 4)] {
            if checkpointed {
                apply(&mut machine, &round[1..2]);
                apply(&mut machine, &round[4..5]);
                drop(machine.begin_checkpoint());
            }
            for _ in 0..100 {
                apply(&mut machine, &round);
                let length = machine.core.journal.len();
                assert!(length <= most, "{length} entries after a checkpoint: {checkpointed}");
            }
        }
    }
}
