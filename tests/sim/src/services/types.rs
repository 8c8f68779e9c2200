//! Checks a replicated type. Its model is one more value of the same type, which never restarts.

pub(crate) mod jobs;
pub(crate) mod outbox;
pub(crate) mod step;
pub(crate) mod view;

use quorate_shard::{Shards, ShardsInternals as _, envelope};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{Batch, BatchFrame, LogTime, Outcomes, Position};
use quorate_shard::limits::REPLY_BYTES_MAX;
use quorate_shard::state::{Context, wire};

use super::wire::{check_refused, decode, shard};
use crate::coverage::Coverage;
use crate::violation::{Checked, violation};
use jobs::Jobs;
use outbox::Outbox;
use step::{Outcome, Simulated, Step};
use view::View;

/// The first protocol version with replicated types.
const TYPES_FROM_PROTOCOL: u8 = 4;

/// The pause before a deadline that its value has left in the past is handled again.
const DEADLINE_PAUSE_MS: u64 = 100;

/// The pause before a deadline that has found the outbox full is tried again.
const FULL_OUTBOX_PAUSE_MS: u64 = 1000;

/// While effects are pending, one in this many operations removes some, as a handler would.
const HANDLED_IN: u8 = 8;

/// The simulated log has small segments, so that they fill and are recycled in a short run.
const COMMAND_BYTES_MAX: usize = 4 << 10;

/// One in this many operations on the built-in type removes its value.
const REMOVALS_IN: u8 = 100;

/// Returns a command that a client might propose after it has read a value.
pub(crate) type Generator<T> = Arc<dyn Fn(&mut fastrand::Rng, &T) -> Command<T> + Send + Sync>;

type Command<T> = <T as quorate_shard::state::Replicated>::Command;

/// The value of the model, whatever its type.
trait Value: Send {
    /// Returns a default value of the same type.
    fn blank(&self) -> Box<dyn Value>;
    fn draw(&self, rng: &mut fastrand::Rng) -> Bytes;
    fn apply(&mut self, step: &Step) -> Result<Outcome, String>;
    fn describe(&self, step: &Step) -> String;
    /// Returns the view of the value that a node has instead.
    fn view_on(&self, node: &Shards) -> View;
}

struct Typed<T: Simulated>(T, Generator<T>);

impl<T: Simulated> Value for Typed<T> {
    fn blank(&self) -> Box<dyn Value> {
        Box::new(Self(T::default(), Arc::clone(&self.1)))
    }

    fn draw(&self, rng: &mut fastrand::Rng) -> Bytes {
        let command = (self.1)(rng, &self.0);
        let received = match wire::Encoding::Marked.encode(&command) {
            Ok(bytes) => wire::decode::<T::Command>(&bytes).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(problem) = received {
            panic!("serde cannot encode and decode the command {command:?}: {problem}");
        }
        let operation = wire::command::<T>(&command).expect("it was just encoded");
        assert!(
            operation.len() <= COMMAND_BYTES_MAX,
            "a command has {} bytes; generate commands of at most {COMMAND_BYTES_MAX}",
            operation.len()
        );
        operation
    }

    fn apply(&mut self, step: &Step) -> Result<Outcome, String> {
        step.apply(&mut self.0)
    }

    fn describe(&self, step: &Step) -> String {
        step.describe::<T>()
    }

    fn view_on(&self, node: &Shards) -> View {
        node.read_value(&shard(), View::of::<T>).expect("it is in memory")
    }
}

impl fmt::Debug for dyn Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Value").finish_non_exhaustive()
    }
}

/// What a node must answer to a frame.
#[derive(Clone, Debug)]
enum Expected {
    /// The reply to the command with this number among the steps.
    Reply(usize, Option<Vec<u8>>),
    Removed(bool),
    EffectsRemoved(usize),
    Refusal,
}

/// The history of the value in one run.
#[derive(Clone, Debug, Default)]
struct History {
    is_active: bool,
    /// Whether a command has created the value, and nothing has removed it since.
    exists: bool,
    steps: Vec<Step>,
    commands: usize,
    /// The value after each batch that changed it, and the default at index 0.
    views: BTreeMap<u64, View>,
    /// The index and the log time of the newest batch.
    newest: (u64, LogTime),
    /// When the value's deadline is to be handled.
    due: Option<LogTime>,
    /// The protocol version of the newest batch.
    protocol: u8,
    outbox: Outbox,
    /// The answers to the newest batch, by slot.
    expected: BTreeMap<u32, Expected>,
}

