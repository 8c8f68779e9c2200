//! Applies the steps of a run again, without nodes, to find the first one at fault and its cause.
//!
//! The nodes show a fault only by chance and often late, for example after a restart. A replay can
//! restore the value after every step, and can repeat a step until a rare order shows.

use std::cmp::Ordering;
use std::marker::PhantomData;
use std::time::{Duration, Instant};

use quorate_host_core::catch_panic;
use quorate_shard::state::wire;

use super::cause::Cause;
use crate::services::types::step::{Outcome, Simulated, Step};
use crate::services::types::view::View;

/// A clock that counts whole seconds has advanced after this time.
const CLOCK_TICK: Duration = Duration::from_secs(1);

/// The replays of a thorough examination. They all miss an order that one hash table in ten has
/// with a probability of 0.1 %.
const REPLAYS: usize = 64;

/// The number of steps that a report lists before the one at fault.
const EARLIER_MAX: usize = 8;

/// A condition, and its name.
pub(super) type Invariant<T> = (String, Box<dyn Fn(&T) -> bool>);

/// A cause, and the problem that suggests it.
type Fault = (Cause, String);

/// The outcome of a step, or the message of its panic.
type Attempt = Result<Outcome, String>;

#[derive(Debug)]
pub(super) struct Finding {
    /// Labelled lines that end with the step at fault, if that is known.
    pub(super) history: Vec<(String, String)>,
    pub(super) cause: Cause,
    pub(super) problem: String,
}

pub(super) struct Examination<T> {
    steps: Vec<Step>,
    /// The first replay, which ends with the step of `fault`.
    attempts: Vec<Attempt>,
    fault: Option<Fault>,
    /// Why the run ended early.
    stopped: Option<Fault>,
    replayed_at: Instant,
    value: PhantomData<T>,
}

impl<T: Simulated> Examination<T> {
    /// Replays the steps once, and checks the value and its restored copy after each.
    pub(super) fn begin(
        steps: Vec<Step>,
        invariants: &[Invariant<T>],
        stopped: Option<Fault>,
    ) -> Self {
        let (mut value, mut restored) = (T::default(), T::default());
        let (mut attempts, mut inspector) = (Vec::new(), wire::Inspector::default());
        let fault = steps.iter().find_map(|step| {
            let attempt = step.apply(&mut value);
            let checked = check(step, &attempt, &value, &mut restored, invariants)
                .and_then(|()| inspect(&mut inspector, step, &attempt, &value));
            attempts.push(attempt);
            checked.err()
        });
        Self { steps, attempts, fault, stopped, replayed_at: Instant::now(), value: PhantomData }
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.fault.is_some() || self.stopped.is_some()
    }

    /// Returns whether [`conclude`](Self::conclude) need not wait for the wall clock.
    pub(super) fn is_ready(&self) -> bool {
        self.replayed_at.elapsed() >= CLOCK_TICK
    }

    /// Replays the steps at a later time, and returns the first fault.
    pub(super) fn conclude(mut self, is_thorough: bool) -> Option<Finding> {
        std::thread::sleep(CLOCK_TICK.saturating_sub(self.replayed_at.elapsed()));
        // A step that differs between replays also explains any fault from that step on.
        let mut differing = None;
        for _ in 0..REPLAYS {
            let end = differing.as_ref().map_or(self.attempts.len(), |(number, _)| *number);
            differing = self.first_difference(end).or(differing);
            if differing.is_none() && !is_thorough && !self.has_failed() {
                return None;
            }
        }
        let (number, (cause, problem)) = match (differing, self.fault.take()) {
            (Some((number, other)), _) => {
                let problem =
                    difference::<T>(&self.attempts[number], "one node", &other, "another");
                (Some(number), (self.cause_of_difference(number), problem))
            }
            (None, Some(fault)) => (Some(self.attempts.len() - 1), fault),
            (None, None) => (None, self.stopped.take()?),
        };
        // An unstable encoding looks like a step that differs, or like a skipped field.
        let unstable = number.and_then(|number| self.unstable_at(number));
        let (cause, problem) =
            unstable.filter(|_| cause != Cause::Invariant).unwrap_or((cause, problem));
        let history = number.map(|number| self.history(number)).unwrap_or_default();
        Some(Finding { history, cause, problem })
    }

    /// Replays the steps before `end`, and returns the first whose outcome is new.
    fn first_difference(&self, end: usize) -> Option<(usize, Attempt)> {
        let mut value = T::default();
        let attempts = self.steps[..end].iter().map(|step| step.apply(&mut value));
        attempts.enumerate().find(|(number, attempt)| *attempt != self.attempts[*number])
    }

    /// Repeats a step to detect an encoding whose order varies by chance, such as that of a hash
    /// map.
    fn unstable_at(&self, number: usize) -> Option<Fault> {
        (0..REPLAYS).find_map(|_| {
            let (step, mut value) = (&self.steps[number], self.value_before(number).ok()?);
            let attempt = step.apply(&mut value);
            let fault = inspect(&mut wire::Inspector::default(), step, &attempt, &value).err();
            fault.filter(|(cause, _)| *cause == Cause::Unstable)
        })
    }

    /// Returns the value before the step with this number, or the message of a panic.
    fn value_before(&self, number: usize) -> Result<T, String> {
        catch_panic(|| {
            let mut value = T::default();
            self.steps[..number].iter().for_each(|step| drop(step.change(&mut value)));
            value
        })
        .map_err(|panic| panic.message)
    }

    /// Distinguishes a clock from a random order: its results move in one direction, and so does
    /// their encoding. A part of the time, such as its nanoseconds, wraps around now and then.
    fn cause_of_difference(&self, number: usize) -> Cause {
        let attempt = |_| self.steps[number].apply(&mut self.value_before(number)?);
        let later: Vec<_> = (0..REPLAYS).map(attempt).collect();
        let outcomes = [&self.attempts[number]].into_iter().chain(&later).flatten();
        let keys: Vec<_> = outcomes
            .map(|Outcome { reply, view, effects }| {
                (reply, effects, &view.encoded, view.deadline, view.lines())
            })
            .collect();
        let count = |order| keys.windows(2).filter(|it| it[0].cmp(&it[1]) == order).count();
        let (up, down) = (count(Ordering::Less), count(Ordering::Greater));
        // A single change that is not the first is just a rare order.
        let has_moved = keys.len() > REPLAYS && keys[1..].iter().all(|key| *key != keys[0]);
        if has_moved && 16 * up.min(down) <= up.max(down) { Cause::Clock } else { Cause::Order }
    }

    fn history(&self, number: usize) -> Vec<(String, String)> {
        let line = |number: usize| (format!("step {number}"), self.steps[number].describe::<T>());
        let mut lines: Vec<_> = (number.saturating_sub(EARLIER_MAX)..number).map(line).collect();
        if let (Ok(value), true) = (self.value_before(number), number > 0) {
            lines.push(("value".to_owned(), format!("{value:?}")));
        }
        lines.push((format!("fails at {number}"), self.steps[number].describe::<T>()));
        lines
    }
}

/// Checks a step that has led to `value`. `restored` is the value from a checkpoint before the
/// step, and becomes the one from a checkpoint after it.
fn check<T: Simulated>(
    step: &Step,
    attempt: &Attempt,
    value: &T,
    restored: &mut T,
    invariants: &[Invariant<T>],
) -> Result<(), Fault> {
    const PEERS: (&str, &str) = ("a running node", "a restarted one");
    let view = match attempt {
        Ok(outcome) => &outcome.view,
        Err(panic) => return Err((Cause::Panic, format!("it panics: {panic}"))),
    };
    for (name, holds) in invariants {
        let problem = match catch_panic(|| holds(value)) {
            Ok(true) => continue,
            Ok(false) => format!("the invariant \"{name}\" does not hold for {value:?}"),
            Err(panic) => format!("the invariant \"{name}\" panics: {panic}"),
        };
        return Err((Cause::Invariant, problem));
    }
    // This finds a skipped field that `Debug` hides, too.
    let after_restart = step.apply(restored);
    if after_restart != *attempt {
        return Err((Cause::Skipped, difference::<T>(attempt, PEERS.0, &after_restart, PEERS.1)));
    }
    let decode = |bytes: Vec<u8>| {
        catch_panic(|| wire::decode(&bytes).map_err(|error| error.to_string()))
            .map_err(|panic| panic.message)
            .flatten()
    };
    *restored = (view.encoded.clone().and_then(decode)).map_err(|it| {
        (Cause::Encoding, format!("the value cannot be stored and restored: {it}"))
    })?;
    match catch_panic(|| View::of(restored)) {
        Ok(found) if found == *view => Ok(()),
        Ok(found) => Err((Cause::Skipped, view.difference(PEERS.0, &found, PEERS.1))),
        Err(panic) => Err((Cause::Skipped, format!("{} panics: {panic}", PEERS.1))),
    }
}

/// Stores the `value` that a step has led to, as a node does.
fn inspect<T: Simulated>(
    inspector: &mut wire::Inspector,
    step: &Step,
    attempt: &Attempt,
    value: &T,
) -> Result<(), Fault> {
    let (Some(context), Ok(outcome)) = (step.context(), attempt) else { return Ok(()) };
    let inspect = || {
        let inspected = inspector.inspect(value, context, outcome.reply.as_deref());
        inspected.map(|unstable| unstable.map(Into::into)).map_err(|error| error.to_string())
    };
    match catch_panic(inspect).map_err(|panic| panic.message).flatten() {
        Ok(unstable) => unstable.map_or(Ok(()), |problem| Err((Cause::Unstable, problem))),
        Err(problem) => Err((Cause::Unstorable, format!("the value cannot be stored: {problem}"))),
    }
}

/// Returns a clause on how the attempts of `owner` and `peer` differ.
fn difference<T: Simulated>(own: &Attempt, owner: &str, other: &Attempt, peer: &str) -> String {
    let reply = |outcome: &Outcome| {
        let reply = outcome.reply.as_deref().and_then(|it| wire::decode::<T::Reply>(it).ok());
        reply.map_or_else(|| "nothing readable".to_owned(), |reply| format!("`{reply:?}`"))
    };
    match (own, other) {
        (Ok(own), Ok(other)) if own.reply != other.reply => {
            format!("{owner} replies {}, and {peer} replies {}", reply(own), reply(other))
        }
        (Ok(own), Ok(other)) if own.view == other.view => {
            format!("{owner} and {peer} emit different effects")
        }
        (Ok(own), Ok(other)) => own.view.difference(owner, &other.view, peer),
        (Err(panic), _) => format!("{owner} panics, and {peer} not in the same way: {panic}"),
        (_, Err(panic)) => format!("{peer} panics, and {owner} does not: {panic}"),
    }
}