/// The model of a replicated type, and a reader that waits for its changes.
#[derive(Debug)]
pub(crate) struct TypeModel {
    name: &'static str,
    version: u32,
    activation: Bytes,
    /// Whether the type is [`Jobs`], whose value may be removed, and whose deadlines end.
    is_built_in: bool,
    value: Box<dyn Value>,
    history: History,
    /// The revision that the reader has seen.
    seen: u64,
    pub(super) coverage: Coverage,
}

impl TypeModel {
    pub(crate) fn new<T: Simulated>(generator: Generator<T>) -> Self {
        let value = T::default();
        let views = BTreeMap::from([(0, View::of(&value))]);
        Self {
            name: T::NAME,
            version: T::VERSION,
            activation: wire::activation::<T>(),
            is_built_in: false,
            value: Box::new(Typed(value, generator)),
            history: History { steps: vec![Step::Create], views, ..History::default() },
            seen: 0,
            coverage: Coverage::default(),
        }
    }

    pub(super) fn built_in() -> Self {
        Self { is_built_in: true, ..Self::new::<Jobs>(Arc::new(jobs::draw)) }
    }

    /// Returns a client's next operation.
    pub(super) fn draw(&self, rng: &mut fastrand::Rng) -> Bytes {
        if !self.history.is_active {
            self.activation.clone()
        } else if !self.history.outbox.is_empty() && rng.u8(..HANDLED_IN) == 0 {
            envelope::encode_op(wire::EFFECTS_DONE, &(self.name, self.history.outbox.draw(rng)))
        } else if self.is_built_in && rng.u8(..REMOVALS_IN) == 0 {
            envelope::encode_op(wire::REMOVE, &(self.name,))
        } else {
            self.value.draw(rng)
        }
    }

    /// Applies a new batch. The model goes first, so that it has the command if the node panics.
    pub(super) fn begin_batch(&mut self, batch: &Batch<'_>, protocol: u8) -> Checked {
        let Batch { group, epoch, index, log_time, .. } = *batch;
        if index <= self.history.newest.0 {
            return Ok(());
        }
        self.history.newest = (index, log_time);
        self.history.protocol = protocol;
        self.history.expected.clear();
        let is_due = self.history.due.is_some_and(|due| due <= log_time);
        if is_due && self.history.outbox.is_full() {
            self.history.due = Some(log_time.plus_ms(FULL_OUTBOX_PAUSE_MS));
        } else if is_due {
            self.coverage.count("deadlines");
            let before = Position { group, epoch, index: index - 1, slot: u32::MAX };
            self.step(Step::Deadline(self.context(before)))?;
            if self.history.due.is_some_and(|due| due <= log_time) {
                self.coverage.count("deadlines left in the past");
                self.history.due = Some(log_time.plus_ms(DEADLINE_PAUSE_MS));
            }
        }
        for frame in batch.frames.iter().filter(|it| it.frame.shard == shard()) {
            if let Some(expected) = self.operation(frame, batch.position(frame), protocol)? {
                self.history.expected.insert(frame.slot, expected);
            }
        }
        Ok(())
    }

    fn operation(
        &mut self,
        frame: &BatchFrame,
        position: Position,
        protocol: u8,
    ) -> Checked<Option<Expected>> {
        // A Byzantine proposer may make up a malformed frame, which changes nothing.
        let Ok((kind, body)) = envelope::open_op(&frame.frame.payload) else { return Ok(None) };
        Ok(match kind {
            wire::ACTIVATE if protocol < TYPES_FROM_PROTOCOL => {
                self.coverage.count("activations at an old protocol version");
                Some(Expected::Refusal)
            }
            wire::ACTIVATE => {
                self.history.is_active = true;
                None
            }
            wire::EFFECTS_DONE => {
                self.coverage.count("effects that have run");
                let (_, last): (String, _) = super::wire::request(body);
                Some(Expected::EffectsRemoved(self.history.outbox.remove(position.index, last)))
            }
            wire::REMOVE if !self.history.outbox.is_empty() => Some(Expected::Refusal),
            wire::COMMAND if self.history.outbox.is_full() => Some(Expected::Refusal),
            wire::REMOVE => {
                self.coverage.count("removals");
                self.step(Step::Create)?;
                self.history.due = None;
                Some(Expected::Removed(std::mem::take(&mut self.history.exists)))
            }
            wire::COMMAND => {
                self.coverage.count("commands");
                (self.history.exists, self.history.commands) = (true, self.history.commands + 1);
                let (_, command): (String, Bytes) = super::wire::request(body);
                let number = self.history.steps.len();
                let reply = self.step(Step::Command(command, self.context(position)))?;
                Some(Expected::Reply(number, reply))
            }
            _ => None,
        })
    }

    fn context(&self, position: Position) -> Context {
        Context::new(shard(), position, self.history.newest.1)
            .with_version(self.version)
            .of_type(self.name, self.history.protocol)
    }

    /// Records and applies a step. Returns its reply.
    fn step(&mut self, step: Step) -> Checked<Option<Vec<u8>>> {
        let (history, outcome) = (&mut self.history, self.value.apply(&step));
        let outcome = outcome
            .or_else(|panic| violation(format!("{} panics: {panic}", self.value.describe(&step))));
        let position = step.context().map(Context::position);
        history.steps.push(step);
        let Outcome { reply, view, effects } = outcome?;
        if let Some(position) = position {
            history.outbox.add(history.newest.0, position, effects);
        }
        // A row uses zero for "no deadline", so the earliest deadline that it can store is one
        // millisecond.
        history.due = view.deadline.map(|at| at.max(LogTime::from_ms(1)));
        history.views.insert(history.newest.0, view);
        Ok(reply)
    }

    /// Checks the answers of the first node that has applied the newest batch.
    pub(super) fn check_answers(&self, batch: &Batch<'_>, outcomes: &Outcomes) -> Checked {
        for (frame, answer) in batch.frames.iter().zip(outcomes.replies()) {
            match self.history.expected.get(&frame.slot) {
                Some(Expected::Reply(number, expected)) => {
                    let expected = expected.as_deref().filter(|it| it.len() <= REPLY_BYTES_MAX);
                    if decode::<Option<Bytes>>(answer)?.as_deref() != expected {
                        let step = self.value.describe(&self.history.steps[*number]);
                        return violation(format!("a node has another reply to {step}"));
                    }
                }
                Some(Expected::Removed(existed)) => super::wire::check_reply(answer, *existed)?,
                Some(Expected::EffectsRemoved(count)) => super::wire::check_reply(answer, *count)?,
                Some(Expected::Refusal) => check_refused(answer)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Compares a node that has just applied `index`, if that batch has changed the value.
    pub(super) fn compare_changed(&self, node: &Shards, index: u64) -> Checked {
        match self.history.views.contains_key(&index) {
            true => self.compare(node, index).map(drop),
            false => Ok(()),
        }
    }

    /// Compares a node with the value after `applied`. Returns the index of the last change.
    pub(super) fn compare(&self, node: &Shards, applied: u64) -> Checked<u64> {
        let (index, view) = self.history.views.range(..=applied).next_back().expect("it has 0");
        let found = self.value.view_on(node);
        if found == *view {
            return self.history.outbox.compare(node, self.name, applied).map(|()| *index);
        }
        let is_applied = |step: &&Step| step.index().is_none_or(|it| it <= applied);
        let last = self.history.steps.iter().take_while(is_applied).last();
        violation(format!(
            "at index {applied}, after {}, {}",
            self.value.describe(last.expect("the first step creates the value")),
            found.difference("a node", view, "the model")
        ))
    }

    /// Returns the query that waits for another revision.
    pub(super) fn query(&self) -> Bytes {
        envelope::encode_op(wire::REVISION, &(self.name, self.seen))
    }

    pub(super) fn has_news(&self, answer: &[u8]) -> Checked<bool> {
        Ok(decode::<u64>(answer)? != self.seen)
    }

    pub(super) fn receive(&mut self, answer: &[u8]) -> Checked {
        self.seen = decode(answer)?;
        Ok(())
    }

    pub(super) const fn awaits_expiry(&self) -> bool {
        self.is_built_in && self.history.due.is_some()
    }

    /// Returns everything that has changed the value, in order.
    pub(crate) fn steps(&self) -> &[Step] {
        &self.history.steps
    }

    /// Returns the number of applied commands.
    pub(crate) const fn commands(&self) -> usize {
        self.history.commands
    }

    /// Returns the time from the newest batch to the value's deadline.
    pub(crate) fn until_deadline(&self) -> Option<Duration> {
        let (due, now) = (self.history.due?, self.history.newest.1);
        Some(Duration::from_millis(due.as_ms().saturating_sub(now.as_ms())))
    }
}

impl Clone for TypeModel {
    fn clone(&self) -> Self {
        // The type need not be `Clone`. A panic has already been reported by the original.
        let mut value = self.value.blank();
        self.history.steps.iter().for_each(|step| drop(value.apply(step)));
        let (history, coverage) = (self.history.clone(), self.coverage.clone());
        Self { value, history, coverage, activation: self.activation.clone(), ..*self }
    }
}
